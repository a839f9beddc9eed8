//! Scale to zero: the last task of an idle service stops, and its next connection starts it again
//! (PROTOCOL sleep-order, local-wake).
//!
//! From the stop until the next run is ready, a trap keeps the SYNs of new clients. The node reports the task as
//! running and ready all the while, so that no route, name or plan has to change.

use std::collections::BTreeMap;

use model::{
    job::{Health, quantity::format_duration},
    resources::{CPU, Resources},
    task::{Cause, Report, Sleep},
};

use super::{
    NodeCore,
    serve::Withdrawal,
    task::{Goal, Stored, Task, Writing},
};
use crate::{
    event::{Action, Fault, Sleeper, SleeperEvent, WaitingClients},
    record::CopyId,
};

/// A task that uses this much CPU is not idle.
const BUSY_CPU_MILLI: u64 = 50;
/// CPU use is averaged over about this many measurements, because the commands of health checks cause short peaks.
const SMOOTHED_MEASUREMENTS: u64 = 4;
/// A task that is not ready after this time counts as starting. Linux clients repeat a SYN for about as long.
const MAX_WAKE_MS: u64 = 120_000;
/// The longest pauses between the checks of a waking task. A command costs much more than a connection.
const WAKING_PORT_INTERVAL_MS: u64 = 15;
const WAKING_COMMAND_INTERVAL_MS: u64 = 100;

/// Where a task is on its way into and out of sleep. Times are monotonic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The task is in use, or is not allowed to sleep.
    Active,
    Idle {
        since_ms: u64,
    },
    /// The agent installs the trap, and then looks for connections once more.
    Trapping,
    /// The run is being stopped, or has ended.
    Asleep,
    /// The next run is wanted, but is not ready yet.
    Waking {
        since_ms: u64,
    },
}

/// What a node remembers in order to let a task sleep.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SleepState {
    step: Step,
    /// The number of the latest trap.
    trap: u64,
    /// The recent CPU use, up to [`BUSY_CPU_MILLI`].
    cpu_milli: u64,
}

impl SleepState {
    pub(crate) fn new(is_asleep: bool) -> SleepState {
        SleepState { step: if is_asleep { Step::Asleep } else { Step::Active }, trap: 0, cpu_milli: 0 }
    }

    /// Adds a measurement. A task whose CPU use is unknown counts as busy.
    pub(crate) fn observe_usage(&mut self, usage: &Resources) {
        let earlier = self.cpu_milli * (SMOOTHED_MEASUREMENTS - 1);
        self.cpu_milli = match usage.0.get(CPU) {
            Some(milli) => (earlier.saturating_add(*milli) / SMOOTHED_MEASUREMENTS).min(BUSY_CPU_MILLI),
            None => BUSY_CPU_MILLI,
        };
        if self.cpu_milli == BUSY_CPU_MILLI {
            self.stay_awake();
        }
    }

    /// Restarts the idle time, unless the stop has already begun.
    fn stay_awake(&mut self) {
        if matches!(self.step, Step::Idle { .. } | Step::Trapping) {
            self.step = Step::Active;
        }
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.step == Step::Asleep
    }

    /// Makes a check frequent until its first success if clients are waiting for it. The additional attempts do
    /// not count as failures.
    pub(crate) fn pace(&self, health: Health) -> Health {
        let Step::Waking { .. } = self.step else { return health };
        let interval_ms =
            if health.port().is_some() { WAKING_PORT_INTERVAL_MS } else { WAKING_COMMAND_INTERVAL_MS };
        Health { start_ms: MAX_WAKE_MS, start_interval_ms: Some(interval_ms), ..health }
    }

    /// Returns the time at which a waking task must be ready.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let Step::Waking { since_ms } = self.step else { return None };
        Some(since_ms + MAX_WAKE_MS)
    }
}

impl Task {
    /// Returns the sleep that the cell sees. There is none while a connection could not start the task.
    pub(crate) fn reported_sleep(&self) -> Option<Sleep> {
        match self.sleep.step {
            _ if self.is_leaving() || self.waits_for.is_some() => None,
            Step::Asleep => Some(Sleep::Asleep),
            Step::Waking { .. } => Some(Sleep::Waking),
            Step::Active | Step::Idle { .. } | Step::Trapping => None,
        }
    }

    /// Whether the task should get connections, because it is ready or because they wait until it is.
    pub(crate) fn takes_connections(&self) -> bool {
        self.ready() || self.reported_sleep().is_some()
    }

    /// Whether the current run is the one that was stopped for being idle.
    pub(crate) fn is_falling_asleep(&self) -> bool {
        self.run.as_ref().is_some_and(|run| self.record.idle_run == Some(run.number))
    }

    /// Whether lower bands may use all of the task's CPU and memory. Only production can take them back.
    pub(crate) fn lends_its_request(&self) -> bool {
        let spec = &self.record.spec;
        self.sleep.is_asleep() && self.run.is_none() && spec.estimate && spec.band.is_prod()
    }

    /// Continues the stop or the start of a run that a new agent has found.
    pub(crate) fn resume_sleep(&mut self, now_ms: u64) {
        if !self.sleep.is_asleep() || self.is_leaving() {
            return;
        }
        if self.is_falling_asleep() {
            self.goal = Goal::Restart(Cause::Stopped);
        } else {
            self.sleep.step = Step::Waking { since_ms: now_ms };
        }
    }

    /// Replaces what a report says about the run that was stopped.
    pub(crate) fn with_sleep(&self, report: Report) -> Report {
        match report.sleep {
            None => report,
            Some(Sleep::Asleep) => {
                let reason = self.write_error.clone().or(Some("the next connection wakes it".to_string()));
                Report { healthy: None, watched: true, reason, symptom: None, ..report }
            }
            Some(Sleep::Waking) => {
                let reason = report.reason.clone().or(Some("waking up".to_string()));
                Report { healthy: None, settling_ms: None, reason, ..report }
            }
        }
    }
}

impl NodeCore {
    /// Decides what happens to the clients that have waited for a copy whose trap is gone.
    pub fn waiting_clients_of(&self, copy: CopyId) -> WaitingClients {
        match self.tasks.get(&copy).filter(|task| !task.is_leaving()) {
            None => WaitingClients::LetRetry,
            Some(task) if task.ready() => WaitingClients::Connect,
            // The program is not to blame, so it will probably start on the next attempt or on another node.
            Some(task) if task.last_fault == Some(Fault::External) => WaitingClients::LetRetry,
            Some(_) => WaitingClients::Refuse,
        }
    }

    pub(crate) fn on_sleeper(&mut self, copy: CopyId, event: SleeperEvent) {
        let now_ms = self.now.mono_ms;
        let idle_ms = self.tasks.get(&copy).and_then(|task| self.required_idle_ms(task));
        let Some(sleep) = self.tasks.get_mut(&copy).map(|task| &mut task.sleep) else { return };
        match (event, sleep.step, idle_ms) {
            (SleeperEvent::Trapped { trap, .. }, _, _) if trap != sleep.trap => {}
            (SleeperEvent::ClientWaiting, Step::Asleep, _) => {
                self.begin_wake(copy, "a client is waiting");
                self.reconcile(copy);
            }
            (SleeperEvent::Observed { is_active: false }, Step::Active, Some(_)) => {
                sleep.step = Step::Idle { since_ms: now_ms };
            }
            (SleeperEvent::Observed { is_active: false }, Step::Idle { since_ms }, Some(idle_ms))
                if now_ms.saturating_sub(since_ms) >= idle_ms =>
            {
                sleep.step = Step::Trapping;
                sleep.trap += 1;
            }
            (SleeperEvent::Observed { is_active: false }, _, _) => {}
            (SleeperEvent::Trapped { is_active: false, .. }, Step::Trapping, Some(idle_ms)) => {
                self.fall_asleep(copy, idle_ms);
            }
            _ => sleep.stay_awake(),
        }
    }

    /// Returns how long the task must be idle, or `None` if it may not fall asleep now.
    fn required_idle_ms(&self, task: &Task) -> Option<u64> {
        let record = &task.record;
        let idle_ms = self.services.get(&record.spec.job)?.idle_ms?;
        let is_proven = task.ready() && task.settles_at().is_none() && !task.is_untried();
        let is_replaced = record.pending_update.is_some() || self.copies(record.key).count() > 1;
        // Each start of a strict singleton needs the placer.
        let starts_alone = record.spec.lease_ms.is_none() && record.spec.container.sidecar_of.is_none();
        let is_last = record.key.index == 0 && task.serves();
        (is_last && is_proven && starts_alone && !is_replaced && !self.has_sidecar(task)).then_some(idle_ms)
    }

    fn has_sidecar(&self, task: &Task) -> bool {
        let mut specs =
            self.tasks.values().filter(|other| !other.is_leaving()).map(|other| &other.record.spec);
        specs.any(|spec| spec.container.main_job(&spec.job).as_ref() == Some(&task.record.spec.job))
    }

    fn fall_asleep(&mut self, copy: CopyId, idle_ms: u64) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let Some(run) = task.run.as_mut() else { return };
        // The trap already keeps new clients away.
        run.withdrawal = Withdrawal::NotNeeded;
        task.record.idle_run = Some(run.number);
        task.record.since_ms = self.now.wall_ms;
        task.sleep.step = Step::Asleep;
        task.goal = Goal::Restart(Cause::Stopped);
        // The runs of a sleeper may all be short, and crashes that are weeks apart are not a crash loop.
        task.failures = 0;
        task.last_fault = None;
        task.reset_failures();
        self.clear_failure(copy.key);
        // Nothing waits for this write. If it is lost, the next agent restarts the task.
        self.save(copy.key);
        self.dirty.insert(copy.key);
        let text = format!("idle for {}: sleeping until the next connection", format_duration(idle_ms));
        self.record_event(copy, "sleeping", text);
        self.reconcile(copy);
    }

    /// Handles the exit of the run that was stopped for being idle. This is neither a failure nor a restart.
    pub(crate) fn after_idle_run(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.goal = Goal::Run;
        task.record.run += 1;
        task.unsaved = true;
    }

    /// Stores the number of a sleeping task's next run, so that its start need not wait for the disk.
    pub(crate) fn prepare_wake(&mut self, copy: CopyId) {
        self.choose_memory_limit(copy);
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.waits_for = None;
        task.record.set_reason(None);
        if task.stored != Stored::NextRun || task.unsaved {
            task.record.run += u32::from(task.stored != Stored::NextRun);
            self.write(copy, Writing::Save);
        }
    }

    /// Lets the next `reconcile` start the task, if it is asleep.
    pub(crate) fn begin_wake(&mut self, copy: CopyId, why: &str) {
        let Some(task) = self.tasks.get_mut(&copy).filter(|task| task.sleep.is_asleep()) else { return };
        task.sleep.step = Step::Waking { since_ms: self.now.mono_ms };
        task.need.list_again();
        self.dirty.insert(copy.key);
        self.record_event(copy, "waking", format!("waking up: {why}"));
    }

    /// Removes the trap of a sleeping or waking task, which then has the state of its run again.
    pub(crate) fn end_sleep(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.record.idle_run.take().is_none() {
            return;
        }
        if task.sleep.is_asleep() {
            task.need.list_again();
        }
        task.sleep.step = Step::Active;
        task.record.since_ms = self.now.wall_ms;
        self.dirty.insert(copy.key);
    }

    /// Advances all sleepers, and tells the agent if their list has changed. Called after every event.
    pub(crate) fn follow_sleepers(&mut self) {
        for copy in self.copies_where(|task| task.sleep.step != Step::Active) {
            self.follow_sleeper(copy);
        }
        let listed = self.tasks.iter().filter_map(|(copy, task)| Some((*copy, self.sleeper(task)?)));
        let sleepers: BTreeMap<CopyId, Sleeper> = listed.collect();
        if sleepers != self.sleepers {
            self.sleepers = sleepers.clone();
            self.out.push(Action::SetSleepers(sleepers));
        }
    }

    fn follow_sleeper(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get(&copy) else { return };
        // A job that is missing from the list is about to be stopped, so it would be woken in vain.
        let must_run = self.services.get(&task.record.spec.job).is_some_and(|it| it.idle_ms.is_none());
        let is_late = task.sleep.deadline().is_some_and(|at_ms| at_ms <= self.now.mono_ms);
        match task.sleep.step {
            Step::Idle { .. } | Step::Trapping if self.required_idle_ms(task).is_none() => {
                self.tasks.entry(copy).and_modify(|task| task.sleep.stay_awake());
            }
            Step::Asleep | Step::Waking { .. } if task.is_leaving() => self.end_sleep(copy),
            Step::Asleep if must_run => self.begin_wake(copy, "its job was scaled or changed"),
            Step::Asleep if self.has_sidecar(task) => self.begin_wake(copy, "it has a sidecar"),
            Step::Waking { since_ms } if task.ready() => self.complete_wake(copy, since_ms),
            Step::Waking { .. } if is_late || task.is_running() && task.healthy() == Some(false) => {
                self.end_sleep(copy);
            }
            _ => return,
        }
        self.reconcile(copy);
    }

    fn complete_wake(&mut self, copy: CopyId, since_ms: u64) {
        if let Some(run) = self.run_mut(copy) {
            // An earlier run of this copy has already lasted for the `settle` time.
            run.settled = true;
        }
        self.end_sleep(copy);
        // Nothing waits for this write. If it is lost, the next agent finds the run.
        self.save(copy.key);
        let took_ms = self.now.mono_ms.saturating_sub(since_ms);
        self.record_event(copy, "woke", format!("ready {took_ms} ms after it was woken"));
    }

    fn sleeper(&self, task: &Task) -> Option<Sleeper> {
        let pid = match task.sleep.step {
            Step::Asleep | Step::Waking { .. } => None,
            Step::Active | Step::Idle { .. } | Step::Trapping => {
                self.required_idle_ms(task)?;
                task.running_container().map(|(_, pid)| pid)
            }
        };
        let has_trap = !matches!(task.sleep.step, Step::Active | Step::Idle { .. });
        Some(Sleeper {
            address: task.record.address.map(|address| address.ip),
            ports: task.record.ports.values().copied().collect(),
            pid,
            trap: has_trap.then_some(task.sleep.trap),
        })
    }
}
