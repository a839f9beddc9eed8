//! The problems of a job's update.

use ledger::UpdateState;
use model::{
    obstacle::Infeasible,
    problem::{
        ProblemKind,
        Severity::{Broken, Waiting},
    },
    task::why_not_ready,
};

use super::{Found, Job, USUAL_START_MS};
use crate::place::{needs_approval, status::census::Counted};

/// How long a rolled-back update is listed as a problem.
const MAX_ROLLED_BACK_AGE_MS: u64 = 3_600_000;

impl Job<'_> {
    /// Tasks that an open update or a rollback cannot replace: their successors fail or wait, or the version has no place.
    pub(super) fn not_replaced(&self) -> Option<Found> {
        let record = &self.census.wanted.record;
        let update = record.update.as_ref().filter(|update| update.state != UpdateState::Done)?;
        let is_open = update.state.is_open();
        let to = if is_open { update.to } else { record.version };
        let why = |task: &Counted<'_>| {
            // A drain has its own problem.
            let copy =
                task.copy.filter(|copy| !copy.node.draining && (is_open || copy.report.version != to))?;
            if let Some(next) = copy.report.successor.as_ref().filter(|next| next.version == to) {
                let reason = next.reason.as_deref();
                if next.failures > 0 {
                    return Some(format!("a successor has failed: {}", reason.unwrap_or("it ended")));
                }
                let is_late = self.now.wall_ms.saturating_sub(next.since_ms) > USUAL_START_MS;
                if let Some(reason) = reason.filter(|_| is_late) {
                    return Some(format!("a successor is not ready: {}", why_not_ready(reason)));
                }
            }
            let lasting = self.census.obstacles_to_replace(task).iter().find(|obstacle| {
                !obstacle.reason.is_passing()
                    && !matches!(obstacle.reason, Infeasible::OtherStage | Infeasible::After { .. })
            });
            lasting.map(ToString::to_string)
        };
        let (mut found, task) =
            self.select(ProblemKind::UpdateWaits, ["waits", "wait"], |task| why(task).is_some())?;
        found.problem.cause += &format!(" for version {}: {}", to.number, why(task)?);
        found.problem.since_ms = Some(record.changed_ms);
        found.fix(format!("covey why {}", self.key), "shows what would help");
        if is_open {
            found.fix(format!("covey job abort {}", self.key), "aborts the update");
        }
        Some(found)
    }

    /// Reports a job that was rolled back to a version that lacks one of its published ports.
    pub(super) fn lacks_published_port(&self) -> Option<Found> {
        let wanted = self.census.wanted;
        let job = wanted.job.as_ref().ok()?;
        let exists = |port| job.has_port(port) || wanted.moved_ports.iter().any(|(new, _)| *new == port);
        let is_lost = |port| !exists(port) && wanted.record.newest_version_has_port(port);
        let port = wanted.record.published(job).into_iter().find(|port| is_lost(port.target))?;
        let cause = format!(
            "the published port {} does not answer: the job was rolled back to version {}, which has no port {}",
            port.port, wanted.record.version.number, port.target
        );
        let mut found = self.problem(ProblemKind::UpdateFailed, cause);
        found.fix(format!("covey job history {}", self.key), "shows why; then run the corrected file");
        Some(found.broken())
    }

    pub(super) fn update(&self) -> Option<Found> {
        let update = self.census.wanted.record.update.as_ref()?;
        let key = self.key;
        let to = update.to.number;
        let since_ms = update.ended_ms.unwrap_or(update.progress_ms);
        let is_recent = self.now.wall_ms.saturating_sub(since_ms) < MAX_ROLLED_BACK_AGE_MS;
        let why = update.reason_text().unwrap_or_else(|| "it failed".into());
        let (state, command, text) = match (update.state, update.failed) {
            (UpdateState::Halted, _) => {
                (format!("is halted: {why}"), format!("job resume {key}"), "tries again")
            }
            (UpdateState::Back, Some(index)) if is_recent => {
                let state = format!(
                    "was rolled back: {why}; the job has version {} again, and this is listed for an hour as a reminder",
                    self.census.wanted.record.version.number
                );
                (state, format!("logs --previous {key}/{index}"), "shows the output of the failed run")
            }
            (UpdateState::Paused, _) => {
                ("is paused".into(), format!("job resume {key}"), "continues the update")
            }
            _ if needs_approval(self.census.wanted) => {
                let all = self.census.wanted.record.last_count();
                let state = format!("waits for approval after {} of {all} tasks", update.released.len());
                (state, format!("job promote {key}"), "begins the next stage")
            }
            _ => return None,
        };
        let has_failed = matches!(update.state, UpdateState::Halted | UpdateState::Back);
        let kind = if has_failed { ProblemKind::UpdateFailed } else { ProblemKind::UpdateWaits };
        let mut found = self.problem(kind, format!("the update to version {to} {state}"));
        found.problem.since_ms = Some(since_ms);
        found.problem.index = update.failed;
        found.problem.tasks = update.released.len() as u32;
        found.problem.severity = if update.state == UpdateState::Halted { Broken } else { Waiting };
        found.fix(format!("covey {command}"), text);
        if update.state.is_open() {
            found.fix(
                format!("covey job abort {key}"),
                format!("rolls back to version {}", update.from.number),
            );
        }
        Some(found)
    }
}
