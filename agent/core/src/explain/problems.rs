//! Lists a cell's problems, grouped by cause and sorted by severity, for `covey why` without an argument.
//!
//! `jobs` finds the problems of one job, `nodes` covers nodes and voters, and `findings` adds the results of
//! `covey cell doctor`.

mod findings;
mod jobs;
mod nodes;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use api::observe::{
    problems::{Problem, ProblemFix, ProblemKind, ProblemSeverity},
    summary::Condition,
};
use model::{
    ids::{NodeId, Uid},
    job::Band,
    obstacle::resource_name,
    util::text::truncate,
};
use placement::view::View;

use crate::{
    event::RunId,
    explain::documents::Seen,
    place::{PlacerCore, status::census::Census},
    text::{counted, rfc3339},
};

pub(crate) use self::jobs::of_job;

/// Problems with the same cause are merged if there are more than this many.
const MAX_SEPARATE: usize = 3;
const MAX_NAMED_NODES: usize = 8;
const MAX_CAUSE_BYTES: usize = 500;

/// A task whose output may say why it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailedRun {
    pub node: NodeId,
    /// The run number here is the copy's restart count, so it changes with each failure.
    pub run: RunId,
}

/// A problem, with the jobs and nodes that it affects.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) severity: ProblemSeverity,
    pub(crate) kind: ProblemKind,
    /// The band of the most important affected job.
    band: Option<Band>,
    pub(crate) jobs: BTreeSet<Uid>,
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) failed: Option<FailedRun>,
    /// The resource that its tasks wait for.
    shortage: Option<String>,
    since_ms: Option<u64>,
    /// The partial document. `document` completes it from the other fields.
    problem: Problem,
}

impl Found {
    fn new(severity: ProblemSeverity, kind: ProblemKind, subject: String, cause: String) -> Found {
        let problem = Problem { subject, cause, ..Problem::default() };
        let (band, jobs, nodes, failed, shortage, since_ms) = Default::default();
        Found { severity, kind, band, jobs, nodes, failed, shortage, since_ms, problem }
    }

    fn fix(&mut self, command: impl Into<String>, text: impl Into<String>) {
        self.problem.fixes.push(ProblemFix { command: command.into(), text: text.into() });
    }

    /// Returns whether this is a job problem, as opposed to a node or cell problem.
    pub(crate) fn is_about_jobs(&self) -> bool {
        self.band.is_some()
    }

    /// Returns a sort key that puts the most severe first. Within a severity, unresponsive nodes come first,
    /// then jobs by band, then the rest.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        let is_silence = self.kind <= ProblemKind::NodesSuspect;
        let size = (self.problem.tasks, self.nodes.len());
        (self.severity, !is_silence, Reverse(self.band), self.kind, Reverse(size))
    }

    /// Builds the problem's document, leaving `last_line` unset.
    pub(crate) fn document(&self, view: &View) -> Problem {
        Problem {
            severity: self.severity.into(),
            kind: self.kind.into(),
            band: self.band.map(Into::into),
            nodes: names(view, &self.nodes).into_iter().take(MAX_NAMED_NODES).map(String::from).collect(),
            node_count: self.nodes.len() as u32,
            cause: truncate(self.problem.cause.clone(), MAX_CAUSE_BYTES),
            // Round down to seconds, because times derived from the monotonic clock can jitter by a
            // millisecond between responses.
            since: self.since_ms.map(|ms| rfc3339(ms - ms % 1000)),
            ..self.problem.clone()
        }
    }
}

/// Returns all problems, most severe first, followed by the notes. `of_jobs` has the problems already found
/// for each of `jobs`.
pub(crate) fn cell_problems(
    core: &PlacerCore,
    seen: &Seen,
    jobs: &[Census<'_>],
    of_jobs: Vec<Found>,
) -> Vec<Found> {
    let mut found = nodes::node_problems(core, seen, jobs);
    let mut by_shortage: BTreeMap<_, Vec<Found>> = BTreeMap::new();
    for one in of_jobs {
        by_shortage.entry((one.shortage.clone(), one.severity)).or_default().push(one);
    }
    for ((shortage, _), mut same) in by_shortage {
        match shortage.filter(|_| same.len() > MAX_SEPARATE) {
            Some(resource) => found.extend(cell_is_full(resource_name(&resource), &mut same)),
            None => found.append(&mut same),
        }
    }
    found.sort_by_key(Found::rank);
    found
}

/// Notes about the tasks that do not run although their jobs are not among `problems`. `covey why JOB` names them too.
pub(crate) fn not_running(jobs: &[Census<'_>], problems: &[Found]) -> Vec<Found> {
    let troubled: BTreeSet<Uid> = problems.iter().flat_map(|found| &found.jobs).copied().collect();
    let note = |conditions: &[Condition], [one, several]: [&str; 2]| {
        let well =
            jobs.iter().filter(|job| !job.wanted.record.stopped && !troubled.contains(&job.wanted.uid()));
        let mut tasks = well
            .flat_map(|job| job.tasks.iter().map(move |task| (&job.wanted.key, task)))
            .filter(|(_, task)| !task.pending.is_some_and(|pending| pending.is_held_back()))
            .filter(|(_, task)| conditions.contains(&task.condition));
        let (job, first) = tasks.next()?;
        let cause = match first.count - 1 + tasks.map(|(_, task)| task.count).sum::<u32>() {
            0 => format!("{job}/{} {one}", first.index),
            more => format!("{job}/{} and {more} more {several}", first.index),
        };
        let mut found = Found::new(ProblemSeverity::Note, ProblemKind::Pending, "tasks".into(), cause);
        found.fix(format!("covey why {job}"), "shows more");
        Some(found)
    };
    let starting =
        note(&[Condition::Pending, Condition::Starting], ["is not ready yet", "are not ready yet"]);
    let stopped = note(&[Condition::Stopped], ["was stopped by a user", "were stopped by a user"]);
    starting.into_iter().chain(stopped).collect()
}

/// One problem for many jobs that wait for the same resource.
fn cell_is_full(resource: &str, same: &mut [Found]) -> Option<Found> {
    same.sort_by_key(Found::rank);
    let first = same.first()?;
    let tasks = same.iter().map(|one| one.problem.tasks).sum();
    let job = format!("{}/{}", first.problem.owner.as_ref()?, first.problem.subject);
    let cause = format!(
        "{tasks} tasks of {} jobs wait, as no node that they can use has enough free {resource}",
        same.len()
    );
    let mut all = Found::new(first.severity, first.kind, resource.into(), cause);
    all.band = first.band;
    all.problem.tasks = tasks;
    all.jobs = same.iter().flat_map(|one| &one.jobs).copied().collect();
    all.since_ms = same.iter().filter_map(|one| one.since_ms).min();
    all.fix("covey report advise", "shows which jobs ask for more than they use");
    all.fix(format!("covey why {job}"), "shows what would make the most important of them run");
    Some(all)
}

/// The name of one node, or the number of several.
fn subject(view: &View, nodes: &BTreeSet<NodeId>) -> String {
    if nodes.len() == 1 { names(view, nodes).concat() } else { counted(nodes.len(), "node") }
}

/// Returns the sorted names of the nodes.
fn names<'v>(view: &'v View, nodes: &BTreeSet<NodeId>) -> Vec<&'v str> {
    let mut names: Vec<&str> =
        nodes.iter().filter_map(|id| Some(view.nodes.get(id)?.name.as_str())).collect();
    names.sort_unstable();
    names
}
