//! Chooses the one word that users see for a task.

use api::documents::task::Condition;
use model::{
    job::Kind,
    node::FailureRecord,
    obstacle::{Infeasible, Obstacle},
    task::{Cause, Report, State},
};
use placement::{intent::failed_exit, plan::Pending};

use crate::node::BACKOFF_RESET_MS;

/// A single crash is not a crash loop.
const MIN_FAILURES: u32 = 2;
/// A program that has not become ready after running this long is unhealthy, unless health checks decide that.
const MAX_CLOSED_PORTS_MS: u64 = 30_000;
/// A task has recovered once it has run `RECOVERY_FACTOR` times as long as its last failed run, or for
/// `LONG_RECOVERY_MS` and twice as long as that run.
const RECOVERY_FACTOR: u64 = 12;
const LONG_RECOVERY_MS: u64 = 120_000;
/// A batch task has no settle time that would cover a short run.
const MIN_BATCH_RECOVERY_MS: u64 = 10_000;

/// What is known about the newest copy of a task.
pub(crate) struct CopyFacts<'a> {
    /// The reported state, corrected by what the placer knows about the node.
    pub(crate) state: State,
    pub(crate) report: &'a Report,
    /// The newest record of the task's repeated failures, on any node.
    pub(crate) failure: Option<&'a FailureRecord>,
    /// The task has no health checks, and none of its ports is open.
    pub(crate) awaits_ports: bool,
    pub(crate) wall_ms: u64,
}

impl CopyFacts<'_> {
    pub(crate) fn condition(&self) -> Condition {
        let report = self.report;
        let is_overdue = self.wall_ms.saturating_sub(report.since_ms) >= MAX_CLOSED_PORTS_MS;
        match self.state {
            _ if self.is_failing() => Condition::Failing,
            State::Running | State::Stopping if report.healthy == Some(false) => Condition::Unhealthy,
            State::Running if has_settled(report) => Condition::Running,
            State::Running if self.awaits_ports && is_overdue => Condition::Unhealthy,
            State::Starting | State::Running => Condition::Starting,
            State::Sleeping => Condition::Sleeping,
            State::Stopping => Condition::Stopping,
            State::Pending => Condition::Pending,
            State::Succeeded if has_crashed(report) => Condition::Failed,
            State::Succeeded => Condition::Succeeded,
            State::Failed => Condition::Failed,
            State::Lost => Condition::Lost,
            State::Unknown => Condition::Unknown,
        }
    }

    /// A task is failing in every step of a crash loop: the backoff, the short run, and the stop before a move.
    fn is_failing(&self) -> bool {
        let report = self.report;
        let is_unhealthy = report.healthy == Some(false);
        let has_failed_here = self.failure.is_some_and(|record| record.generation == report.generation);
        let has_failed = self.failure.is_some() || has_failed_repeatedly(report);
        match self.state {
            State::Starting => has_failed,
            State::Running if has_failed && self.may_fail_again() => true,
            State::Running if self.failure.is_some() => !(has_settled(report) && report.watched),
            // The failures may be long ago, so a readiness check that fails now says more.
            State::Running => has_failed && !has_settled(report) && !is_unhealthy,
            State::Stopping => has_failed_here || has_failed && is_unhealthy,
            State::Failed => has_failed_here,
            State::Pending | State::Sleeping | State::Succeeded | State::Lost | State::Unknown => false,
        }
    }

    /// Whether the current run has not clearly outlasted the last failed one. The time is relative, so that a program
    /// that has exited at once until its database was up does not look broken for minutes.
    fn may_fail_again(&self) -> bool {
        let report = self.report;
        let failed_run_ms = report.failed_run_ms.max(self.failure.map_or(0, |record| record.failed_run_ms));
        let scaled_ms = failed_run_ms.saturating_mul(RECOVERY_FACTOR).min(LONG_RECOVERY_MS);
        let recovery_ms = scaled_ms.max(failed_run_ms.saturating_mul(2));
        let ran_ms = self.wall_ms.saturating_sub(report.since_ms);
        match report.kind {
            Kind::Batch => ran_ms < recovery_ms.max(MIN_BATCH_RECOVERY_MS),
            // A crash after a long run is not part of a crash loop.
            _ => failed_run_ms < BACKOFF_RESET_MS && ran_ms < recovery_ms,
        }
    }
}

/// Returns the condition of a task that should run and has no copy.
pub(crate) fn without_copy(pending: Option<&Pending>, failure: Option<&FailureRecord>) -> Condition {
    let passes = |obstacle: &Obstacle| {
        obstacle.reason.is_passing() || matches!(obstacle.reason, Infeasible::Refused(_))
    };
    match pending {
        Some(pending) if pending.unknown => Condition::Unknown,
        // The task is between two attempts.
        Some(pending) if failure.is_some() && pending.obstacles.iter().any(passes) => Condition::Failing,
        _ => Condition::Pending,
    }
}

/// Whether a service's task has ended with an error, and is not restarted. The planner treats it as finished.
pub(crate) fn has_crashed(report: &Report) -> bool {
    report.is_finished_service() && failed_exit(report).is_some()
}

/// Whether the current run is ready, and has lasted for the task's `settle` time.
pub(crate) fn has_settled(report: &Report) -> bool {
    report.ready && report.settling_ms.is_none()
}

/// Whether a task counts towards its job's `ready`.
pub(crate) fn is_ready(condition: Condition, report: &Report) -> bool {
    match condition {
        Condition::Starting | Condition::Running => report.ready && report.sleep.is_none(),
        // The task serves requests while it proves that it has recovered.
        Condition::Failing => has_settled(report) && report.watched,
        _ => false,
    }
}

fn has_failed_repeatedly(report: &Report) -> bool {
    match report.exit.as_ref().map(|exit| exit.cause) {
        // Several checks have failed before this restart.
        Some(Cause::Unhealthy) => report.failures > 0,
        None | Some(Cause::Exited | Cause::OomLimit | Cause::OomHost | Cause::Disk) => {
            report.failures >= MIN_FAILURES
        }
        Some(_) => false,
    }
}
