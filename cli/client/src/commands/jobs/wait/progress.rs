//! The progress of a job, computed from its document. Pure.

use std::{collections::BTreeMap, fmt};

use api::{
    JobName,
    documents::{
        job::{JobDetails, SettledState},
        task::Task,
    },
};
use ledger::UpdateState;
use model::{
    job::{Job, Kind, eligibility::PROXY_JOB, quantity::format_duration},
    task::State,
};

use super::excerpt::Runs;
use crate::output::{counted, describe_exit, printable};

/// The ports of SQL Server, MySQL, PostgreSQL, RabbitMQ, Redis, Memcached and MongoDB. A job whose image exposes one of
/// them nearly always opens it, whereas a web application often shares its image with workers that never listen.
const DATABASE_PORTS: [u16; 7] = [1433, 3306, 5432, 5672, 6379, 11211, 27017];

/// The version of a job that `run --wait` waits for.
pub(crate) struct Target {
    pub(super) job: JobName,
    /// The version that must settle.
    pub(super) version: u64,
    pub(super) kind: Kind,
    /// Whether tasks have a health check. Without one, a task only has to run for some time.
    checked: bool,
    /// Whether the task has a health check, for each index with an `[[override]]`.
    overrides: BTreeMap<u32, bool>,
}

impl Target {
    pub(crate) fn of(job: &Job, name: JobName, version: u64) -> Self {
        Target {
            job: name,
            version,
            kind: if job.kind.is_service() { Kind::Service } else { job.kind },
            checked: job.task.is_checked(),
            overrides: job.overrides.iter().map(|(index, task)| (*index, task.is_checked())).collect(),
        }
    }

    pub(crate) fn batch(job: JobName, version: u64) -> Self {
        Target { job, version, kind: Kind::Batch, checked: false, overrides: BTreeMap::new() }
    }

    /// The newest version of a job.
    pub(crate) fn newest(details: &JobDetails, name: JobName) -> Self {
        match Job::from_document(&details.document) {
            Ok(job) => Target::of(&job, name, details.job.version),
            Err(_) => Target::without_definition(details, name),
        }
    }

    /// The newest version of a job whose definition the user may not read, or the cell no longer keeps.
    pub(crate) fn without_definition(details: &JobDetails, job: JobName) -> Self {
        let kind = if details.job.kind.is(Kind::Batch) { Kind::Batch } else { Kind::Service };
        Target { kind, ..Target::batch(job, details.job.version) }
    }

    fn any_checked(&self, details: &JobDetails) -> bool {
        self.checked || has_image_check(details) || self.overrides.values().any(|checked| *checked)
    }

    /// Whether the task has succeeded (batch), or runs the target version and is healthy (service).
    fn is_reached_by(&self, task: &Task, details: &JobDetails) -> bool {
        match self.kind {
            Kind::Batch => task.state.is(State::Succeeded),
            Kind::Service | Kind::System | Kind::Alloc => {
                let checked = self.overrides.get(&task.index).copied().unwrap_or(self.checked)
                    || has_image_check(details);
                let healthy = task.healthy.unwrap_or(!checked);
                let settled = task.settling_ms.is_none();
                let is_up =
                    task.state.is(State::Running) && healthy && settled || task.state.is(State::Sleeping);
                (is_up || task.state.is(State::Succeeded)) && self.is_current(task.version)
            }
        }
    }

    /// Whether a job's or task's version is the target version, or a later one.
    fn is_current(&self, version: u64) -> bool {
        version >= self.version
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    InProgress,
    /// The job has settled. Holds a description such as `2 tasks running`.
    Settled(String),
    /// The job cannot settle by itself. Holds the reason, if one applies to the whole job.
    Never(Option<String>),
}

/// A task that has not reached the target yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UnreadyTask {
    pub(super) task: String,
    pub(super) index: u32,
    /// The task's state, with details such as the reason.
    pub(super) text: String,
    has_details: bool,
    /// Whether the task has run, and so may have a log.
    pub(super) ran: bool,
    pub(super) runs: Runs,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) verdict: Verdict,
    pub(super) counts: String,
    pub(super) unready: Vec<UnreadyTask>,
    pub(super) ports: Ports,
}

/// Whether the running tasks accept connections. The cell lets a job without health checks settle either way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ports {
    /// The ports are open, or need not be.
    Open,
    Closed,
}

impl Ports {
    fn of(details: &JobDetails, target: &Target) -> Ports {
        // A job of a stack also has the ports that its image exposes, which its program may not use.
        // Its node stops waiting for such ports after a few seconds, so they cannot fail the wait.
        let is_public = !details.job.published.is_empty() || !details.document["domain"].is_null();
        let are_awaited = !details.document["stack"].is_string() || is_public || has_database_port(details);
        if target.kind == Kind::Service && are_awaited && details.tasks.iter().any(is_closed) {
            Ports::Closed
        } else {
            Ports::Open
        }
    }
}

fn has_database_port(details: &JobDetails) -> bool {
    let addresses = details.job.cell_addresses.iter();
    let mut ports = addresses.filter_map(|address| address.rsplit(':').next()?.parse::<u16>().ok());
    ports.any(|port| DATABASE_PORTS.contains(&port))
}

fn is_closed(task: &Task) -> bool {
    task.state.is(State::Running) && !task.ports.is_empty() && !task.ready
}

impl Progress {
    /// Computes the progress. The verdict comes from the job's `settled` field, and the tasks supply only the
    /// counts and reasons.
    pub(super) fn of(details: &JobDetails, target: &Target) -> Self {
        let job = &details.job;
        let settled = &details.settled;
        let count = job.count;
        let (reached_by, other): (Vec<&Task>, Vec<&Task>) =
            details.tasks.iter().partition(|task| target.is_reached_by(task, details));
        let mut there = reached_by.len();
        if let (Kind::Batch, Some(succeeded)) = (target.kind, details.succeeded) {
            // Either count can lag: a success is first known to the node, then committed, and later forgotten
            // by the node.
            there = there.max(succeeded);
        }
        let finished = details.tasks.iter().filter(|task| task.state.is(State::Succeeded)).count();
        let reached = match (target.kind, target.any_checked(details)) {
            (Kind::Batch, _) => "succeeded",
            _ if finished > 0 && finished == details.tasks.len() => "finished",
            _ if finished > 0 => "running or finished",
            _ if details.tasks.iter().any(|task| task.state.is(State::Sleeping)) => "sleeping",
            (_, true) => "running and healthy",
            (_, false) => "running",
        };
        let reason = || settled.reason.as_ref().map(|reason| printable(reason).into_owned());
        // The awaited version was rolled back.
        let gone = details.update.as_ref().filter(|update| {
            update.to >= target.version && update.state.is(UpdateState::Back) && job.version < target.version
        });
        let open =
            details.update.as_ref().filter(|update| update.state.known().is_some_and(|it| it.is_open()));
        // covey follows a change of the proxy with a version that has the derived variables.
        let is_replaced = job.version > target.version && target.job.name != PROXY_JOB;
        let crashed =
            details.tasks.iter().find(|task| details.has_crashed(task) && target.is_current(task.version));
        let verdict = match settled.state.known() {
            _ if is_replaced => Verdict::Never(Some(format!(
                "version {} was replaced by version {}, which somebody else has submitted",
                target.version, job.version
            ))),
            Some(SettledState::Yes) if details.schedule.is_some() && target.is_current(job.version) => {
                Verdict::Settled(printable(job.reason.as_deref().unwrap_or_default()).into_owned())
            }
            _ if let Some(update) = gone => Verdict::Never(Some(printable(&update.text).into_owned())),
            Some(SettledState::Yes) if let Some(task) = crashed => Verdict::Never(Some(format!(
                "{}; `covey restart {}` runs it again",
                printable(task.reason.as_deref().unwrap_or_default()),
                target.job
            ))),
            Some(SettledState::Yes) if target.is_current(job.version) => Verdict::Settled(format!(
                "{} {reached}{}",
                counted(count, "task"),
                closed_ports(details, target)
            )),
            Some(SettledState::Never) if target.is_current(job.version) => Verdict::Never(reason()),
            _ => Verdict::InProgress,
        };
        let mut counts = format!("{there} of {count} {reached}");
        let mut others: BTreeMap<String, u32> = BTreeMap::new();
        for task in &other {
            let runs = task.state.is(State::Running);
            let service = target.kind == Kind::Service;
            let how = match runs {
                true if service && !target.is_current(task.version) => "in an older version".to_owned(),
                true if task.settling_ms.is_some() => "just started".to_owned(),
                true if service => "not healthy yet".to_owned(),
                _ => task.state.to_string(),
            };
            *others.entry(how).or_default() += 1;
        }
        for (how, number) in others {
            counts.push_str(&format!(", {number} {}", printable(&how)));
        }
        let ports = Ports::of(details, target);
        if ports != Ports::Open && matches!(verdict, Verdict::Settled(_)) {
            counts.push_str(", but not all ports accept connections");
        }
        let halted = open.filter(|update| update.state.is(UpdateState::Halted));
        if let Some(update) = gone.or(halted) {
            let task = details.tasks.iter().find(|task| Some(task.index) == update.failed);
            let failed = update.failed.map(|index| UnreadyTask {
                task: format!("{}/{index}", target.job.name),
                index,
                text: String::new(),
                has_details: false,
                ran: true,
                runs: Runs::of(details, task, target.version),
            });
            let counts = match halted {
                Some(_) => "the update has stopped".to_owned(),
                None => format!("the job has version {} again", job.version),
            };
            return Progress { verdict, counts, unready: failed.into_iter().collect(), ports };
        }
        if let Some(update) = open {
            // The update's text says what it is waiting for, which may be a person.
            counts = printable(&update.text).into_owned();
        }
        let unready = other.into_iter().map(|task| unready_task(details, target, task)).collect();
        Progress { verdict, counts, unready, ports }
    }
}

/// Whether the cell has added the image's `HEALTHCHECK` to all tasks. The submitted file does not show that check.
fn has_image_check(details: &JobDetails) -> bool {
    details.document["task"]["ready"]["from_image"].as_bool() == Some(true)
}

/// Returns a note if a service's ports do not accept connections yet, or else an empty string. Without health
/// checks, such a service still settles.
fn closed_ports(details: &JobDetails, target: &Target) -> String {
    match target.kind == Kind::Service && details.tasks.iter().any(is_closed) {
        true => format!("\nnote: not all ports accept connections yet; see `covey why {}`", target.job),
        false => String::new(),
    }
}

fn unready_task(job: &JobDetails, target: &Target, task: &Task) -> UnreadyTask {
    let running = target.kind == Kind::Service && task.state.is(State::Running);
    let mut text = printable(&task.state.to_string()).into_owned();
    let mut details = String::new();
    if running && !target.is_current(task.version) {
        text.push_str(" in an older version");
    } else if let Some(time) = task.settling_ms.map(format_duration) {
        details.push_str(&format!("; it has to run for {time}"));
    } else if task.healthy == Some(false) {
        details.push_str(", unhealthy");
    } else if running && task.healthy.is_none() {
        details.push_str(", no check has passed yet");
    }
    if let Some(reason) = task.reason.as_ref().filter(|reason| !reason.is_empty()) {
        let reason = crate::prose::relative_times(reason);
        details.push_str(&format!(": {}", printable(&reason)));
    }
    if let Some(how) = describe_exit(task.exit.as_ref()).filter(|how| !details.contains(how)) {
        let was = if how.starts_with("killed") { "was " } else { "" };
        details.push_str(&format!("; the previous run {was}{how}"));
    }
    match task.restarts {
        0 => {}
        1 => details.push_str("; restarted once"),
        restarts => details.push_str(&format!("; restarted {restarts} times")),
    }
    let ran = task.exit.is_some() || task.pid.is_some() || task.restarts > 0;
    text.push_str(&details);
    UnreadyTask {
        task: format!("{}/{}", target.job.name, task.index),
        index: task.index,
        text,
        has_details: !details.is_empty(),
        ran,
        runs: Runs::of(job, Some(task), target.version),
    }
}

impl fmt::Display for Progress {
    /// One line: the counts, and the first task that has details.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.counts)?;
        match self.unready.iter().find(|task| task.has_details).or(self.unready.first()) {
            Some(unready) => write!(f, " | {} {}", unready.task, unready.text),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn ports_of_stack_service(port: u16, ready: bool) -> Ports {
        let details = json!({
            "document": {"stack": "shop"},
            "cell_addresses": [format!("db:{port}")],
            "tasks": [{"state": "running", "ready": ready, "ports": {"main": port}, "symptom": "other_port"}],
        });
        let details: JobDetails = serde_json::from_value(details).unwrap();
        let name = JobName { owner: None, name: "db".into() };
        Ports::of(&details, &Target::without_definition(&details, name))
    }

    #[test]
    fn only_the_proxy_is_followed_to_a_later_version() {
        let verdict = |name: &str| {
            let details = json!({"version": 3, "settled": {"state": "not_yet"}});
            let details: JobDetails = serde_json::from_value(details).unwrap();
            let job = JobName { owner: None, name: name.into() };
            Progress::of(&details, &Target { version: 2, ..Target::without_definition(&details, job) })
                .verdict
        };
        assert_eq!(verdict(PROXY_JOB), Verdict::InProgress);
        assert!(matches!(verdict("web"), Verdict::Never(_)));
    }

    #[test]
    fn an_exposed_database_port_is_awaited() {
        assert_eq!(ports_of_stack_service(5432, false), Ports::Closed);
        assert_eq!(ports_of_stack_service(5432, true), Ports::Open);
    }

    #[test]
    fn other_exposed_ports_are_not_awaited() {
        assert_eq!(ports_of_stack_service(8000, false), Ports::Open);
    }
}
