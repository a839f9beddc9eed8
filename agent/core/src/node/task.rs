//! A task on this node: its record, its goal and its run, and the state that is derived from them.

use std::sync::Arc;

use ledger::ROOT;
use model::{
    change::growth,
    ids::Version,
    job::{Kind, container::ProcessKind, eligibility::PROXY_JOB, network::Group},
    resources::Resources,
    task::{Cause, ResourcePressure, State, gang::GangPhase},
};
use wire::SessionId;

use super::{
    health::Checks,
    resources::{
        oom::Killed,
        {estimate::TaskNeed, sizing::SizingTimers},
    },
    serve::Withdrawal,
    sleep::SleepState,
    strict::LeaseState,
    updates::gate::GateState,
};
use crate::{
    event::{ContainerExit, Fault, RunId, RunOutcome, Ticket},
    record::TaskRecord,
};

/// The backoff before a restart in place. It doubles from the minimum to the maximum.
const MIN_BACKOFF_MS: u64 = 500;
const MAX_BACKOFF_MS: u64 = 60_000;
/// A shorter run of the proxy has failed to start. This is also the pause after such a run.
const PROXY_START_MS: u64 = 2_000;
/// A run that lasts this long resets the backoff to the minimum.
pub(crate) const BACKOFF_RESET_MS: u64 = 300_000;

/// An exit reaches the core within this time, unless the agent was not running.
const MAX_EXIT_DELAY_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Run, until it ends by itself.
    Run,
    /// Stop, for this cause, and start again.
    Restart(Cause),
    /// Stop, and delete the record.
    Remove,
}

/// Returns whether an exit preceded the signal, by the wall clock. Exits are reported within a minute, so a
/// larger gap means that the clock was set back.
fn is_before(exit_ms: u64, signal_ms: u64) -> bool {
    exit_ms < signal_ms && signal_ms - exit_ms < MAX_EXIT_DELAY_MS
}

/// What the start of a task waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub(crate) enum WaitsFor {
    /// The placer's `Keep`: it confirms that there is no other copy.
    #[display("waits until the placer confirms that this is the only copy")]
    Keep,
    /// The placer's `Keep` after the machine went down, which the task's version may have caused.
    #[display(
        "the machine went down soon after this version had started here; waits for the placer's decision"
    )]
    Verdict,
    /// As much free memory as the task was using when it was evicted.
    #[display("evicted for memory; no other node has capacity for it yet")]
    Memory,
    /// The end of the node's disk pressure.
    #[display("evicted for disk space; no other node has capacity for it yet")]
    Disk,
    /// The lease of a strict singleton.
    #[display("waits for its lease, which it gets when every earlier copy has certainly ended")]
    Lease,
    /// The next start of the agent, after a shutdown.
    #[display("its machine is shutting down; it starts again after the boot")]
    Boot,
    /// A free address in one of the node's blocks.
    #[display("waits for a free address; its node has asked the placer for more")]
    Address,
}

/// The purpose of a write. It decides what follows once the record is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writing {
    /// Saves a new task, after which the node accepts the offer.
    Accept,
    /// Saves the outcome, or the number of the next run.
    Save,
    /// Deletes the record.
    Drop,
}

#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) record: TaskRecord,
    /// The task's policy group, derived from its specification.
    pub(crate) group: Arc<Group>,
    /// The state that was last reported. Derived from the rest by `state_now`.
    pub(crate) state: State,
    pub(crate) goal: Goal,
    pub(crate) run: Option<Run>,
    /// The session whose offer is not answered yet.
    pub(crate) accepting: Option<SessionId>,
    pub(crate) writing: Option<(Ticket, Writing)>,
    /// The record has changes that must be on disk before the next step.
    pub(crate) unsaved: bool,
    pub(crate) stored: Stored,
    /// A user-facing explanation of why the record cannot be written.
    pub(crate) write_error: Option<String>,
    /// Monotonic time of the next write after a failed one.
    pub(crate) retry_at: Option<u64>,
    /// Monotonic time of the end of the back-off.
    pub(crate) not_before: u64,
    /// What still blocks the start after the backoff has expired.
    pub(crate) waits_for: Option<WaitsFor>,
    /// Monotonic time since which its start has waited for other jobs, or because of a volume shell.
    pub(crate) depends_since: Option<u64>,
    /// Matters only for a member of a gang.
    pub(crate) gang_phase: GangPhase,
    /// Failures in a row, for the back-off.
    pub(crate) failures: u32,
    /// How long the last failed run had lasted.
    pub(crate) failed_run_ms: u64,
    /// What caused the last failure.
    pub(crate) last_fault: Option<Fault>,
    /// Starts in a row that found an allocated port in use.
    pub(crate) busy_ports: u32,
    /// Whether the last start has failed before the program ran.
    pub(crate) has_failed_to_start: bool,
    /// The number of evictions, which determines the next backoff.
    pub(crate) evictions: u32,
    pub(crate) evicted_for: Option<EvictedFor>,
    /// When the task was last evicted, in monotonic time.
    pub(crate) evicted_ms: u64,
    pub(crate) memory_claim: Option<MemoryClaim>,
    /// The task has volumes that only its image declares. Moving it to another node would delete them.
    pub(crate) has_image_volumes: bool,
    /// The task is stopping, and a higher-priority task is waiting for its resources.
    pub(crate) awaited: bool,
    /// The ticket of the write in progress for `record.pending_update`.
    pub(crate) update_write: Option<Ticket>,
    pub(crate) usage: Resources,
    /// Usage as last reported.
    pub(crate) reported_usage: Resources,
    /// The estimator's name for the copy: OWNER/NAME and the index; if it was started beside another copy, also the generation.
    pub(crate) id: Arc<str>,
    pub(crate) need: TaskNeed,
    pub(crate) sizing_timers: SizingTimers,
    /// Resource pressure of the current run, as last measured.
    pub(crate) pressure: Option<ResourcePressure>,
    pub(crate) lease: LeaseState,
    pub(crate) sleep: SleepState,
}

/// What the record on disk allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stored {
    /// No run may start: the record is not written yet, or its latest run has already been started.
    UsedRun,
    /// A run may start: the record has an unused run number.
    NextRun,
    /// The final outcome is on disk, so the task never runs again.
    Outcome,
}

/// The memory that a task is expected to use again after an eviction. Other evicted tasks cannot count on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryClaim {
    pub(crate) bytes: u64,
    pub(crate) until_ms: u64,
}

/// Why a task was evicted, and so what it needs before it restarts on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EvictedFor {
    /// The task used this many bytes, and needs more than that to be available.
    Memory(u64),
    /// The task must wait for the disk pressure to end.
    Disk,
}

/// A container, from its start until its bundle is removed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Run {
    pub(crate) number: u32,
    pub(crate) stage: Stage,
    /// Set once the run has been signalled to stop.
    pub(crate) termination: Option<Termination>,
    /// The version of `record.pending_update`, while it is being applied to the container.
    pub(crate) updating_to: Option<Version>,
    /// Tells users which limit the run exceeded, or why it is being evicted.
    pub(crate) limit_exceeded: Option<String>,
    /// The run must be killed without a grace period.
    pub(crate) kill_now: bool,
    /// The start of the run was cancelled.
    pub(crate) abandoned: bool,
    /// The container runs its init processes; the main process has not started.
    pub(crate) initializing: bool,
    /// Tells users which storage of the run does not respond.
    pub(crate) stalled: Option<String>,
    /// The production task for which the run's disk I/O is slowed.
    pub(crate) slowed_for: Option<String>,
    /// Matters only if the task has `post_start` hooks.
    pub(crate) hooks_succeeded: bool,
    /// The run has lasted for the task's `settle` time. Used only for tasks without health checks.
    pub(crate) settled: bool,
    /// The monotonic time since which the run has been continuously ready.
    pub(crate) ready_since: Option<u64>,
    /// The run has been continuously ready for the task's `watch` time.
    pub(crate) watched: bool,
    pub(crate) gate: GateState,
    /// The container's ports accept connections.
    pub(crate) listening: bool,
    /// The run counts as ready although none of its ports is open.
    pub(crate) ignores_ports: bool,
    pub(crate) withdrawal: Withdrawal,
    pub(crate) checks: Checks,
    /// Processes that the OOM killer killed while the run continued.
    pub(crate) oom_kills: Option<Killed>,
    /// The memory limit before it was raised in place, and the time until which OOM kills are still
    /// attributed to that limit.
    pub(crate) raised_from: Option<(u64, u64)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Stage {
    #[default]
    Starting,
    /// The container is running. `since` is the monotonic time at which this agent first saw it, and `ran_ms`
    /// is how long it had run before that.
    Running {
        pid: u32,
        since: u64,
        ran_ms: u64,
    },
    Ended {
        removing: bool,
    },
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Termination {
    pub(crate) wall_ms: u64,
    /// The monotonic time at which to send SIGKILL, or `None` if it has been sent.
    pub(crate) kill_at: Option<u64>,
    pub(crate) notice: Notice,
}

/// How much of its grace period a run gets when it is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notice {
    /// An immediate SIGKILL.
    None,
    /// SIGTERM, and SIGKILL before the end of the grace period.
    Short,
    /// SIGTERM, and the whole grace period.
    Whole,
}

impl Run {
    pub(crate) fn new(number: u32, stage: Stage) -> Run {
        Run { number, stage, ..Run::default() }
    }
}

impl Task {
    pub(crate) fn new(record: TaskRecord) -> Task {
        Task {
            state: record.outcome.unwrap_or(State::Starting),
            stored: if record.outcome.is_some() { Stored::Outcome } else { Stored::UsedRun },
            write_error: None,
            group: Arc::new(Group::of(&record.spec.job.owner, &record.spec.container)),
            id: match record.trial {
                None => format!("{}/{}", record.spec.job, record.key.index).into(),
                Some(_) => format!("{}/{}/{}", record.spec.job, record.key.index, record.generation).into(),
            },
            need: TaskNeed::default(),
            sizing_timers: SizingTimers::default(),
            pressure: None,
            lease: LeaseState::default(),
            sleep: SleepState::new(record.idle_run.is_some()),
            goal: match record.outcome.is_none() && record.stopping.is_some() {
                true => Goal::Remove,
                false => Goal::Run,
            },
            record,
            run: None,
            accepting: None,
            writing: None,
            unsaved: false,
            retry_at: None,
            not_before: 0,
            waits_for: None,
            depends_since: None,
            gang_phase: GangPhase::Preparing,
            failures: 0,
            failed_run_ms: 0,
            last_fault: None,
            busy_ports: 0,
            has_failed_to_start: false,
            evictions: 0,
            evicted_for: None,
            evicted_ms: 0,
            memory_claim: None,
            has_image_volumes: false,
            awaited: false,
            update_write: None,
            usage: Resources::default(),
            reported_usage: Resources::default(),
        }
    }

    pub(crate) fn run_id(&self) -> Option<RunId> {
        Some(self.record.copy_id().run(self.run.as_ref()?.number))
    }

    pub(crate) fn is_batch(&self) -> bool {
        self.record.spec.kind == Kind::Batch
    }

    /// The run whose container exists now, and the pid of its init.
    pub(crate) fn running_container(&self) -> Option<(RunId, u32)> {
        let Stage::Running { pid, .. } = self.run.as_ref()?.stage else { return None };
        Some((self.run_id()?, pid))
    }

    /// The state that the node reports, in which a sleeping task counts as running.
    pub(crate) fn state_now(&self) -> State {
        if self.reported_sleep().is_some() { State::Running } else { self.state_of_run() }
    }

    /// The state, derived from record, goal and run.
    pub(crate) fn state_of_run(&self) -> State {
        if let Some(outcome) = self.record.outcome {
            return outcome;
        }
        let begun =
            self.run.as_ref().is_some_and(|r| matches!(r.stage, Stage::Running { .. }) && !r.initializing);
        let holds = self.is_alloc()
            && self.record.preemption.is_none()
            && !matches!(self.writing, Some((_, Writing::Accept)));
        match self.goal {
            Goal::Remove | Goal::Restart(_) => State::Stopping,
            Goal::Run if begun || holds => State::Running,
            Goal::Run => State::Starting,
        }
    }

    /// Returns the monotonic time at which the current run completes the task's `settle` time, or `None` if
    /// it already has or does not need to.
    pub(crate) fn settles_at(&self) -> Option<u64> {
        let run = self.run.as_ref().filter(|run| !run.initializing && !run.settled)?;
        let spec = &self.record.spec;
        match run.stage {
            Stage::Running { since, ran_ms, .. } if !self.is_batch() && !spec.is_checked() => {
                Some(since.saturating_add(spec.settle_ms.saturating_sub(ran_ms)))
            }
            _ => None,
        }
    }

    /// Returns the monotonic time at which the current run will have been ready for the task's `watch` time,
    /// or `None` if it is not ready or needs no watch.
    pub(crate) fn watched_at(&self) -> Option<u64> {
        let since = self.run.as_ref()?.ready_since.filter(|_| !self.is_batch())?;
        Some(since.saturating_add(self.record.spec.watch_ms))
    }

    /// Whether it is a service that should run and has not passed its watch here yet.
    pub(crate) fn is_untried(&self) -> bool {
        let runs = self.goal == Goal::Run && self.record.outcome.is_none();
        runs && self.record.spec.watch_ms > 0
            && !self.is_batch()
            && !self.record.watched
            && !self.is_on_trial()
    }

    /// Returns a status text such as `running init processes: migrate`.
    pub(crate) fn init_processes(&self) -> String {
        let processes = self.record.spec.container.processes.iter().filter(|p| p.kind == ProcessKind::Init);
        let names: Vec<&str> = processes.map(|p| p.name.as_str()).collect();
        format!("running init processes: {}", names.join(", "))
    }

    /// The names of the `post_start` hooks, in the order in which they run.
    pub(crate) fn hook_names(&self) -> impl Iterator<Item = &str> {
        let hooks = self.record.spec.container.processes.iter().filter(|p| p.kind == ProcessKind::PostStart);
        hooks.map(|hook| hook.name.as_str())
    }

    /// Whether the task runs, but its `post_start` hooks have not succeeded yet. It is then neither ready nor settled.
    pub(crate) fn awaits_hooks(&self) -> bool {
        self.state_of_run() == State::Running
            && self.run.as_ref().is_some_and(|run| !run.hooks_succeeded)
            && self.hook_names().next().is_some()
    }

    /// Returns whether the task counts in the node's allocations (PROTOCOL held-until-gone). It does until
    /// its cgroup is removed and its outcome is on disk, because a restarted agent would otherwise run it
    /// again.
    pub(crate) fn holds_resources(&self) -> bool {
        self.stored != Stored::Outcome || self.run.is_some()
    }

    /// Returns the request that counts in the allocations. During an update in place, the larger value of each
    /// resource applies.
    pub(crate) fn counted_request(&self) -> Resources {
        let mut held = self.record.spec.request.clone();
        if let Some(next) = &self.record.pending_update {
            held.add(&growth(&held, &next.spec.request));
        }
        held
    }

    /// Whether its reservation may be below its limit.
    pub(crate) fn is_estimated(&self) -> bool {
        self.record.spec.estimate
            && self.is_allocated()
            && self.record.preemption.is_none()
            && !self.lends_its_request()
    }

    /// Returns the task's current reservation, which is what it is expected to need.
    pub(crate) fn reservation(&self) -> Resources {
        self.need.reservation(&self.counted_request())
    }

    /// Determines why the run ended. An exit before SIGTERM was the task's own. An exit in the same
    /// millisecond is attributed to SIGTERM, because a false success loses work, while a missed success only
    /// repeats it.
    pub(crate) fn cause(&self, ended: &ContainerExit) -> Cause {
        // An earlier agent may have sent the first SIGTERM.
        let stopping = self.record.stopping.as_ref().and_then(|s| s.sigterm_ms);
        let told_ms = stopping.or(self.run.as_ref().and_then(|r| r.termination).map(|t| t.wall_ms));
        if self.is_falling_asleep() {
            Cause::Stopped
        } else if ended.shim_lost {
            Cause::ShimLost
        } else if ended.lease_ended || self.lease.has_ended && ended.signal == Some(9) {
            Cause::NodeLost
        } else if self.record.shutdown_ms.is_some_and(|began| !is_before(ended.at_ms, began)) {
            Cause::Shutdown
        } else if told_ms.is_some_and(|told| !is_before(ended.at_ms, told)) {
            match (self.goal, self.preempted_by()) {
                (_, Some(_)) => Cause::Preempted,
                (Goal::Restart(cause), None) => cause,
                (Goal::Run | Goal::Remove, None) => Cause::Stopped,
            }
        } else if ended.before_boot {
            // The shutdown's SIGTERM may have caused the exit, whatever its code (PROTOCOL interrupted-exit).
            ended.oom.unwrap_or(Cause::Shutdown)
        } else {
            ended.oom.unwrap_or(Cause::Exited)
        }
    }

    /// How its last run ended. A service that exits by itself has failed, unless it may finish.
    pub(crate) fn last_outcome(&self) -> RunOutcome {
        let Some(exit) = &self.record.exit else { return RunOutcome::Normal };
        let is_normal = match exit.cause {
            Cause::Exited => (self.is_batch() || self.record.spec.may_finish()) && exit.success(),
            // A batch task is stopped when it hangs or misses its deadline, and its log may say why.
            Cause::Stopped => !self.is_batch(),
            Cause::Shutdown | Cause::Preempted | Cause::Reclaimed => true,
            Cause::Unhealthy
            | Cause::OomLimit
            | Cause::OomHost
            | Cause::Disk
            | Cause::NodeLost
            | Cause::ShimLost => false,
        };
        if is_normal { RunOutcome::Normal } else { RunOutcome::Failed }
    }

    /// Returns whether a run that was sent SIGTERM either exited by itself or got its full grace period.
    /// Returns `None` for other runs.
    pub(crate) fn notified(&self, ended: &ContainerExit, cause: Cause) -> Option<bool> {
        // The run ended for another reason first.
        if matches!(cause, Cause::Exited | Cause::OomLimit | Cause::OomHost | Cause::ShimLost) {
            return None;
        }
        let killed = ended.signal == Some(9);
        match self.run.as_ref().and_then(|run| run.termination) {
            Some(Termination { notice: Notice::None, .. }) => None,
            // Another process may have killed it meanwhile.
            Some(told) => Some(!killed || told.notice == Notice::Whole && told.kill_at.is_none()),
            // An earlier agent sent SIGTERM.
            None => {
                let told_ms = self.record.stopping.as_ref()?.sigterm_ms?;
                Some(!killed || ended.at_ms >= told_ms.saturating_add(self.record.spec.grace_ms))
            }
        }
    }

    /// Schedules a restart at the monotonic time `at_ms`. If the previous run has a bundle, it did start, so
    /// the next one needs a new number.
    pub(crate) fn schedule_restart(&mut self, at_ms: u64) {
        self.goal = Goal::Run;
        self.not_before = at_ms;
        if self.run.is_some() {
            self.record.run += 1;
            self.record.restarts += 1;
            self.unsaved = true;
        }
    }

    /// Counts a failure, and returns the backoff before the next start.
    pub(crate) fn back_off(&mut self, ran_ms: u64, fault: Fault) -> u64 {
        self.failed_run_ms = ran_ms;
        self.last_fault = Some(fault);
        if ran_ms >= BACKOFF_RESET_MS {
            self.failures = 0;
        }
        // Strangers can crash the proxy, and all domains wait for it. If it fails right after its start, the
        // cause is another, so it restarts less eagerly.
        let job = &self.record.spec.job;
        let pause = match job.owner == ROOT && job.name == PROXY_JOB {
            true if ran_ms < PROXY_START_MS => PROXY_START_MS,
            true => MIN_BACKOFF_MS,
            false => backoff_ms(self.failures),
        };
        self.failures = self.failures.saturating_add(1);
        if fault == Fault::Job { MAX_BACKOFF_MS } else { pause }
    }

    /// Clears the failure count after a new version or a requested restart. A batch task's failures still
    /// count against its retries.
    pub(crate) fn reset_failures(&mut self) {
        if !self.is_batch() {
            self.record.failures = 0;
        }
    }
}

/// Returns the next backoff, given the number of earlier backoffs.
pub(super) fn backoff_ms(pauses: u32) -> u64 {
    MIN_BACKOFF_MS.saturating_mul(1 << pauses.min(16)).min(MAX_BACKOFF_MS)
}

/// Returns the sum of the first `pauses` backoffs of a task that keeps failing.
pub(crate) fn total_backoff_ms(pauses: u32) -> u64 {
    (0..pauses.min(16)).map(backoff_ms).sum::<u64>() + u64::from(pauses.saturating_sub(16)) * MAX_BACKOFF_MS
}
