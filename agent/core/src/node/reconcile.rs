//! Compares a task's run with its goal and takes at most one step. The result comes as an event, after which this runs again.

use model::{
    ids::TaskKey,
    job::{Kind, quantity::format_duration},
    task::Cause,
};

use super::{
    NodeCore,
    failed_disk::DISK_FAILED_REASON,
    serve::Withdrawal,
    task::{Goal, Notice, Run, Stage, Stored, Task, Termination, WaitsFor, Writing},
};
use crate::{
    event::{Action, Signal},
    record::{CopyId, Stopping},
};

/// A SIGTERM that was requested this long ago is assumed to have been delivered. The runner delays it by at
/// most a second, until the program can handle signals.
const SIGTERM_SENT_AFTER_MS: u64 = 2_000;

impl NodeCore {
    pub(crate) fn reconcile_all(&mut self) {
        for copy in self.tasks.keys().copied().collect::<Vec<_>>() {
            self.reconcile(copy);
        }
    }

    pub(crate) fn reconcile_task(&mut self, key: TaskKey) {
        for copy in self.copies(key).map(|task| task.record.copy_id()).collect::<Vec<_>>() {
            self.reconcile(copy);
        }
    }

    pub(crate) fn reconcile(&mut self, copy: CopyId) {
        self.apply_next_update(copy);
        self.step(copy);
        self.update_phase(copy);
        self.check_trial(copy);
    }

    fn step(&mut self, copy: CopyId) {
        let now = self.now;
        let has_tasks = self.tasks.get(&copy).is_some_and(|task| self.has_tasks(task));
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let stage = task.run.as_ref().map(|r| r.stage);
        if matches!(stage, Some(Stage::Running { .. })) {
            // Signals do not wait for writes.
            return if task.goal != Goal::Run {
                self.end_run(copy)
            };
        }
        if task.writing.is_some() || task.retry_at.is_some_and(|at| now.mono_ms < at) {
            return;
        }
        task.retry_at = None;
        match (stage, task.goal) {
            (Some(Stage::Starting), goal) if goal != Goal::Run => self.abandon_start(copy),
            (Some(Stage::Starting | Stage::Running { .. } | Stage::Ended { removing: true }), _) => {}
            // The outcome is written before the bundle that proves it is removed (PROTOCOL record-first,
            // final-success), even if the record is to be deleted too: the agent may die in between. The end
            // of a stopped run need not be written.
            (Some(Stage::Ended { .. }), goal)
                if task.unsaved && (goal != Goal::Remove || task.record.outcome.is_some()) =>
            {
                self.write(copy, Writing::Save)
            }
            (Some(Stage::Ended { .. }), _) => self.remove_run(copy),
            // An earlier run of the task is still being removed.
            (None, _) if self.orphans.iter().any(|stray| stray.key == copy.key) => {}
            (None, Goal::Remove) if has_tasks => {}
            (None, Goal::Remove) if task.is_given_up() => self.keep_for_placer(copy),
            (None, Goal::Remove) => self.write(copy, Writing::Drop),
            (None, _) if task.record.outcome.is_some() || task.is_alloc() => {
                if task.unsaved {
                    self.write(copy, Writing::Save);
                }
            }
            (None, _) if !task.victims().is_empty() => {}
            (None, _) => self.start_when_due(copy),
        }
    }

    /// Stops a run: SIGTERM, and SIGKILL after the grace period.
    fn end_run(&mut self, copy: CopyId) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        debug_assert!(task.goal != Goal::Run, "a run is signalled only if its task must stop or restart");
        let grace_ms = task.grace_ms();
        let Some(run) = task.run.as_mut() else { return };
        let number = run.number;
        // A task above its disk limit gets no grace period, because it would keep writing.
        let hurry = run.kill_now;
        let at_once = task.goal == Goal::Restart(Cause::Disk) || hurry;
        // An unhealthy task has already stopped receiving connections.
        let serves = task.goal != Goal::Restart(Cause::Unhealthy);
        if run.termination.is_none() && !at_once && serves {
            match run.withdrawal {
                Withdrawal::Needed => return self.withdraw(copy),
                Withdrawal::Until(at) if now.mono_ms < at => return,
                Withdrawal::NotNeeded | Withdrawal::Until(_) => {}
            }
        }
        let signal = match &mut run.termination {
            None if at_once => {
                run.termination =
                    Some(Termination { wall_ms: now.wall_ms, kill_at: None, notice: Notice::None });
                Some(Signal::Kill)
            }
            None => {
                // If an earlier agent sent SIGTERM, do not repeat it: many programs quit immediately on the second one.
                let told_ms = task.record.stopping.as_ref().and_then(|stopping| stopping.sigterm_ms);
                let ago = told_ms
                    .and_then(|at| now.wall_ms.checked_sub(at))
                    .filter(|ago| *ago > SIGTERM_SENT_AFTER_MS);
                let kill_at = Some(now.mono_ms.saturating_add(grace_ms.saturating_sub(ago.unwrap_or(0))));
                let notice = if grace_ms < task.record.spec.grace_ms { Notice::Short } else { Notice::Whole };
                let wall_ms = now.wall_ms - ago.unwrap_or(0);
                run.termination = Some(Termination { wall_ms, kill_at, notice });
                ago.is_none().then_some(Signal::Term)
            }
            Some(Termination { kill_at, notice, .. })
                if kill_at.is_some_and(|at| hurry || at <= now.mono_ms) =>
            {
                if kill_at.take().is_some_and(|at| at > now.mono_ms) {
                    *notice = Notice::Short;
                }
                Some(Signal::Kill)
            }
            Some(_) => None,
        };
        let mark = match &mut task.record.stopping {
            Some(Stopping { sigterm_ms: told_ms @ None, .. }) => {
                *told_ms = Some(now.wall_ms);
                true
            }
            None if task.record.spec.may_finish() => {
                task.record.interrupted_run.replace(number) != Some(number)
            }
            _ => false,
        };
        let run = copy.run(number);
        self.stop_probes(run);
        self.out.extend(signal.map(|signal| Action::Signal { run, signal }));
        if signal == Some(Signal::Kill) && !at_once {
            let text = format!("did not end within its grace period of {}", format_duration(grace_ms));
            self.record_event(copy, "killed", text);
        }
        // Nothing waits for this write.
        if mark {
            self.save(copy.key);
        }
    }

    /// Cancels a start, which may take long while the image is fetched. Sends the action once.
    fn abandon_start(&mut self, copy: CopyId) {
        let Some(run) = self.run_mut(copy).filter(|run| !run.abandoned) else { return };
        run.abandoned = true;
        let run = copy.run(run.number);
        self.out.push(Action::CancelStart { run });
    }

    fn remove_run(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let outcome = task.last_outcome();
        let keeps_files = task.keeps_files();
        let Some(run) = task.run.as_mut() else { return };
        debug_assert_eq!(run.stage, Stage::Ended { removing: false }, "a run is removed once, after its end");
        run.stage = Stage::Ended { removing: true };
        self.out.push(Action::Remove { run: copy.run(run.number), outcome, keeps_files });
    }

    /// Starts a run if nothing prevents it. The run's number is written first.
    fn start_when_due(&mut self, copy: CopyId) {
        if self.is_shutting_down() {
            return self.wait_for(copy, WaitsFor::Boot);
        }
        if self.has_failed_disk() {
            return self.give_up(copy, DISK_FAILED_REASON.to_owned());
        }
        let Some(task) = self.tasks.get(&copy) else { return };
        debug_assert!(task.run.is_none(), "a task has at most one run");
        debug_assert!(task.record.outcome.is_none(), "a task that has ended never starts again");
        debug_assert!(task.writing.is_none(), "no run starts while the task's record is being written");
        if self.now.mono_ms < task.not_before
            || self.waits_for_disk_room(copy)
            || self.waits_for_capacity(copy)
        {
            return;
        }
        let Some(task) = self.tasks.get(&copy) else { return };
        if !self.may_start(task) {
            let what = if task.record.machine_lost { WaitsFor::Verdict } else { WaitsFor::Keep };
            return self.wait_for(copy, what);
        }
        if task.sleep.is_asleep() {
            return self.prepare_wake(copy);
        }
        if task.has_used_its_start() {
            return self.leave_for_new_copy(copy);
        }
        if !self.allocate_address(copy) {
            return self.wait_for_address(copy);
        }
        if self.waits_for_shell(copy) || self.waits_for_main_task(copy) || self.waits_for_dependency(copy) {
            return;
        }
        if let Err(reason) = self.allocate_devices(copy) {
            // An alloc that lacks a device is placed again as a whole.
            let alloc = self.tasks.get(&copy).and_then(Task::alloc);
            return self.end_for_good(alloc.unwrap_or(copy), reason.message);
        }
        self.choose_memory_limit(copy);
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.stored != Stored::NextRun || task.unsaved {
            task.record.run += u32::from(task.stored != Stored::NextRun);
            task.record.machine_lost = false;
            return self.write(copy, Writing::Save);
        }
        if task.lacks_lease(self.now.mono_ms) {
            return self.wait_for(copy, WaitsFor::Lease);
        }
        task.stored = Stored::UsedRun;
        task.has_failed_to_start = false;
        task.goal = Goal::Run;
        task.record.shutdown_ms = None;
        if task.waits_for.take().is_some() | task.depends_since.take().is_some() {
            task.record.set_reason(None);
            self.dirty.insert(copy.key);
        }
        task.run = Some(Run::new(task.record.run, Stage::Starting));
        self.out.extend(self.start_run(copy));
    }

    /// Returns whether the task is allowed to start. A service normally is. An accepted offer or a `Keep` in
    /// the current session is required after a restore from a backup, for a batch task, and for a version
    /// that may have crashed the machine (PROTOCOL restored-directory, keep-before-start, crashed-machines).
    fn may_start(&self, task: &Task) -> bool {
        if task.record.spec.gang.is_some() {
            // The start only gets as far as the barrier, and a release includes a `Keep`.
            return true;
        }
        let alone = task.record.spec.kind == Kind::Service && !self.config.restored_from_backup;
        alone && !task.record.machine_lost
            || self.session.as_ref().is_some_and(|s| s.kept.contains(&task.record.copy_id()))
    }

    /// Monotonic time at which the next step of a task is due without an event.
    pub(crate) fn deadline(&self, task: &Task) -> Option<u64> {
        if let Some(run) = &task.run
            && let Stage::Running { .. } = run.stage
        {
            return match run.termination {
                Some(told) => told.kill_at,
                None => run.withdrawal.ends_at().or_else(|| {
                    let watched = task.watched_at().filter(|_| !run.watched);
                    task.settles_at().into_iter().chain(watched).min()
                }),
            };
        }
        if task.writing.is_some() {
            return None;
        }
        let waits = task.run.is_none() && task.goal == Goal::Run && task.record.outcome.is_none();
        let start = (waits && self.now.mono_ms < task.not_before).then_some(task.not_before);
        task.retry_at.or(start)
    }

    /// Updates the state that users see.
    pub(crate) fn update_phase(&mut self, copy: CopyId) {
        let now = self.now.mono_ms;
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.settles_at().is_some_and(|at| at <= now)
            && let Some(run) = task.run.as_mut()
        {
            run.settled = true;
            self.dirty.insert(copy.key);
        }
        let ready = task.ready();
        let serves = task.serves();
        if let Some(run) = task.run.as_mut() {
            run.ready_since = run.ready_since.or(Some(now)).filter(|_| ready);
            if ready && serves && run.withdrawal == Withdrawal::NotNeeded {
                run.withdrawal = Withdrawal::Needed;
            }
        }
        let watched = task.watched_at().is_some_and(|at| at <= now);
        if let Some(run) = task.run.as_mut().filter(|run| run.watched != watched) {
            run.watched = watched;
            self.dirty.insert(copy.key);
        }
        if watched && task.is_untried() {
            task.record.watched = true;
            // Nothing waits for this write.
            self.save(copy.key);
        }
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let next = task.state_now();
        if next == task.state {
            return;
        }
        debug_assert!(task.state.may_become(next), "{copy:?}: {:?} may not become {next:?}", task.state);
        task.state = next;
        task.record.since_ms = self.now.wall_ms;
        self.dirty.insert(copy.key);
    }

    /// Stops a task for good. This cannot be undone (PROTOCOL final-stop).
    pub(crate) fn end_for_good(&mut self, copy: CopyId, reason: String) {
        self.begin_removal(copy, Stopping { reason, ..Stopping::default() });
    }

    pub(crate) fn begin_removal(&mut self, copy: CopyId, stopping: Stopping) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.goal == Goal::Remove {
            return;
        }
        task.goal = Goal::Remove;
        let told_ms = task.run.as_ref().and_then(|r| r.termination).map(|t| t.wall_ms);
        let is_preempted = stopping.preempted_by.is_some();
        let reason = stopping.reason.clone();
        task.record.stopping = Some(Stopping { sigterm_ms: told_ms, ..stopping });
        if task.record.outcome.is_none() {
            task.record.reason = Some(reason.clone());
        }
        // Store the stop, so that it survives a restart of the agent. `end_run` does that for a running container.
        let mark = matches!(&task.run, Some(r) if r.stage == Stage::Starting || told_ms.is_some());
        if mark || task.is_alloc() {
            self.save(copy.key);
        }
        self.dirty.insert(copy.key);
        if !is_preempted {
            self.record_event(copy, "stopping", reason);
        }
        self.reconcile(copy);
    }

    /// Stops the current run and starts another.
    pub(crate) fn end_and_restart(&mut self, copy: CopyId, cause: Cause, why: &str) {
        let was_falling_asleep = self.tasks.get(&copy).is_some_and(Task::is_falling_asleep);
        self.end_sleep(copy);
        if was_falling_asleep {
            self.update_phase(copy);
        }
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.goal != Goal::Run {
            return;
        }
        if task.is_alloc() {
            // An alloc has no process to restart, and its tasks are restarted individually.
            return self.reconcile(copy);
        }
        match task.run.as_ref().map(|r| r.stage) {
            Some(Stage::Starting | Stage::Running { .. }) => task.goal = Goal::Restart(cause),
            // The task is about to restart anyway, so just skip the rest of the backoff.
            Some(Stage::Ended { .. }) | None => task.not_before = self.now.mono_ms,
        }
        self.set_reason(copy, why);
        self.reconcile(copy);
    }
}
