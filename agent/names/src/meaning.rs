//! What a name means for the one who asks.

use std::net::Ipv4Addr;

use crate::zone::Stack;

/// The domain of a cell.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Domain<'a> {
    pub(crate) cell: &'a str,
    pub(crate) suffix: &'a str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// `db.ann.prod.covey.internal`: a job, or what belongs to it.
    Job(JobName),
    /// `db`: the job of the client's owner if there is one, else a name of the world.
    OwnJob(JobName),
    /// `db.ann`, `3.web`: a name of the world if there is one, since `web.dev` is a real site. Else a job.
    WorldOrJob(JobName),
    /// The address of a job, if it is one.
    Address(Ipv4Addr),
    /// The cell's domain, or that of an owner in it: it exists, but has no address.
    Domain,
    /// It would belong to a cell, but does not exist.
    Nothing,
    /// Not the cell's business.
    World,
}

/// A job, or what belongs to it. Lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct JobName {
    pub(crate) owner: String,
    pub(crate) job: String,
    /// `3.web`: one of its tasks.
    pub(crate) index: Option<u32>,
    /// `_http._tcp.web`: one of its ports. Empty for `_tcp.web`, which exists because of the names below it.
    pub(crate) port: Option<String>,
}

impl Meaning {
    /// `labels` of the name, without the root, in lower case. `owner`: of the task that asks.
    pub(crate) fn of(labels: &[String], domain: Domain<'_>, owner: Option<&str>) -> Meaning {
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let suffix: Vec<String> = domain.suffix.split('.').map(str::to_ascii_lowercase).collect();
        match labels.strip_suffix(&suffix.iter().map(String::as_str).collect::<Vec<_>>()[..]) {
            Some([]) => Meaning::Domain,
            Some([inside @ .., cell]) if cell.eq_ignore_ascii_case(domain.cell) => in_cell(inside),
            Some(_) => Meaning::Nothing,
            None => outside(&labels, owner),
        }
    }

    /// What the name means instead for a task of this stack, and the address if it is not the job's. The search list makes
    /// `db.ann.prod.covey.internal` of `db`, so an alias counts there too.
    pub(crate) fn in_stack(
        &self,
        labels: &[String],
        owner: &str,
        stack: &Stack,
    ) -> Option<(JobName, Option<Ipv4Addr>)> {
        let whole = JobName { owner: owner.into(), job: labels.join("."), ..JobName::default() };
        let name = match self {
            _ if stack.aliases.contains_key(&whole.job) => &whole,
            Meaning::Job(name) | Meaning::OwnJob(name) | Meaning::WorldOrJob(name) if name.owner == owner => {
                name
            }
            _ => return None,
        };
        let alias = stack.aliases.get(&name.job)?;
        Some((JobName { job: alias.job.clone(), ..name.clone() }, alias.address))
    }
}

/// A complete name, without the cell's domain.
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
    // `_http._tcp.web` and `3.web` have one label more than the job's own name.
    if let ([start @ .., job], Some(owner)) = (labels, owner)
        && let Some(name) = job_name(start, job, owner)
    {
        return if name.index.is_none() { Meaning::OwnJob(name) } else { Meaning::WorldOrJob(name) };
    }
    if let [start @ .., job, owner] = labels
        && let Some(name) = job_name(start, job, owner)
    {
        return Meaning::WorldOrJob(name);
    }
    Meaning::World
}

/// `start`: what stands before the job: a port, an index, both or nothing.
fn job_name(start: &[&str], job: &str, owner: &str) -> Option<JobName> {
    let (port, index) = match start {
        [port, "_tcp" | "_udp", index @ ..] => (Some(port.strip_prefix('_')?.to_string()), index),
        ["_tcp" | "_udp", index @ ..] => (Some(String::new()), index),
        index => (None, index),
    };
    let index = match index {
        [] => None,
        [index] => Some(index.parse().ok().filter(|number: &u32| number.to_string() == *index)?),
        _ => return None,
    };
    // So the names of jobs and owners begin; indexes and ports do not.
    let valid = |name: &str| name.starts_with(|first: char| first.is_ascii_lowercase());
    (valid(job) && valid(owner)).then(|| JobName { owner: owner.into(), job: job.into(), index, port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_mean_jobs_tasks_ports_or_the_world() {
        let job = |owner: &str, job: &str, index, port: Option<&str>| JobName {
            owner: owner.into(),
            job: job.into(),
            index,
            port: port.map(str::to_string),
        };
        let cases = [
            ("db", Meaning::OwnJob(job("ann", "db", None, None))),
            ("_pg._tcp.db", Meaning::OwnJob(job("ann", "db", None, Some("pg")))),
            ("3.web", Meaning::WorldOrJob(job("ann", "web", Some(3), None))),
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
        let domain = Domain { cell: "Prod", suffix: "covey.internal" };
        for (name, expected) in cases {
            let labels: Vec<String> = name.split('.').filter(|l| !l.is_empty()).map(String::from).collect();
            assert_eq!(Meaning::of(&labels, domain, Some("ann")), expected, "{name}");
        }
        let unknown_client = Meaning::of(&["db".to_string()], domain, None);
        assert_eq!(unknown_client, Meaning::World);
    }
}
