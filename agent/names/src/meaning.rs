//! Interprets a DNS name from the point of view of the client.

use std::net::Ipv4Addr;

use crate::balance::Backend;

/// The domain of a cell.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Domain<'a> {
    pub(crate) cell: &'a str,
    pub(crate) suffix: &'a str,
    /// The host's search domains, separated by whitespace. Tasks try them after their owner's domain.
    pub(crate) host_search: &'a str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// The full name of a job or of one of its tasks or ports, such as `db.ann.prod.covey.internal`.
    Job(JobName),
    /// A short name such as `db`. A job of the client's owner takes precedence over an external name.
    OwnJob(JobName),
    /// A name such as `3.web` or `tasks.web`. It is local if the client's owner has that job.
    OwnTasks(JobName),
    /// A name such as `db.bob` or `3.web.bob`. An external name takes precedence over a job, because `web.dev`
    /// is a real site.
    WorldOrJob(JobName),
    /// A reverse lookup of an address that may belong to a job or a task.
    Address(Ipv4Addr),
    /// The cell's domain, or that of an owner in it: it exists, but has no address.
    Domain,
    /// A name under the cells' suffix that does not exist.
    Nothing,
    /// An external name.
    World,
}

/// The lowercase name of a job, or of one of its tasks or ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct JobName {
    pub(crate) owner: String,
    pub(crate) job: String,
    pub(crate) target: Target,
    /// The port name, as in `_http._tcp.web`. It is empty for `_tcp.web`, which exists only as the parent of
    /// such names.
    pub(crate) port: Option<String>,
}

/// The addresses of a job that a name stands for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Target {
    /// The service address, as in `web`.
    #[default]
    Service,
    /// One task, as in `3.web`.
    Task(u32),
    /// All tasks, as in `tasks.web`.
    AllTasks,
    /// The ready tasks of one version, as in `v3.web`.
    Version(u64),
    /// Where the proxy sends the requests for a port of the service address, as in `_80._proxy.web`. For a retry, the
    /// proxy appends a number to `_proxy`.
    Proxy { port: u16, is_retry: bool },
    /// A task that the proxy has chosen, as in `10-61-2-7-8080.v3.web`.
    Backend(Backend),
}

impl JobName {
    /// Reads the name as a task's default host name, so that `web-3` becomes `3.web`.
    pub(crate) fn as_host_name(&self) -> Option<JobName> {
        let (job, index) = self.job.rsplit_once('-').filter(|_| self.target == Target::Service)?;
        Some(JobName { job: job.into(), target: Target::Task(parse_index(index)?), ..self.clone() })
    }
}

impl Meaning {
    /// Interprets a name, given as lowercase `labels` without the root. `owner` is the owner of the querying
    /// task.
    pub(crate) fn of(labels: &[String], domain: Domain<'_>, owner: Option<&str>) -> Meaning {
        let labels = join_run(labels);
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let suffix: Vec<String> = domain.suffix.split('.').map(str::to_ascii_lowercase).collect();
        match labels.strip_suffix(&suffix.iter().map(String::as_str).collect::<Vec<_>>()[..]) {
            Some([]) => Meaning::Domain,
            Some([inside @ .., cell]) if cell.eq_ignore_ascii_case(domain.cell) => in_cell(inside),
            Some(_) => Meaning::Nothing,
            None => outside(&labels, owner),
        }
    }
}

/// Makes one label of the scheduled run in a name such as `0.report.7`. An owner's name is never a number.
fn join_run(labels: &[String]) -> Vec<String> {
    match labels {
        [target, job, run, rest @ ..]
            if (target == "tasks" || parse_index(target).is_some())
                && job.starts_with(|first: char| first.is_ascii_lowercase())
                && run.parse::<u64>().is_ok() =>
        {
            let mut joined = vec![target.clone(), format!("{job}.{run}")];
            joined.extend_from_slice(rest);
            joined
        }
        _ => labels.to_vec(),
    }
}

/// Recognizes a name such as `3.web` or `tasks.web` to which a resolver has appended one of the host's search
/// domains.
pub(crate) fn searched_tasks(labels: &[String], domain: Domain<'_>, owner: &str) -> Option<JobName> {
    let labels = join_run(labels);
    let [target, job, rest @ ..] = labels.as_slice() else { return None };
    let name = job_name(&[target], job, owner).filter(|name| name.target != Target::Service)?;
    let rest = rest.join(".");
    let mut search = domain.host_search.split_whitespace().map(|it| it.trim_end_matches('.'));
    search.any(|it| !it.is_empty() && it.eq_ignore_ascii_case(&rest)).then_some(name)
}

/// Interprets the labels that precede the cell's domain.
fn in_cell(labels: &[&str]) -> Meaning {
    match labels {
        [] | [_] => Meaning::Domain,
        [start @ .., job, owner] => job_name(start, job, owner).map_or(Meaning::Nothing, Meaning::Job),
    }
}

fn outside(labels: &[&str], owner: Option<&str>) -> Meaning {
    if let [d, c, b, a, "in-addr", "arpa"] = labels {
        return format!("{a}.{b}.{c}.{d}").parse().map_or(Meaning::World, Meaning::Address);
    }
    // In `_http._tcp.web` and `3.web`, a port or an index precedes the job's name.
    if let ([start @ .., job], Some(owner)) = (labels, owner)
        && let Some(name) = job_name(start, job, owner)
    {
        return if name.target == Target::Service { Meaning::OwnJob(name) } else { Meaning::OwnTasks(name) };
    }
    if let [start @ .., job, job_owner] = labels
        && let Some(name) = job_name(start, job, job_owner)
    {
        let is_own = name.target != Target::Service && Some(*job_owner) == owner;
        return if is_own { Meaning::OwnTasks(name) } else { Meaning::WorldOrJob(name) };
    }
    Meaning::World
}

/// Parses a job name. `start` has the labels before the job: a port, a target, both or neither.
fn job_name(start: &[&str], job: &str, owner: &str) -> Option<JobName> {
    let (port, index) = match start {
        [port, "_tcp" | "_udp", index @ ..] => (Some(port.strip_prefix('_')?.to_string()), index),
        ["_tcp" | "_udp", index @ ..] => (Some(String::new()), index),
        index => (None, index),
    };
    let target = match index {
        [] => Target::Service,
        ["tasks"] => Target::AllTasks,
        [version] if version.starts_with('v') => Target::Version(parse_version(version)?),
        [port, proxy] if proxy.starts_with("_proxy") => {
            Target::Proxy { port: port.strip_prefix('_')?.parse().ok()?, is_retry: *proxy != "_proxy" }
        }
        [socket, version] => Target::Backend(Backend::parse(socket, parse_version(version)?)?),
        [index] => Target::Task(parse_index(index)?),
        _ => return None,
    };
    // Job and owner names start with a letter, unlike indexes and ports.
    let valid = |name: &str| name.starts_with(|first: char| first.is_ascii_lowercase());
    (valid(job) && valid(owner)).then(|| JobName { owner: owner.into(), job: job.into(), target, port })
}

/// Parses a label such as `v3`.
fn parse_version(label: &str) -> Option<u64> {
    parse_index(label.strip_prefix('v')?).map(u64::from)
}

/// Parses a number without a sign or leading zeros.
fn parse_index(text: &str) -> Option<u32> {
    text.parse().ok().filter(|number: &u32| number.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_mean_jobs_tasks_ports_or_the_world() {
        let job = |owner: &str, job: &str, index: Option<u32>, port: Option<&str>| JobName {
            owner: owner.into(),
            job: job.into(),
            target: index.map_or(Target::Service, Target::Task),
            port: port.map(str::to_string),
        };
        let cases = [
            ("db", Meaning::OwnJob(job("ann", "db", None, None))),
            ("_pg._tcp.db", Meaning::OwnJob(job("ann", "db", None, Some("pg")))),
            ("3.web", Meaning::OwnTasks(job("ann", "web", Some(3), None))),
            ("0.report.7", Meaning::OwnTasks(job("ann", "report.7", Some(0), None))),
            ("0.report.7.bob.prod.covey.internal", Meaning::Job(job("bob", "report.7", Some(0), None))),
            ("db.bob", Meaning::WorldOrJob(job("bob", "db", None, None))),
            ("3.web.bob", Meaning::WorldOrJob(job("bob", "web", Some(3), None))),
            ("web.dev", Meaning::WorldOrJob(job("dev", "web", None, None))),
            ("www.example.com", Meaning::World),
            ("_imaps._tcp.www.example.com", Meaning::World),
            ("1.2.3.4", Meaning::World),
            ("", Meaning::World),
            ("db.bob.prod.covey.internal", Meaning::Job(job("bob", "db", None, None))),
            ("3.web.bob.prod.covey.internal", Meaning::Job(job("bob", "web", Some(3), None))),
            ("_http._tcp.web.bob.prod.covey.internal", Meaning::Job(job("bob", "web", None, Some("http")))),
            ("_tcp.web.bob.prod.covey.internal", Meaning::Job(job("bob", "web", None, Some("")))),
            (
                "_http._tcp.3.web.bob.prod.covey.internal",
                Meaning::Job(job("bob", "web", Some(3), Some("http"))),
            ),
            ("bob.prod.covey.internal", Meaning::Domain),
            ("prod.covey.internal", Meaning::Domain),
            ("covey.internal", Meaning::Domain),
            ("db.bob.test.covey.internal", Meaning::Nothing),
            ("x.web.bob.prod.covey.internal", Meaning::Nothing),
            ("03.web.bob.prod.covey.internal", Meaning::Nothing),
            ("99999999999.web.bob.prod.covey.internal", Meaning::Nothing),
            ("http._tcp.web.bob.prod.covey.internal", Meaning::Nothing),
            ("covey.internal.example.com", Meaning::World),
            ("internal", Meaning::OwnJob(job("ann", "internal", None, None))),
            ("4.3.2.240.in-addr.arpa", Meaning::Address(Ipv4Addr::new(240, 2, 3, 4))),
            ("3.2.240.in-addr.arpa", Meaning::World),
            ("x.3.2.240.in-addr.arpa", Meaning::World),
        ];
        let domain = Domain { cell: "Prod", suffix: "covey.internal", host_search: "" };
        for (name, expected) in cases {
            let labels: Vec<String> = name.split('.').filter(|l| !l.is_empty()).map(String::from).collect();
            assert_eq!(Meaning::of(&labels, domain, Some("ann")), expected, "{name}");
        }
        let unknown_client = Meaning::of(&["db".to_string()], domain, None);
        assert_eq!(unknown_client, Meaning::World);
    }
}
