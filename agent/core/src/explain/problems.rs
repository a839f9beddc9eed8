//! Lists a cell's problems, grouped by cause and sorted by severity, for `covey why` without an argument.
//!
//! `jobs` finds the problems of one job, `nodes` covers nodes and voters, and `findings` adds the results of
//! the checks in `doctor`.

mod findings;
mod following;
mod jobs;
mod nodes;
mod operations;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use api::observe::summary::Condition;
use ledger::JobRecord;
use model::{
    fix::{Action, CellVerb, JobVerb},
    ids::{JobKey, NodeId, Uid},
    job::Band,
    obstacle::resource_name,
    problem::{Fix, Problem, ProblemKind, Severity},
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

/// A problem, with the ids of the jobs and nodes that it affects.
#[derive(Debug, Clone, Default)]
pub(crate) struct Found {
    pub(crate) problem: Problem,
    pub(crate) jobs: BTreeSet<Uid>,
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) failed: Option<FailedRun>,
    /// The command and the output of a failed check, for users who may read the job.
    pub(crate) check_output: Option<String>,
    /// The resource that its tasks wait for.
    shortage: Option<String>,
}

impl Found {
    fn new(severity: Severity, kind: ProblemKind, subject: String, cause: String) -> Found {
        Found::about(subject, Problem::new(severity, kind, cause))
    }

    fn about(subject: String, problem: Problem) -> Found {
        Found { problem: Problem { subject, ..problem }, ..Found::default() }
    }

    fn fix(&mut self, action: impl Into<Action>, text: impl Into<String>) {
        self.problem.fixes.push(Fix::new(action, text));
    }

    fn broken(mut self) -> Found {
        self.problem.severity = Severity::Broken;
        self
    }

    /// The band of the most important affected job.
    fn band(&self) -> Option<Band> {
        self.problem.band.as_ref()?.known().copied()
    }

    /// Returns whether this is a job problem, as opposed to a node or cell problem.
    pub(crate) fn is_about_jobs(&self) -> bool {
        self.problem.band.is_some()
    }

    /// Returns a sort key that puts the most severe first. Within a severity, unresponsive nodes come first,
    /// then jobs by band, then the rest.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        let kind = self.problem.kind.category();
        let is_silence = kind <= ProblemKind::NodesSuspect;
        let size = (self.problem.tasks, self.nodes.len());
        (self.problem.severity, !is_silence, Reverse(self.band()), kind, Reverse(size))
    }

    /// Prepares the problem for readers, leaving `last_line` unset.
    pub(crate) fn completed(mut self, view: &View) -> Found {
        if self.problem.fixes.is_empty() {
            self.fix(CellVerb::Doctor, self.problem.hint.clone());
        }
        self.problem.fixes.dedup_by(|later, earlier| later.actions == earlier.actions);
        let problem = Problem {
            kind: self.problem.kind.category(),
            nodes: names(view, &self.nodes).into_iter().take(MAX_NAMED_NODES).map(String::from).collect(),
            node_count: self.nodes.len() as u32,
            cause: truncate(self.problem.cause, MAX_CAUSE_BYTES),
            // Round down to seconds, because times derived from the monotonic clock can jitter by a
            // millisecond between responses.
            since: self.problem.since_ms.map(|ms| rfc3339(ms - ms % 1000)),
            ..self.problem
        };
        Found { problem, ..self }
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
    found.extend(operations::open_operations(&seen.ledger));
    let mut by_shortage: BTreeMap<_, Vec<Found>> = BTreeMap::new();
    for one in of_jobs {
        by_shortage.entry((one.shortage.clone(), one.problem.severity)).or_default().push(one);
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
        // The note about a restore explains the tasks that it holds.
        let is_left_alone = |record: &JobRecord| !record.stopped && record.held_indexes.is_empty();
        let well = jobs
            .iter()
            .filter(|job| is_left_alone(&job.wanted.record) && !troubled.contains(&job.wanted.uid()));
        let mut tasks = well
            .flat_map(|job| job.tasks.iter().map(move |task| (&job.wanted.key, task)))
            .filter(|(_, task)| !task.pending.is_some_and(|pending| pending.is_held_back()))
            .filter(|(_, task)| conditions.contains(&task.condition));
        let (job, first) = tasks.next()?;
        let cause = match first.count - 1 + tasks.map(|(_, task)| task.count).sum::<u32>() {
            0 => format!("{job}/{} {one}", first.index),
            more => format!("{job}/{} and {more} more {several}", first.index),
        };
        let mut found = Found::new(Severity::Note, ProblemKind::Pending, "tasks".into(), cause);
        found.fix(JobVerb::Why.on(job), "shows more");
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
    let job = JobKey { owner: first.problem.owner.clone()?, name: first.problem.subject.clone() };
    let cause = format!(
        "{tasks} tasks of {} jobs wait, as no node that they can use has enough free {resource}",
        same.len()
    );
    let mut all = Found::new(first.problem.severity, first.problem.kind, resource.into(), cause);
    all.problem.band = first.problem.band.clone();
    all.problem.tasks = tasks;
    all.jobs = same.iter().flat_map(|one| &one.jobs).copied().collect();
    all.problem.since_ms = same.iter().filter_map(|one| one.problem.since_ms).min();
    all.fix(CellVerb::Advise, "shows which jobs ask for more than they use");
    all.fix(JobVerb::Why.on(&job), "shows what would make the most important of them run");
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
