//! Health checks. After enough failures in a row, the liveness check restarts a run, and the readiness check
//! marks it as not ready.

use model::{
    job::{Check, Probe, quantity::format_duration},
    resources::CPU,
    task::{
        Cause, State,
        symptom::{CheckFailure, Symptom, SymptomKind},
    },
};

use super::{
    NodeCore,
    task::{Goal, Stage, Task},
};
use crate::{
    event::{Action, RunId},
    record::{CheckResults, CopyId},
};

/// Ends the reason of a failed check whose output is private.
pub(crate) const WHY_HAS_OUTPUT: &str = "; `covey why` has the output";
/// The time that a program without health checks has to open its port. A JVM, for example, opens its debug or
/// management port long before its main one.
const IDLE_START_PERIOD_MS: u64 = 60_000;
/// The start period of a program without health checks that is still using the CPU.
const BUSY_START_PERIOD_MS: u64 = 300_000;
const MIN_BUSY_CPU_MILLI: u64 = 50;

/// Whether a program without health checks should have opened its port by now.
fn is_overdue(running_ms: u64, cpu_milli: u64) -> bool {
    let period_ms = if cpu_milli >= MIN_BUSY_CPU_MILLI { BUSY_START_PERIOD_MS } else { IDLE_START_PERIOD_MS };
    running_ms >= period_ms
}

/// How one attempt of a check has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckOutcome {
    Passed,
    Failed,
    /// The command of the check was killed at its timeout.
    TimedOut,
}

/// Health check results of one run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Checks {
    /// The agent is running the checks.
    on: bool,
    live: CheckState,
    ready: CheckState,
}

#[derive(Debug, Clone, Copy, Default)]
struct CheckState {
    /// Whether the check is passing, or `None` if there is no result yet.
    good: Option<bool>,
    /// Failures in a row. Those in the start period do not count.
    failed: u32,
}

impl Checks {
    /// Continues from stored results. The number of failures in a row is not stored: it starts at 0.
    fn resume(checked: CheckResults) -> Checks {
        let with_result = |good| CheckState { good, failed: 0 };
        let CheckResults { health, ready, .. } = checked;
        Checks { on: false, live: with_result(health), ready: with_result(ready) }
    }

    /// The results to store.
    fn checked(&self, run: u32) -> CheckResults {
        CheckResults { run, health: self.live.good, ready: self.ready.good }
    }

    /// Returns whether the liveness check has failed, which requires a restart.
    fn has_failed(&self) -> bool {
        self.live.good == Some(false)
    }

    fn state_mut(&mut self, check: Check) -> &mut CheckState {
        match check {
            Check::Live => &mut self.live,
            Check::Ready => &mut self.ready,
        }
    }
}

impl Task {
    /// Returns the combined result of all checks, or `None` if there are no checks or a result is still
    /// outstanding.
    pub(crate) fn healthy(&self) -> Option<bool> {
        let run = self.run.as_ref().filter(|r| matches!(r.stage, Stage::Running { .. }))?;
        let mut checks = run.checks;
        let spec = &self.record.spec;
        let results: Vec<Option<bool>> = Check::ALL
            .into_iter()
            .filter(|check| spec.check(*check).is_some())
            .map(|check| checks.state_mut(check).good)
            .collect();
        match results.contains(&Some(false)) {
            true => Some(false),
            false => (!results.is_empty() && !results.contains(&None)).then_some(true),
        }
    }

    /// Returns whether the task can serve requests. A stopping task never can. A task without checks is ready
    /// once its ports accept connections.
    pub(crate) fn ready(&self) -> bool {
        if self.state_of_run() != State::Running || self.awaits_hooks() {
            return false;
        }
        match self.record.spec.is_checked() {
            true => self.healthy() == Some(true),
            false => !self.record.awaits_ports() || self.run.as_ref().is_some_and(|run| run.listening),
        }
    }
}

impl NodeCore {
    /// Starts the liveness and readiness checks of a run.
    pub(crate) fn start_probes(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let record = &task.record;
        let Some(run) = task.run.as_mut() else { return };
        for check in Check::ALL {
            let Some(health) = record.spec.check(check).cloned() else { continue };
            let health = task.sleep.pace(health);
            let port = health.port().map(|name| record.port(name));
            // An unknown port. Validation refuses such a job, so this should not happen.
            if port == Some(None) {
                continue;
            }
            run.checks.on = true;
            let known_healthy = run.checks.state_mut(check).good == Some(true);
            let run = copy.run(run.number);
            let port = port.flatten();
            self.out.push(Action::StartProbe { run, check, health, port, known_healthy });
        }
    }

    pub(crate) fn stop_probes(&mut self, run: RunId) {
        if self.run_mut(run.copy()).is_some_and(|run| std::mem::take(&mut run.checks.on)) {
            self.out.push(Action::StopProbes { run });
        }
    }

    /// Continues the health checks of a run that was found running, from the stored results. If they had failed, the run is
    /// restarted.
    pub(crate) fn resume_checks(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let Some(run) = task.run.as_mut() else { return };
        let checked = task.record.check_results.filter(|checked| checked.run == run.number);
        run.checks = checked.map(Checks::resume).unwrap_or_default();
        if run.checks.has_failed() {
            let why = task.record.reason.clone().unwrap_or_default();
            return self.end_and_restart(copy, Cause::Unhealthy, &why);
        }
        if run.checks.ready.good != Some(false) {
            task.record.set_reason(task.record.remark.clone());
        }
        self.start_probes(copy);
    }

    /// Saves the current results in the background.
    fn store_check_results(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let Some(run) = task.run.as_ref() else { return };
        task.record.check_results = Some(run.checks.checked(run.number));
        self.save(copy.key);
    }

    pub(crate) fn on_health(
        &mut self,
        copy: CopyId,
        check: Check,
        outcome: CheckOutcome,
        text: &str,
        kind: Option<SymptomKind>,
    ) {
        let now = self.now.mono_ms;
        let Some(task) = self.tasks.get_mut(&copy).filter(|task| task.goal == Goal::Run) else { return };
        let (Some(health), Some(run)) = (task.record.spec.check(check), task.run.as_mut()) else { return };
        let Stage::Running { since, ran_ms, .. } = run.stage else { return };
        let state = run.checks.state_mut(check);
        if outcome == CheckOutcome::Passed {
            state.failed = 0;
            if state.good.replace(true) != Some(true) {
                self.on_check_passed(copy, check, text);
            }
            return;
        }
        let how = (outcome == CheckOutcome::TimedOut).then_some(CheckFailure::Timeout);
        let kind = kind.unwrap_or(SymptomKind::FailedCheck { check, has_no_path: false, how });
        let timeout = (outcome == CheckOutcome::TimedOut).then(|| {
            format!("the command did not end within {} and was killed", format_duration(health.timeout_ms))
        });
        // Reaching the limit of failures can take minutes, so tell a waiting user about the first timeout.
        if let Some(timeout) = &timeout
            && state.good.is_none()
        {
            let reason = format!("a {check} check failed: {timeout}");
            task.record.symptom = Some(Symptom::new(kind.clone(), &reason));
            task.record.reason = Some(reason);
            self.dirty.insert(copy.key);
        }
        // Before the first success, failures within `start_ms` do not count.
        let runs_for = now.saturating_sub(since).saturating_add(ran_ms);
        if state.good.is_none() && runs_for < health.start_ms {
            return;
        }
        state.failed = state.failed.saturating_add(1);
        if state.failed < health.failures.max(1) || check == Check::Ready && state.good == Some(false) {
            return;
        }
        state.good = Some(false);
        let failed = match state.failed {
            1 => format!("1 {check} check failed"),
            count => format!("{count} {check} checks failed in a row"),
        };
        let of_request = kind.public_http_failure(&health.probe);
        let is_private = matches!(health.probe, Probe::Command { .. }) || of_request.is_some();
        let output = is_private.then_some(text);
        let text = format!("{failed}: {text}");
        // Reasons are visible to all users, so omit the URL, the command and its output, which may contain passwords.
        let cause = match timeout {
            Some(timeout) => format!("{failed}: {timeout}"),
            None if is_private => failed + of_request.unwrap_or_default(),
            None => text.clone(),
        };
        let reason = if is_private { format!("{cause}{WHY_HAS_OUTPUT}") } else { cause.clone() };
        self.dirty.insert(copy.key);
        let mut symptom = Symptom::new(kind, &cause);
        symptom.set_output(output);
        if check == Check::Ready {
            symptom.overdue = true;
            self.set_failure(copy, &reason, Some(symptom));
            self.store_check_results(copy);
            return self.record_event(copy, "not_ready", text);
        }
        self.set_failure(copy, &reason, Some(symptom));
        self.store_check_results(copy);
        self.record_event(copy, "unhealthy", text);
        self.end_and_restart(copy, Cause::Unhealthy, &reason);
    }

    /// Restarts a run whose `post_start` hook has failed. That counts as a failure, like a failed liveness check.
    pub(crate) fn on_hook_failed(&mut self, copy: CopyId, position: usize, code: Option<u8>) {
        let Some(task) = self.tasks.get(&copy).filter(|task| task.goal == Goal::Run) else { return };
        let name = task.hook_names().nth(position).unwrap_or_default();
        let reason = match code {
            Some(code) => format!("its post_start hook {name} exited with code {code}"),
            None => format!("its post_start hook {name} timed out"),
        };
        self.set_failure(copy, &reason, Some(Symptom::new(SymptomKind::Crash, &reason)));
        self.record_event(copy, "unhealthy", reason.clone());
        self.end_and_restart(copy, Cause::Unhealthy, &reason);
    }

    /// Shows why a run is not ready, until its ports are open or its checks have a result.
    pub(crate) fn on_not_ready_yet(&mut self, copy: CopyId, mut symptom: Option<Box<Symptom>>) {
        let Some(task) = self.tasks.get_mut(&copy).filter(|task| task.goal == Goal::Run) else { return };
        if let Some(symptom) = &mut symptom
            && !task.record.spec.is_checked()
            && let Some(Stage::Running { since, ran_ms, .. }) = task.run.as_ref().map(|run| run.stage)
        {
            let running_ms = self.now.mono_ms.saturating_sub(since).saturating_add(ran_ms);
            symptom.overdue = is_overdue(running_ms, task.usage.get(CPU));
        }
        let reason = symptom.as_ref().map(|it| it.cause.clone()).or_else(|| task.record.remark.clone());
        let is_new = task.record.reason != reason || task.record.symptom != symptom;
        if !task.ready() && task.healthy().is_none() && is_new {
            task.record.reason = reason;
            task.record.symptom = symptom;
            self.dirty.insert(copy.key);
        }
    }

    /// Handles the first success of a check, or its recovery after a failure.
    fn on_check_passed(&mut self, copy: CopyId, check: Check, text: &str) {
        let kind = match check {
            Check::Live => "healthy",
            Check::Ready => "ready",
        };
        self.record_event(copy, kind, text.to_string());
        if let Some(task) = self.tasks.get_mut(&copy)
            && task.healthy() == Some(true)
        {
            task.record.set_reason(task.record.remark.clone());
        }
        self.store_check_results(copy);
        self.dirty.insert(copy.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_starter_has_a_minute_to_open_its_port_and_five_while_it_is_busy() {
        assert!(!is_overdue(59_000, 0));
        assert!(is_overdue(60_000, 0));
        assert!(!is_overdue(299_000, 800));
        assert!(is_overdue(300_000, 800));
    }
}
