//! Events of runs: started, failed to start, exited.

use model::{
    job::quantity::format_duration,
    task::{
        Cause, Exit, State,
        symptom::{Symptom, SymptomKind},
    },
    util::text::truncate,
};
use serde_json::json;
use wire::diagnosis::NodeWarning;

use super::{
    NodeCore, gang,
    health::CheckOutcome,
    strict::LEASE_ENDED_REASON,
    task::{Goal, Stage, Task},
};
use crate::{
    event::{ContainerExit, Fault, RunEvent, RunId, of_cell},
    node::resources::history::RunExit,
    record::CopyId,
};

/// The converter of Compose files sets this variable to `no` in a service with `restart: "no"`.
const RESTART_VARIABLE: &str = "COMPOSE_RESTART";
/// The maximum number of jobs for which a node remembers a stop that ended in SIGKILL.
const MAX_KILLED_JOBS: usize = 256;
/// The maximum length of a reason. Errors may quote text from the job, and the reasons of all tasks must fit
/// in one report.
const MAX_REASON_BYTES: usize = 1_000;
/// After this many busy ports in a row, the search continues in another part of the range.
const MAX_ADJACENT_BUSY_PORTS: u32 = 5;
/// After this many busy ports in a row, each further one is a failed start, with a backoff.
const MAX_BUSY_PORTS: u32 = 12;

impl NodeCore {
    pub(crate) fn on_run(&mut self, id: RunId, what: RunEvent) {
        if self.orphans.contains(&id) {
            if what == RunEvent::Removed {
                self.orphans.remove(&id);
                self.reconcile_task(id.key);
            }
            return;
        }
        // Ignore events for runs that are unknown or no longer current.
        let copy = id.copy();
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let Some(run) = task.run.as_mut().filter(|r| r.number == id.run) else { return };
        if matches!(
            what,
            RunEvent::Started { .. } | RunEvent::Initializing { .. } | RunEvent::StartFailed { .. }
        ) {
            task.busy_ports = 0;
        }
        match (what, run.stage) {
            (RunEvent::Phase(text), Stage::Starting | Stage::Running { .. }) if task.goal == Goal::Run => {
                self.set_reason(copy, &text)
            }
            (RunEvent::StartBlocked(symptom), Stage::Starting) if task.goal == Goal::Run => {
                let reason = symptom.cause.clone();
                self.set_failure(copy, &reason, Some(symptom));
            }
            (RunEvent::PhaseDone { kind, text, duration_ms: ms }, Stage::Starting) => {
                self.record(copy, of_cell(kind, text).with_detail(vec![("ms", ms.into())]));
            }
            (RunEvent::Prepared, Stage::Starting) => self.on_prepared(copy),
            (RunEvent::HasImageVolumes, _) => task.has_image_volumes = true,
            (RunEvent::Warning(text), _) => {
                task.record.remark.get_or_insert_with(|| text.clone());
                self.record_event(copy, "warning", text);
            }
            (RunEvent::Initializing { pid }, Stage::Starting) => {
                run.stage = Stage::Running { pid, since: self.now.mono_ms, ran_ms: 0 };
                run.initializing = true;
                self.on_initializing(copy);
            }
            (RunEvent::Started { pid }, Stage::Starting | Stage::Running { .. })
                if run.stage == Stage::Starting || run.initializing =>
            {
                run.stage = Stage::Running { pid, since: self.now.mono_ms, ran_ms: 0 };
                run.initializing = false;
                self.on_started(copy, pid);
            }
            (RunEvent::StartFailed { reason: why, fault, symptom }, Stage::Starting) => {
                self.on_start_failed(copy, truncate(why, MAX_REASON_BYTES), fault, symptom);
            }
            (RunEvent::PortBusy { port }, Stage::Starting) => self.on_port_busy(copy, port),
            (RunEvent::Exited(ended), Stage::Starting | Stage::Running { .. }) => self.on_exited(copy, ended),
            (RunEvent::Updated { version, result }, Stage::Running { .. }) => {
                self.on_updated(copy, version, result);
            }
            (RunEvent::OomKills { count, cause }, Stage::Running { .. }) => {
                self.on_oom_kills(copy, count, cause);
            }
            (RunEvent::Throttled(text), Stage::Running { .. }) => {
                self.set_reason(copy, &text);
                self.record_event(copy, "held", text);
            }
            (RunEvent::SlowedFor(beneficiary), Stage::Running { .. }) => {
                run.slowed_for = beneficiary;
                self.dirty.insert(copy.key);
            }
            (RunEvent::Stalled(why), Stage::Running { .. }) => {
                run.stalled = why;
                self.dirty.insert(copy.key);
            }
            (RunEvent::PostStartSucceeded, Stage::Running { .. }) => {
                run.hooks_succeeded = true;
                self.dirty.insert(copy.key);
            }
            (RunEvent::PostStartFailed { position, code }, Stage::Running { .. }) => {
                self.on_hook_failed(copy, position, code);
            }
            (RunEvent::Removed, Stage::Ended { .. }) => {
                task.run = None;
                if task.record.outcome.is_some() {
                    // Report that the task no longer holds resources.
                    self.dirty.insert(copy.key);
                }
            }
            (RunEvent::Listening, Stage::Running { .. }) => self.on_listening(copy),
            (RunEvent::NotReadyYet(symptom), Stage::Running { .. }) => self.on_not_ready_yet(copy, symptom),
            (RunEvent::Withdrawn, Stage::Running { .. }) => run.withdrawal.on_done(self.now.mono_ms),
            (RunEvent::Health { check, ok, text, symptom }, Stage::Running { .. }) => {
                let outcome = if ok { CheckOutcome::Passed } else { CheckOutcome::Failed };
                self.on_health(copy, check, outcome, &text, symptom)
            }
            (RunEvent::UsesPorts(uses_ports), Stage::Running { .. }) => {
                run.ignores_ports = !uses_ports;
                self.dirty.insert(copy.key);
            }
            (RunEvent::CheckTimedOut { check, text }, Stage::Running { .. }) => {
                self.on_health(copy, check, CheckOutcome::TimedOut, &text, None)
            }
            _ => return,
        }
        self.reconcile(copy);
    }

    fn on_initializing(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get(&copy) else { return };
        let text = task.init_processes();
        if task.goal == Goal::Run {
            self.set_reason(copy, &text);
        }
        self.record_event(copy, "initializing", text);
        self.dirty.insert(copy.key);
    }

    fn on_started(&mut self, copy: CopyId, pid: u32) {
        if let Some(task) = self.tasks.get_mut(&copy)
            && task.goal == Goal::Run
        {
            task.run.iter_mut().for_each(|run| run.gate.from_start = task.record.spec.gate.is_some());
            task.record.set_reason(task.record.remark.clone());
            self.start_probes(copy);
            self.await_ports(copy);
        }
        self.record_event(copy, "started", format!("started with pid {pid}"));
        self.dirty.insert(copy.key);
    }

    fn on_start_failed(&mut self, copy: CopyId, why: String, fault: Fault, kind: Option<SymptomKind>) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.run = None;
        task.has_failed_to_start = true;
        task.record.shutdown_ms = None;
        if fault != Fault::External {
            task.count_failure_with_files();
        }
        if task.record.spec.gang.is_some() {
            // If the node has cancelled the start, the task's reason says why.
            let why = task.record.reason.clone().filter(|_| task.goal != Goal::Run).unwrap_or(why);
            return self.end_member(copy, fault, &why, kind);
        }
        if task.goal == Goal::Restart(Cause::Reclaimed) {
            return self.after_eviction(copy, "its start was cancelled: evicted");
        }
        if task.goal == Goal::Restart(Cause::Shutdown) {
            return self.after_shutdown(copy, "its start was cancelled: the machine is shutting down");
        }
        self.record_event(copy, "start_failed", why.clone());
        self.after_failure(copy, fault, 0, &why, kind);
    }

    fn on_port_busy(&mut self, copy: CopyId, port: u16) {
        let is_fixed =
            |task: &Task| task.record.spec.container.container_ports.values().any(|own| *own == port);
        if self.tasks.get(&copy).is_some_and(is_fixed) {
            let why = format!("port {port} of the node is in use by another process");
            return self.on_start_failed(copy, why, Fault::External, None);
        }
        self.ports.mark_busy(port, self.now.mono_ms);
        let text = format!("port {port} is in use by another process; using another port");
        self.record_event(copy, "port_busy", text);
        let used = self.ports_used(&Default::default());
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.run = None;
        task.has_failed_to_start = true;
        task.busy_ports = task.busy_ports.saturating_add(1);
        if task.busy_ports > MAX_ADJACENT_BUSY_PORTS {
            self.ports.jump();
        }
        let names: Vec<String> =
            task.record.ports.iter().filter(|(_, p)| **p == port).map(|(name, _)| name.clone()).collect();
        let Ok(others) = self.ports.allot(&names, &used, self.now.mono_ms) else {
            let why = format!("port {port} is in use, and no other port is free");
            return self.after_failure(copy, Fault::External, 0, &why, None);
        };
        task.record.ports.extend(others);
        task.record.shutdown_ms = None;
        if task.busy_ports > MAX_BUSY_PORTS {
            let why = format!("port {port} and all ports tried before it are in use by other processes");
            return self.after_failure(copy, Fault::External, 0, &why, None);
        }
        if let Goal::Restart(_) = task.goal {
            task.goal = Goal::Run;
        }
        self.dirty.insert(copy.key);
    }

    /// Returns a warning for `covey cell doctor` while a task finds no free port.
    pub fn busy_ports_warning(&self) -> Option<NodeWarning> {
        let is_stuck = self.tasks.values().any(|task| task.busy_ports > MAX_BUSY_PORTS);
        let text = "cannot start tasks: other processes use the ports that this node allocates";
        is_stuck.then(|| NodeWarning { text: text.into(), at_ms: self.now.wall_ms, stuck: true })
    }

    pub(crate) fn on_exited(&mut self, copy: CopyId, ended: ContainerExit) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let cause = task.cause(&ended);
        let notified = task.notified(&ended, cause);
        let exit = Exit { code: ended.code, signal: ended.signal, cause };
        let Some(run) = task.run.as_mut() else { return };
        let ran_ms = match run.stage {
            Stage::Running { since, ran_ms, .. } => now.mono_ms.saturating_sub(since) + ran_ms,
            _ => 0,
        };
        // The agent records its own kills in `termination`, so any other SIGKILL came from the kernel or
        // another process.
        let unannounced = exit.signal == Some(9) && run.termination.is_none();
        let grace_ms = task.record.spec.grace_ms;
        let number = run.number;
        // A program that has failed its checks may hang, which more time would not change.
        let was_stopped = cause == Cause::Stopped && notified == Some(true) && grace_ms > 0;
        let over = run.limit_exceeded.take();
        let spec = &task.record.spec;
        let band = spec.band;
        let job = spec.job.clone();
        // A kill at an automatic limit says nothing about what the job needs.
        let limit = if spec.sizing.automatic.memory.is_some() { Default::default() } else { spec.limit() };
        run.stage = Stage::Ended { removing: false };
        task.usage = Default::default();
        task.need.ended();
        task.pressure = None;
        task.record.exit = Some(exit.clone());
        task.decide_on_files(&exit, ended.before_boot, ran_ms);
        task.record.shutdown_ms = None;
        let batch = task.is_batch();
        let is_member = task.record.spec.gang.is_some();
        // A new version that only prints its usage must not replace a server that works.
        let must_serve =
            task.is_on_trial() && (!task.record.ports.is_empty() || task.record.spec.is_checked());
        let may_finish =
            task.record.spec.may_finish() && !must_serve && task.record.interrupted_run != Some(number);
        // A new version that fails its trial must not replace the one that works.
        let failure_is_final = task.record.spec.env.get(RESTART_VARIABLE).is_some_and(|value| value == "no")
            && matches!(cause, Cause::Exited | Cause::OomLimit)
            && !task.is_on_trial();
        let has_passed = task
            .record
            .check_results
            .is_some_and(|results| results.run == number && results.ready == Some(true));
        let is_unproven =
            task.record.spec.container.stack.is_some() && task.record.spec.ready.is_some() && !has_passed;
        let goal = task.goal;
        let was_idle = task.is_falling_asleep();
        let run = copy.run(number);
        self.stop_probes(run);
        self.resize_after_exit(copy, cause);
        if was_stopped {
            self.killed.remove(&job.base());
            if exit.signal == Some(9) {
                if self.killed.len() >= MAX_KILLED_JOBS {
                    self.killed.pop_first();
                }
                self.killed.insert(job.base(), grace_ms);
            }
        }
        let how = match (ended.reason, over) {
            (Some(why), _) if matches!(cause, Cause::Exited | Cause::ShimLost) => {
                truncate(why, MAX_REASON_BYTES)
            }
            (_, Some(why)) if matches!(cause, Cause::Disk | Cause::Reclaimed | Cause::OomHost) => {
                format!("{exit}: {why}")
            }
            _ if cause == Cause::Shutdown && ended.before_boot => {
                format!("{exit} before covey saw the exit, so it does not count")
            }
            _ => exit.to_string(),
        };
        self.history.record_exit(run, &job.base(), RunExit { band, cause, notified }, &limit, now.wall_ms);
        let detail =
            vec![("cause", json!(cause)), ("code", json!(exit.code)), ("signal", json!(exit.signal))];
        self.record(copy, of_cell("exited", how.clone()).with_detail(detail));
        if ended.log_bytes_lost > 0 {
            let lost = ended.log_bytes_lost;
            let text = format!(
                "lost {lost} bytes of its log: the disk with the node's data directory was full; free some space there"
            );
            self.record_event(copy, "log_lost", text);
        }
        if unannounced {
            let text = format!("killed without SIGTERM; its grace period is {}", format_duration(grace_ms));
            self.record_event(copy, "no_notice", text);
        }
        self.dirty.insert(copy.key);
        match goal {
            // A stop never cancels a success that happened before the signal (PROTOCOL forget-after-commit).
            _ if batch && exit.success() => self.end_with(copy, State::Succeeded, None),
            Goal::Run if may_finish && exit.success() => {
                self.finish_service(copy, is_unproven.then(|| format!("{how} before its check had passed")))
            }
            Goal::Run if may_finish && failure_is_final => {
                self.finish_service(copy, Some(format!("{how}, and is not restarted")))
            }
            Goal::Remove => {}
            _ if is_member => {
                self.end_member(copy, gang::fault_of(cause, goal), &how, SymptomKind::of_exit(&exit))
            }
            _ if was_idle => self.after_idle_run(copy),
            _ if cause == Cause::NodeLost => self.give_up(copy, LEASE_ENDED_REASON.to_string()),
            _ if cause == Cause::Shutdown => self.after_shutdown(copy, &how),
            Goal::Restart(Cause::Stopped) if cause == Cause::Stopped => {
                self.tasks.entry(copy).and_modify(|task| task.schedule_restart(now.mono_ms));
            }
            Goal::Restart(Cause::Reclaimed) if cause == Cause::Reclaimed => self.after_eviction(copy, &how),
            // The node has killed the task for being above its request.
            Goal::Restart(Cause::OomHost) => self.after_failure(copy, Fault::Task, ran_ms, &how, None),
            // The task is not to blame for a lost shim (usually a power failure) or for the node running out
            // of memory.
            Goal::Run | Goal::Restart(_) => {
                let external = matches!(cause, Cause::ShimLost | Cause::OomHost);
                let fault = if external { Fault::External } else { Fault::Task };
                self.after_failure(copy, fault, ran_ms, &how, SymptomKind::of_exit(&exit))
            }
        }
    }

    /// Restarts the task after a backoff, unless it is a batch task that has used up its retries or can never
    /// start.
    fn after_failure(
        &mut self,
        copy: CopyId,
        fault: Fault,
        ran_ms: u64,
        why: &str,
        kind: Option<SymptomKind>,
    ) {
        let now = self.now;
        // Waiting clients are released, and new ones cannot shorten the backoff.
        self.end_sleep(copy);
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.goal == Goal::Remove {
            return;
        }
        let ran = task.run.is_some();
        let counts = fault != Fault::External;
        // The failed health check is more informative than the exit code.
        let unhealthy = task.record.exit.as_ref().is_some_and(|exit| exit.cause == Cause::Unhealthy);
        let check = task.record.reason.clone().filter(|_| ran && unhealthy);
        let why = check.as_deref().unwrap_or(why);
        let symptom = match check {
            Some(_) => task.record.symptom.clone(),
            None => kind.map(|kind| Symptom::new(kind, why)),
        };
        // A failed trial, a final outcome and a failure record all take the symptom from the task's record.
        task.record.symptom.clone_from(&symptom);
        // An external cause of a failed start may be transient, so a successor retries instead of failing its
        // trial.
        if (ran || counts) && self.fail_trial(copy, counts, why) || self.yield_to_successor(copy, false) {
            return;
        }
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.record.failures = task.record.failures.saturating_add(u32::from(counts));
        self.dirty.insert(copy.key);
        let is_hopeless = fault == Fault::Job || task.record.failures > task.record.spec.retries;
        if counts && task.is_batch() && is_hopeless {
            let times = task.record.failures;
            let reason = match times {
                1 => why.to_string(),
                _ => format!("failed {times} times: {why}"),
            };
            return self.end_with(copy, State::Failed, Some(reason));
        }
        let pause = task.back_off(ran_ms, fault).max(task.disk_pause_ms());
        task.schedule_restart(now.mono_ms + pause);
        let times = task.failures;
        self.remember_failure(copy, fault, why);
        let text = match times {
            0..3 => format!("{why}; restarting in {}", format_duration(pause)),
            _ => format!("failed {times} times in a row: {why}; restarting in {}", format_duration(pause)),
        };
        self.set_failure(copy, &text, symptom);
        self.record_event(copy, "restarting", text);
    }

    /// Ends a service's task whose program has finished. If the task has a successor, that one takes over. It has a
    /// `reason` if it has failed or was never ready, and then does not count as ready for its dependents.
    fn finish_service(&mut self, copy: CopyId, reason: Option<String>) {
        if self.yield_to_successor(copy, true) {
            return;
        }
        self.clear_failure(copy.key);
        self.end_with(copy, State::Succeeded, reason);
    }

    /// Records the final outcome of a task.
    pub(super) fn end_with(&mut self, copy: CopyId, outcome: State, reason: Option<String>) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.goal = Goal::Run;
        task.record.stopping = None;
        task.record.outcome = Some(outcome);
        task.record.reason = reason.clone();
        if outcome == State::Succeeded {
            task.record.symptom = None;
        }
        task.unsaved = true;
        let has_crashed = reason.is_some() && task.record.exit.as_ref().is_some_and(|exit| !exit.success());
        self.dirty.insert(copy.key);
        match outcome {
            State::Succeeded if !has_crashed => {
                self.record_event(copy, "succeeded", reason.unwrap_or_else(|| "succeeded".into()))
            }
            _ => self.record_event(copy, "failed", reason.unwrap_or_default()),
        }
    }
}
