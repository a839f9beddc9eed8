//! Whether the rollout of a job is complete. `run --wait` waits for it.

use ledger::UpdateState;
use model::{
    change::Change,
    ids::{JobKey, TaskKey},
    job::{Job, Kind, quantity::format_duration, timing::AfterFailure},
    task::State,
};
use placement::{
    intent::{DesiredJob, Verdict},
    plan::{is_current, system},
    why::{Fix, LimitKill},
};

use super::rows::TaskRow;
use crate::place::{Active, PlacerCore};

/// The progress of a job's rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutStatus {
    /// All tasks of a service have the current version and are healthy (or, without health checks, have run
    /// for `settle`). For a batch job, all tasks have succeeded.
    Complete,
    /// The rollout is still running. The text tells users what it is waiting for.
    InProgress(String),
    /// The rollout cannot complete without intervention. The text says why.
    Failed(String),
}

impl PlacerCore {
    /// Returns the status of a job's rollout, or `None` if the job does not exist or this node is not the
    /// placer.
    pub fn rollout_status(&self, job: &JobKey) -> Option<RolloutStatus> {
        let active = self.active.as_ref()?;
        Some(active.status_of(active.intent.jobs.get(job)?))
    }

    /// Whether a task of the job is starting. This costs much less than [`Self::rollout_status`].
    pub fn is_starting(&self, job: &JobKey) -> bool {
        let nodes = self.active.iter().flat_map(|active| active.nodes_of(job));
        nodes
            .flat_map(|(_, node)| node.tasks.values())
            .any(|task| task.state == State::Starting && task.job == *job)
    }
}

impl Active {
    pub(in crate::place) fn status_of(&self, wanted: &DesiredJob) -> RolloutStatus {
        let job = match &wanted.job {
            Ok(job) => job,
            Err(why) => return RolloutStatus::Failed(why.to_string()),
        };
        let record = &wanted.record;
        if job.kind == Kind::Batch {
            if let Some(why) = record.failure_text() {
                let fix = record.first_failure().and_then(|done| self.memory_hint(wanted.task(done.index)));
                return RolloutStatus::Failed(why + &fix.unwrap_or_default());
            }
            if record.all_succeeded() {
                return RolloutStatus::Complete;
            }
        }
        if record.stopped {
            return RolloutStatus::Failed("the job was stopped".to_string());
        }
        if record.schedule.is_some() {
            return RolloutStatus::Complete;
        }
        if let (AfterFailure::Wait, Some(why)) =
            (job.timing.after_failure, self.intent.failed_predecessor(wanted))
        {
            return RolloutStatus::Failed(why.to_string());
        }
        if let Some(index) = record.held_indexes.first() {
            return RolloutStatus::InProgress(format!(
                "index {index} is stopped until its volumes are restored"
            ));
        }
        if let Some(index) = record.stopped_tasks().next() {
            let name = &wanted.key.name;
            let why =
                format!("index {index} was stopped by a user; `covey restart {name}/{index}` starts it");
            return RolloutStatus::Failed(why);
        }
        match job.kind {
            Kind::Batch => {
                let left = (0..job.count).filter(|i| !record.has_succeeded(*i)).count();
                let why = self.task_rows(Some(&wanted.key)).iter().find_map(pending_reason);
                RolloutStatus::InProgress(
                    why.unwrap_or(format!("{left} of {} have not ended yet", job.count)),
                )
            }
            Kind::Service | Kind::Alloc => self.service_settled(wanted, job),
            Kind::System if !system::open_changes(wanted, &self.intent, &self.view).is_empty() => {
                RolloutStatus::InProgress("its nodes are being chosen".to_string())
            }
            Kind::System => self
                .lacks_nodes(wanted)
                .map_or_else(|| self.service_settled(wanted, job), RolloutStatus::InProgress),
        }
    }

    fn service_settled(&self, wanted: &DesiredJob, job: &Job) -> RolloutStatus {
        let rows = self.task_rows(Some(&wanted.key));
        if let Some(update) = wanted.record.open_update() {
            let text = self.update_text(wanted, job, update, &rows);
            let is_halted = update.state == UpdateState::Halted;
            return if is_halted { RolloutStatus::Failed(text) } else { RolloutStatus::InProgress(text) };
        }
        let open = rows.iter().filter(|row| !is_suspended(wanted, row.key)).filter(|row| {
            let index = row.key.index;
            if !row.is_wanted_by(wanted) {
                // An unwanted task holds up the rollout until its copy has ended.
                return row.report.as_ref().is_some_and(|_| row.node.is_some() && !row.state.is_final());
            }
            if row.stays_finished(wanted) {
                return false;
            }
            let Some(copy) = row.report.as_ref().filter(|_| row.state == State::Running) else { return true };
            let checked = job.template(index).is_checked() && row.shown_state() != State::Sleeping;
            wanted.change(copy.version, index) != Change::None
                || copy.restart_at < wanted.restart_at(index)
                || copy.settling_ms.is_some()
                || if checked { copy.healthy != Some(true) } else { copy.healthy == Some(false) }
        });
        let open: Vec<&TaskRow> = open.collect();
        let Some(first) = open.first() else {
            // Rows contain only the newest copy of each index. There may be older ones on other nodes.
            let replaces = |row: &TaskRow| row.report.as_ref().is_some_and(|copy| copy.replaces.is_some());
            let older = self.copies_of(wanted) > wanted.indexes().count() || rows.iter().any(replaces);
            return match older {
                true => RolloutStatus::InProgress("an older copy has not ended yet".to_string()),
                false => RolloutStatus::Complete,
            };
        };
        if let Some(why) =
            self.repeated_failure(wanted, &open).or_else(|| failed_successor(wanted, job, &open))
        {
            return RolloutStatus::Failed(why);
        }
        let about = open.iter().find_map(|row| pending_reason(row)).or_else(|| first.reason.clone());
        let count = || format!("{} of {} are not yet running and healthy", open.len(), job.count);
        RolloutStatus::InProgress(about.or_else(|| settling(first)).unwrap_or_else(count))
    }

    /// The first of these tasks that failed several times in a row with the current version. It is still restarted, maybe on
    /// another node, but `run --wait` should not wait for that.
    fn repeated_failure(&self, wanted: &DesiredJob, open: &[&TaskRow]) -> Option<String> {
        let nodes = self.planner.nodes_with_failures(wanted.uid()).filter_map(|id| self.view.nodes.get(&id));
        let all = nodes.filter_map(|node| Some((&node.name, node.info.as_ref()?)));
        let mut all = all.flat_map(|(name, info)| info.failures.iter().map(move |bad| (name, bad)));
        let (node, bad) = all.find(|(_, bad)| {
            !bad.reclaimed
                && !bad.external
                && is_current(bad, wanted)
                && wanted.verdict(bad.key.index) == Verdict::Wanted
                && open.iter().any(|row| row.key == bad.key)
        })?;
        if bad.everywhere {
            return Some(format!("index {} cannot start: {}", bad.key.index, bad.reason));
        }
        let fix = self.memory_hint(bad.key).unwrap_or_default();
        Some(format!(
            "index {} failed {} times in a row on {node}: {}{fix}",
            bad.key.index, bad.count, bad.reason
        ))
    }

    /// Suggests a higher limit if the task's last report shows an OOM kill at its memory limit.
    pub(crate) fn more_memory(&self, key: TaskKey) -> Option<Fix> {
        let (node, report) = self.last.get(key, &self.view)?;
        LimitKill::of(report, node, &self.view)?.fix(&self.ledger)
    }

    /// Returns [`Self::more_memory`] as a clause to append to a failure.
    fn memory_hint(&self, key: TaskKey) -> Option<String> {
        let fix = self.more_memory(key)?;
        // The next release would undo a `covey set`.
        let has_files =
            self.ledger.job_by_uid(key.uid).is_some_and(|(_, record)| record.stored().has_stack());
        Some(match has_files && !fix.actions.is_empty() {
            true => "; raise its memory limit in the stack's files".to_owned(),
            false => format!("; {}", fix.sentence()),
        })
    }

    /// Number of unfinished copies of jobs with this name, on nodes that are not gone.
    pub(in crate::place) fn copies_of(&self, wanted: &DesiredJob) -> usize {
        let nodes = self.nodes_of(&wanted.key).into_iter().map(|(_, node)| node);
        let nodes = nodes.filter(|n| n.status != placement::view::NodeStatus::Gone);
        let copies = nodes.flat_map(|n| n.tasks.values()).filter(|t| !is_suspended(wanted, t.key));
        copies.filter(|t| t.job == wanted.key && !t.state.is_final()).count()
    }
}

/// Describes the first task in `open` whose successors keep failing. Without an open update, nothing would
/// roll their version back.
fn failed_successor(wanted: &DesiredJob, job: &Job, open: &[&TaskRow]) -> Option<String> {
    open.iter().find_map(|row| {
        let index = row.key.index;
        let next = row.report.as_ref()?.successor.as_ref()?;
        let is_wanted = next.version == wanted.version(index) && next.restart_at >= wanted.restart_at(index);
        let why = next.reason.as_deref().unwrap_or("it ended");
        (is_wanted && next.failures > job.update.retries)
            .then(|| format!("the successor of index {index} failed {} times in a row: {why}", next.failures))
    })
}

/// Returns whether the task belongs to a system job and is currently left unmanaged.
fn is_suspended(wanted: &DesiredJob, key: TaskKey) -> bool {
    key.uid == wanted.uid() && matches!(wanted.verdict(key.index), Verdict::Unmanaged(_))
}

fn settling(row: &TaskRow) -> Option<String> {
    let ms = row.report.as_ref()?.settling_ms?;
    Some(format!("index {} has not run for {} yet", row.key.index, format_duration(ms)))
}

fn pending_reason(row: &TaskRow) -> Option<String> {
    let waits = matches!(row.state, State::Pending | State::Unknown | State::Lost);
    row.reason.as_ref().filter(|_| waits).map(|reason| format!("index {}: {reason}", row.key.index))
}
