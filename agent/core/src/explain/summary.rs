//! Builds the responses for the web UI and `covey why` (`api::observe::summary`, `api::observe::problems`).
//!
//! A [`Survey`] scans the whole cell once and is shared by all readers. Each response takes a bounded part of
//! it, and omits what its reader may not see.

mod jobs;
mod nodes;
mod stacks;
mod updates;

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use api::observe::{
    problems::Problems,
    summary::{CellSummary, Condition, FoundJobs, JobFilter, JobOverview, NodeOverview},
};
use ledger::JobRecord;
use model::{
    ids::{Activation, JobKey, NodeId, Uid},
    problem::{Problem, ProblemKind, Severity},
    resources::MEMORY,
    time::Now,
};

use self::jobs::Tally;
use crate::{
    explain::{
        documents::{self, Seen},
        problems::{self, FailedRun, Found},
    },
    fair,
    monitoring::alerts::observe::Affected,
    place::{PlacerCore, status::census::Census},
    text::rfc3339,
};

/// The maximum lengths of lists in the summary and in the other responses.
const MAX_SUMMARY_ITEMS: usize = 20;
const MAX_PROBLEMS: usize = 100;
const MAX_JOBS: usize = 200;
const MAX_TASKS: usize = 100;
/// A survey is reused for this multiple of the time that it took, so that it takes 0.2 % of a core in a cell of any size.
const REUSE_FACTOR: u32 = 500;
/// Caps the reuse time per task scanned, because on a busy machine the measured duration includes scheduling
/// delays.
const REUSE_US_PER_TASK: u64 = 600;
/// The cost of scanning a node, a job, or a task of an open update, relative to an ordinary task.
const NODE_COST: usize = 3;
const JOB_COST: usize = 3;
const UPDATING_TASK_COST: usize = 4;
const MIN_REFRESH_MS: u64 = 2_000;
const MAX_REFRESH_MS: u64 = 60_000;

/// Returns whether the requesting user may read the jobs of the given owner.
pub type MayRead<'a> = &'a dyn Fn(&str) -> bool;

/// The state of a cell at one time.
#[derive(Debug)]
pub struct Survey {
    seen: Seen,
    activation: Option<Activation>,
    reuse_ms: u64,
    /// The cell summary. Its problems are filled in for each reader.
    summary: CellSummary,
    /// All problems, most severe first.
    problems: Vec<Found>,
    /// Notes shown only by `covey why`. The web UI shows task conditions instead.
    not_running: Vec<Problem>,
    jobs: Vec<Tally>,
    /// The last lines of the [`Survey::failed_runs`]; empty for a run without output. The agent fills it.
    pub last_lines: BTreeMap<FailedRun, String>,
}

impl Survey {
    /// Scans the cell. Returns `None` if this node is not the placer.
    pub fn new(core: &PlacerCore, seen: Seen) -> Option<Survey> {
        let (_, view) = core.view()?;
        let census = core.census();
        let reuse_ms = reuse_ms(view.nodes.len() * NODE_COST + census.iter().map(cost).sum::<usize>());
        let mut summary =
            CellSummary { refresh_ms: reuse_ms.max(MIN_REFRESH_MS), ..nodes::summary(core, view, &seen) };
        let mut lines = Vec::new();
        let mut found = Vec::new();
        let mut updates = Vec::new();
        for job in &census {
            let (row, update) = job.status();
            let tally = Tally::new(job, row);
            tally.add_to(&mut summary, job);
            lines.push(tally);
            found.extend(problems::of_job(job, view, &seen.ledger, seen.now));
            updates.extend(update.map(|update| (job, update)));
        }
        let is_open = |job: &Census<'_>| job.wanted.record.open_update().is_some();
        summary.open_updates = updates.iter().filter(|(job, _)| is_open(job)).count() as u32;
        updates.sort_by_key(|(job, _)| {
            let began_ms = job.wanted.record.update.as_ref().map(|update| update.began_ms);
            (!updates::needs_decision(job), !is_open(job), Reverse(began_ms))
        });
        let updates = updates.iter().filter_map(|(job, update)| updates::progress(job, update, &seen.ledger));
        summary.updates = updates.take(MAX_SUMMARY_ITEMS).collect();

        let found = problems::cell_problems(core, &seen, &census, found);
        let (found, notes): (Vec<Found>, Vec<Found>) = found
            .into_iter()
            .map(|found| found.completed(view))
            .partition(|found| found.problem.severity.is_problem());
        summary.notes = notes.into_iter().take(MAX_SUMMARY_ITEMS).map(|note| note.problem).collect();
        let not_running = problems::not_running(&census, &found)
            .into_iter()
            .map(|note| note.completed(view).problem)
            .collect();
        let broken = found.iter().filter(|found| found.problem.severity == Severity::Broken).count();
        summary.problem_counts.broken = broken as u32;
        summary.problem_counts.waiting = (found.len() - broken) as u32;
        let jobs = worst_first(lines, &found);
        summary.job_counts.troubled = jobs.iter().filter(|job| job.troubled).count() as u32;
        summary.jobs = jobs::lines(view, jobs.iter().take(MAX_SUMMARY_ITEMS));
        stacks::add_to(&mut summary, &jobs);
        let activation = core.activation();
        let last_lines = BTreeMap::new();
        Some(Survey { seen, activation, reuse_ms, summary, problems: found, not_running, jobs, last_lines })
    }

    /// Sets how long the survey is reused, based on how long [`Survey::new`] took.
    pub fn set_scan_duration(&mut self, time: Duration) {
        self.reuse_ms = self.reuse_ms.min((time * REUSE_FACTOR).as_millis() as u64);
        self.summary.refresh_ms = self.reuse_ms.max(MIN_REFRESH_MS);
    }

    /// Returns whether the survey can still be reused.
    pub fn is_fresh(&self, core: &PlacerCore, now: Now) -> bool {
        self.activation == core.activation()
            && core.view().is_none_or(|(intent, _)| intent.freeze == self.seen.ledger.freeze)
            && now.mono_ms < self.seen.now.mono_ms + self.reuse_ms
    }

    /// Returns the runs whose last log line is shown with the most severe problems.
    pub fn failed_runs(&self) -> Vec<FailedRun> {
        let failed = self.problems.iter().filter(|found| found.failed.is_some());
        first_problems(failed, MAX_SUMMARY_ITEMS).filter_map(|found| found.failed).collect()
    }

    fn shown<'a>(&self, problems: impl Iterator<Item = &'a Found>, may_read: MayRead<'_>) -> Vec<Problem> {
        let show = |found: &Found| {
            let is_readable = found.problem.owner.as_deref().is_some_and(may_read);
            let task = found.failed.filter(|_| is_readable).map(|failed| failed.run.key);
            let mut lines = self.last_lines.iter().filter(|(_, line)| !line.is_empty());
            let line = lines.find(|(failed, _)| Some(failed.run.key) == task);
            let of_check = found.check_output.clone().filter(|_| is_readable);
            let last_line = of_check.or_else(|| line.map(|(_, line)| line.clone()));
            let mut problem = Problem { last_line, ..for_reader(found.problem.clone(), may_read) };
            // `last_line` has that output.
            problem.cause = problem.cause.replace(crate::node::WHY_HAS_OUTPUT, "");
            if !is_readable && problem.job.is_some() && FAILURES.contains(&problem.kind) {
                // What the node has observed follows the first colon or semicolon.
                problem.cause.truncate(problem.cause.find([':', ';']).unwrap_or(problem.cause.len()));
            }
            problem
        };
        first_problems(problems, MAX_PROBLEMS).map(show).collect()
    }

    /// The answer to `calls::ListProblems`.
    pub fn problems(&self, may_read: MayRead<'_>) -> Problems {
        let as_of = self.summary.as_of.clone();
        let coverage = self.summary.coverage.clone();
        let items = self.shown(self.problems.iter(), may_read);
        let notes = self.not_running.iter().chain(&self.summary.notes).take(MAX_SUMMARY_ITEMS).cloned();
        let notes = notes.map(|note| for_reader(note, may_read)).collect();
        Problems { as_of, coverage, counts: self.summary.problem_counts, items, notes }
    }

    /// Returns all problems, most severe first, with the jobs and nodes that they affect.
    pub fn affected(&self) -> Vec<Affected> {
        let ledger = &self.seen.ledger;
        let key = |job: &Tally| JobKey { owner: job.row.owner.clone(), name: job.row.name.clone() };
        let keys: BTreeMap<Uid, JobKey> =
            self.jobs.iter().filter(|job| job.troubled).map(|job| (job.uid, key(job))).collect();
        let affected = |found: &Found| {
            let nodes = found.nodes.iter().filter(|_| !found.is_about_jobs());
            Affected {
                problem: found.problem.clone(),
                jobs: found.jobs.iter().filter_map(|uid| Some(keys.get(uid)?.base())).collect(),
                nodes: nodes.filter_map(|id| Some(ledger.roster.get(id)?.name.clone())).collect(),
                is_of_jobs: found.is_about_jobs(),
            }
        };
        self.problems.iter().map(affected).collect()
    }

    /// The answer to `calls::SummarizeCell`.
    pub fn summary(&self, may_read: MayRead<'_>) -> CellSummary {
        let mut summary = self.summary.clone();
        summary.problems = self.shown(first_problems(self.problems.iter(), MAX_SUMMARY_ITEMS), may_read);
        summary.notes = summary.notes.into_iter().map(|note| for_reader(note, may_read)).collect();
        summary.jobs = summary.jobs.into_iter().map(|line| line.for_reader(may_read)).collect();
        summary.updates.iter_mut().filter(|update| !may_read(&update.owner)).for_each(updates::redact);
        summary
    }

    /// The answer to `calls::FindJobs`. The sums of resources are from the present state.
    pub fn find_jobs(&self, core: &PlacerCore, filter: &JobFilter) -> FoundJobs {
        let search = filter.search.as_ref().map(|text| text.to_lowercase());
        let matches = |Tally { row, troubled, .. }: &&Tally| {
            (*troubled || !filter.troubled)
                && filter.band.is_none_or(|band| row.band.is(band))
                && search.as_ref().is_none_or(|text| format!("{}/{}", row.owner, row.name).contains(text))
        };
        let found: Vec<&Tally> = self.jobs.iter().filter(matches).collect();
        let shown = found.iter().copied().take(MAX_JOBS);
        FoundJobs {
            as_of: self.summary.as_of.clone(),
            refresh_ms: self.summary.refresh_ms,
            coverage: self.summary.coverage.clone(),
            total: found.len() as u32,
            items: core.view().map(|(_, view)| jobs::lines(view, shown)).unwrap_or_default(),
        }
    }

    /// The answer to `calls::SummarizeJob`, from the present state. Only problems of nodes and runs come from the survey. None: the
    /// core or the ledger has no such job.
    pub fn job(
        &self,
        core: &PlacerCore,
        seen: &Seen,
        job: &JobKey,
        index: Option<u32>,
        may_read: MayRead<'_>,
    ) -> Option<JobOverview> {
        let ledger = &*seen.ledger;
        let now = seen.now;
        let (_, view) = core.view()?;
        let census = core.job_census(job)?;
        let record = ledger.jobs.get(job)?;
        let (row, update) = census.status();
        let JobRecord { uid, version, revision, .. } = *census.wanted.record;
        let mut found: Vec<Found> = problems::of_job(&census, view, ledger, now)
            .into_iter()
            .map(|found| found.completed(view))
            .collect();
        let others = self.problems.iter().filter(|found| {
            let is_of_run = record.schedule.is_some() && found.problem.job.as_ref() != Some(&job.name);
            (is_of_run || !found.is_about_jobs()) && found.jobs.contains(&uid)
        });
        found.extend(others.cloned());
        found.sort_by_key(Found::rank);
        let mut overview = JobOverview {
            as_of: rfc3339(now.wall_ms),
            refresh_ms: reuse_ms(view.nodes.len() * NODE_COST + cost(&census)).max(MIN_REFRESH_MS),
            coverage: self.summary.coverage.clone(),
            job: Tally { troubled: !found.is_empty(), ..Tally::new(&census, row) }.line_of(&census),
            read: Some(api::ReadVersion { uid, version, revision }),
            problems: self.shown(found.iter(), may_read),
            update: update.and_then(|update| updates::progress(&census, &update, ledger)),
            tasks: jobs::worst_tasks(&census, index, MAX_TASKS),
            schedule: core.schedule(job),
            ..JobOverview::default()
        };
        if let Some(schedule) = &mut overview.schedule {
            schedule.runs.drain(..schedule.runs.len().saturating_sub(MAX_TASKS));
        }
        if may_read(&job.owner) {
            overview.scaling = core.scaling_status(job);
            overview.versions = jobs::versions(record, ledger);
            let task = census.wanted.template(index.unwrap_or(0));
            overview.env = task.iter().flat_map(|task| task.env.keys().cloned()).collect();
        } else {
            overview.job.job.hide_private();
            overview.tasks.iter_mut().for_each(api::documents::task::Task::hide_failure);
            for run in overview.schedule.iter_mut().flat_map(|schedule| &mut schedule.runs) {
                run.reason = None;
            }
            overview.update.iter_mut().for_each(updates::redact);
        }
        Some(overview)
    }

    /// The answer to `calls::SummarizeNode`. Only its problems come from the survey. None: the core has no such node.
    pub fn node(
        &self,
        core: &PlacerCore,
        seen: &Seen,
        id: NodeId,
        may_read: MayRead<'_>,
    ) -> Option<NodeOverview> {
        let mut tasks = core.node_tasks(id);
        tasks.sort_by_key(|row| {
            (row.condition, Reverse(row.report.as_ref().map(|copy| copy.usage.get(MEMORY))))
        });
        Some(NodeOverview {
            as_of: rfc3339(seen.now.wall_ms),
            refresh_ms: reuse_ms(seen.ledger.roster.len() * NODE_COST).max(MIN_REFRESH_MS),
            coverage: self.summary.coverage.clone(),
            node: documents::node(&core.node(id)?, seen),
            last_seen: core.last_heard_ms(id).map(|ms| rfc3339(seen.now.wall_at(ms) / 1000 * 1000)),
            problems: self.shown(self.problems.iter().filter(|found| found.nodes.contains(&id)), may_read),
            conditions: jobs::by_name(&jobs::count(tasks.iter().map(|row| (row.condition, 1)))),
            tasks: tasks.iter().take(MAX_TASKS).map(documents::task).collect(),
        })
    }
}

/// The problems whose causes quote a failure.
const FAILURES: [ProblemKind; 5] = [
    ProblemKind::Failing,
    ProblemKind::Failed,
    ProblemKind::Restarting,
    ProblemKind::Unhealthy,
    ProblemKind::UpdateFailed,
];

fn for_reader(problem: Problem, may_read: MayRead<'_>) -> Problem {
    problem.for_reader(|job| may_read(&job.owner))
}

fn cost(job: &Census<'_>) -> usize {
    JOB_COST
        + job.tasks.len() * if job.wanted.record.open_update().is_some() { UPDATING_TASK_COST } else { 1 }
}

fn reuse_ms(cost: usize) -> u64 {
    (cost as u64 * REUSE_US_PER_TASK / 1000).min(MAX_REFRESH_MS)
}

/// Sorts jobs by their worst problem, then by their worst task, then by priority.
fn worst_first(mut jobs: Vec<Tally>, problems: &[Found]) -> Vec<Tally> {
    let worst_last = problems.iter().enumerate().rev();
    let affected = worst_last.flat_map(|(at, found)| found.jobs.iter().map(move |uid| (*uid, at)));
    let rank: BTreeMap<Uid, usize> = affected.collect();
    jobs.iter_mut().for_each(|job| job.troubled = rank.contains_key(&job.uid));
    jobs.sort_by_cached_key(|Tally { uid, row, worst, .. }| {
        // A failure that no longer counts as a problem ranks as low as a success.
        let worst = if *worst == Condition::Failed { Condition::Succeeded } else { *worst };
        (rank.get(uid).copied().unwrap_or(usize::MAX), worst, Reverse(row.priority))
    });
    jobs
}

/// Chooses at most `limit` problems, so that one owner's problems hide neither another's nor their own limits.
fn first_problems<'a>(
    problems: impl Iterator<Item = &'a Found>,
    limit: usize,
) -> impl Iterator<Item = &'a Found> {
    let all: Vec<&Found> = problems.collect();
    fair::take(all, limit, |found| (found.problem.owner.clone(), found.is_about_jobs())).into_iter()
}
