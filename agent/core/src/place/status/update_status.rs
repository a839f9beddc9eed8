//! Describes a job's update for users: its progress, what it is waiting for, and which tasks are down.

use api::documents::job::{JobUpdate, Unavailable};
use ledger::{Update, UpdateState, stacks::dependencies};
use model::{
    ids::JobKey,
    job::{Job, quantity::format_duration, update::Stage},
    obstacle::Infeasible,
    task::{GateVerdict, State},
    util::text::list,
};
use placement::intent::DesiredJob;

use super::rows::TaskRow;
use crate::{
    place::{Active, PlacerCore},
    text::rfc3339,
};

/// The maximum number of unavailable tasks that are listed by name.
const MAX_NAMED: usize = 3;

/// Whether the job's update waits for `covey job promote`.
pub(crate) fn needs_approval(wanted: &DesiredJob) -> bool {
    let (Some(update), Ok(job)) = (&wanted.record.update, &wanted.job) else { return false };
    update.state == UpdateState::Moving
        && job.update.stages.get(update.stage as usize) == Some(&Stage::Approve)
}

impl PlacerCore {
    /// Describes which of a service's `rows` use its disruption budget. Returns `None` if no task is down, or if none is
    /// left for the budget to protect.
    pub fn budget_use(&self, job: &JobKey, rows: &[TaskRow]) -> Option<Unavailable> {
        let wanted = self.active.as_ref()?.intent.jobs.get(job)?;
        let job = wanted.job.as_ref().ok().filter(|job| job.kind.is_service())?;
        let down = unavailable(wanted, job, rows);
        (down.now > 0 && (down.now as usize) < wanted.indexes().count()).then_some(down)
    }

    /// Describes the open or most recent update. Returns `None` if the job was never updated, or if this node
    /// is not the placer.
    pub fn update_status(&self, job: &JobKey) -> Option<JobUpdate> {
        let active = self.active.as_ref()?;
        let wanted = active.intent.jobs.get(job)?;
        active.update_status(wanted, &active.task_rows(Some(job)))
    }
}

impl Active {
    pub(crate) fn update_status(&self, wanted: &DesiredJob, rows: &[TaskRow]) -> Option<JobUpdate> {
        let (Some(update), Ok(job)) = (&wanted.record.update, &wanted.job) else { return None };
        let until_ms = match job.update.stages.get(update.stage as usize) {
            _ if update.state != UpdateState::Moving || self.waits_for_thaw(wanted) => None,
            Some(Stage::Approve) => None,
            Some(Stage::Wait(ms)) => Some(update.progress_ms.saturating_add(*ms)),
            _ => Some(update.progress_ms.saturating_add(job.update.deadline_ms)),
        };
        Some(JobUpdate {
            from: update.from.number,
            to: update.to.number,
            state: update.state.into(),
            text: self.update_text(wanted, job, update, rows),
            why: update.reason_text(),
            failed: update.failed,
            stage: update.stage + 1,
            stages: job.update.stage_names(),
            released: update.released.len() as u32,
            until: until_ms.map(rfc3339),
            unavailable: unavailable(wanted, job, rows),
        })
    }

    pub(crate) fn update_text(
        &self,
        wanted: &DesiredJob,
        job: &Job,
        update: &Update,
        rows: &[TaskRow],
    ) -> String {
        let name = &wanted.key.name;
        let from = update.from.number;
        let to = update.to.number;
        let why = update.reason_text().unwrap_or_else(|| "it failed".into());
        let new = rows.iter().filter(|row| row.state == State::Running && row.version == update.to).count();
        let stage = update.stage as usize;
        let stages = job.update.stages.len();
        let mut progress = format!("{new} of {} tasks have version {to}", job.count);
        if let Some(percent) = wanted.traffic_share().filter(|_| new > 0 && new < job.count as usize) {
            progress += &format!(", which gets {percent}% of the traffic");
        }
        let unmet_gate =
            self.view.proxy_gate(wanted.uid(), update).filter(|gate| gate.verdict != GateVerdict::Within);
        match (update.state, job.update.stages.get(stage)) {
            (UpdateState::Done, _) => format!("all tasks have version {to}"),
            (UpdateState::Back, _) => {
                let after = update.ended_ms.unwrap_or(update.began_ms).saturating_sub(update.began_ms) / 1000;
                let after = (after > 0).then(|| format!(" after {}", format_duration(after * 1000)));
                format!("version {to} was rolled back{}: {why}", after.unwrap_or_default())
            }
            (UpdateState::Queued, _) => {
                let others = Vec::from_iter(dependencies(&wanted.record));
                match others.as_slice() {
                    [one] => format!("waits until {one} is ready and has its new version"),
                    many => format!("waits until {} are ready and have their new versions", list(many)),
                }
            }
            (UpdateState::Paused, _) => {
                format!("paused: {progress}; `covey job resume {name}` resumes the update")
            }
            (UpdateState::Halted, _) => format!(
                "stopped: {why}. `covey job resume {name}` tries again, `covey job abort {name}` rolls back to version {from}"
            ),
            (UpdateState::Moving, _) if wanted.indexes().next().is_none() => {
                self.lacks_nodes(wanted).unwrap_or_else(|| "waits until the job has tasks again".to_string())
            }
            (UpdateState::Moving, _) if self.waits_for_thaw(wanted) => {
                format!(
                    "{progress}; the cell is frozen: `covey cell thaw` or `covey job resume {name}` resumes the update"
                )
            }
            (UpdateState::Moving, Some(Stage::Approve)) => format!(
                "{progress}; stage {} of {stages} waits for `covey job promote {name}`; `covey job abort {name}` rolls back to version {from}",
                stage + 1
            ),
            (UpdateState::Moving, Some(Stage::Wait(ms))) => {
                let left = update.progress_ms.saturating_add(*ms).saturating_sub(self.view.wall_ms) / 1000;
                if let Some(gate) = unmet_gate.filter(|_| left == 0) {
                    return format!("{progress}: {}", gate.text);
                }
                let left = format_duration(left * 1000);
                format!("{progress}; stage {} of {stages} waits for {left}", stage + 1)
            }
            (UpdateState::Moving, _) => {
                let waits = || {
                    failing(wanted, update, rows)
                        .or_else(|| watch_text(wanted, job, update, rows))
                        .or_else(|| gate_text(wanted, update, rows))
                        .or_else(|| unmet_gate.map(|gate| gate.text.clone()))
                };
                match self.held_up(wanted).or_else(waits) {
                    Some(reason) => format!("{progress}: {reason}"),
                    None => progress,
                }
            }
        }
    }

    fn waits_for_thaw(&self, wanted: &DesiredJob) -> bool {
        self.intent.freeze.is_some() && wanted.record.update_waits_for_thaw()
    }

    /// Why the next task is not replaced yet.
    fn held_up(&self, wanted: &DesiredJob) -> Option<String> {
        let update = wanted.record.open_update()?;
        let released = update.released.iter().map(|index| wanted.task(*index));
        let blocked = released.filter_map(|key| self.plan.blocked.get(&key));
        let pending = update.released.iter().filter_map(|index| self.plan.pending.get(&wanted.task(*index)));
        let mut all = blocked.chain(pending.map(|pending| &pending.obstacles)).flat_map(|all| all.iter());
        let of_job = self.plan.blocked.range(wanted.task(0)..=wanted.task(u32::MAX));
        let turn = of_job.flat_map(|(_, all)| all.iter()).find(|obstacle| obstacle.reason.is_turn());
        all.find(|obstacle| !matches!(obstacle.reason, Infeasible::Offered)).or(turn).map(ToString::to_string)
    }
}

/// Why a task of the new version does not become ready.
fn failing(wanted: &DesiredJob, update: &Update, rows: &[TaskRow]) -> Option<String> {
    rows.iter().filter_map(|row| Some((row.key.index, row.report.as_ref()?))).find_map(|(index, report)| {
        let next = report.successor.as_ref().filter(|next| next.version == update.to);
        let (failures, reason) = match next {
            Some(next) if next.failures == 0 => {
                let why = next.reason.as_deref();
                let why = why.map(|why| format!(": {why}")).unwrap_or_default();
                return Some(format!("the new copy of {}/{index} is not ready yet{why}", wanted.key.name));
            }
            Some(next) => (next.failures, next.reason.as_deref()),
            None if report.version == update.to && report.failures > 0 => {
                (report.failures, report.reason.as_deref())
            }
            None => return None,
        };
        let times = if failures == 1 { "once".to_owned() } else { format!("{failures} times") };
        Some(format!("{}/{index} failed {times}: {}", wanted.key.name, reason.unwrap_or("it ended")))
    })
}

/// Describes the first gate of a new task that is holding up the stage.
fn gate_text(wanted: &DesiredJob, update: &Update, rows: &[TaskRow]) -> Option<String> {
    let new = rows.iter().filter(|row| row.version == update.to).filter_map(|row| {
        let report = row.report.as_ref().filter(|report| report.watched)?;
        Some((row.key.index, report.gate.as_ref()?))
    });
    let (index, gate) = new.into_iter().find(|(_, gate)| gate.verdict != GateVerdict::Within)?;
    Some(format!("{}/{index}: {}", wanted.key.name, gate.text))
}

/// Which tasks of the new version are ready, but not for the whole watch yet.
fn watch_text(wanted: &DesiredJob, job: &Job, update: &Update, rows: &[TaskRow]) -> Option<String> {
    let is_new = |row: &&TaskRow| {
        let report = row.report.as_ref().filter(|_| row.state == State::Running && row.version == update.to);
        update.released.contains(&row.key.index) && report.is_some_and(|copy| !copy.watched)
    };
    let mut open = rows.iter().filter(is_new).map(|row| row.key.index);
    let first = format!("{}/{}", wanted.key.name, open.next()?);
    let watch = format_duration(job.update.watch_ms);
    Some(match open.count() {
        0 => format!("{first} must stay ready for {watch}"),
        more => format!("{first} and {more} more must stay ready for {watch}"),
    })
}

fn unavailable(wanted: &DesiredJob, job: &Job, rows: &[TaskRow]) -> Unavailable {
    let is_up = |row: &&TaskRow| {
        let report = row.report.as_ref();
        row.state == State::Running
            && report.is_some_and(|copy| copy.healthy != Some(false) && copy.settling_ms.is_none())
    };
    let should_run = rows.iter().filter(|row| row.is_wanted_by(wanted) && !row.stays_finished(wanted));
    let down: Vec<&TaskRow> = should_run.filter(|row| !is_up(row)).collect();
    let text = |row: &&TaskRow| {
        let why = row.reason.clone().unwrap_or_else(|| "it is starting".to_string());
        format!("{}/{}: {why}", wanted.key.name, row.key.index)
    };
    Unavailable {
        max: job.disruption_limit(),
        now: down.len() as u32,
        by: down.iter().take(MAX_NAMED).map(text).collect(),
    }
}
