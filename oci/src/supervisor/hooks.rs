//! Hooks: commands that run after the main process has started, and before it gets its stop signal.
//!
//! The supervisor runs them, so a restart of the agent neither interrupts nor repeats a hook.

use std::collections::VecDeque;
use std::ffi::CString;
use std::os::unix::process::CommandExt as _;
use std::time::{Duration, Instant};

use nix::sys::prctl;
use serde::{Deserialize, Serialize};

use super::{MAIN_STARTED_PREFIX, NamedProcess, log, signal, spawn};
use crate::bundle::exit_status::ExitStatus;

/// Precedes the [`PostStartOutcome`] in the supervisor's process name.
pub(super) const OUTCOME_SEPARATOR: char = ':';
/// The exit code with which shells report a command that they cannot find.
const CANNOT_START_CODE: u8 = 127;

/// How the `post_start` hooks have ended. The supervisor appends it to its process name, where an agent finds it
/// even after a restart. A process name has at most 15 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PostStartOutcome {
    Succeeded,
    Failed {
        /// The position of the hook, counting from 0.
        position: usize,
        /// The exit code as shells report it, or `None` if the hook was killed at its timeout.
        code: Option<u8>,
    },
}

impl PostStartOutcome {
    pub(super) fn from_name(name: &str) -> Option<PostStartOutcome> {
        // The supervisor of covey 2.0.0 writes a failure without `=`. Its container has served since, so the failure
        // is ignored.
        let outcome = name.split_once(OUTCOME_SEPARATOR)?.1;
        let Some((position, code)) = outcome.split_once('=') else {
            return Some(PostStartOutcome::Succeeded);
        };
        Some(PostStartOutcome::Failed { position: position.parse().ok()?, code: code.parse().ok() })
    }

    fn publish(self) {
        let Ok(name) = prctl::get_name() else { return };
        let name = match self {
            PostStartOutcome::Succeeded => format!("{}{OUTCOME_SEPARATOR}-", name.to_string_lossy()),
            // The agent ends this run, so the supervisor's age can make room for the code.
            PostStartOutcome::Failed { position, code } => {
                let code = code.map(|code| code.to_string()).unwrap_or_default();
                format!("{MAIN_STARTED_PREFIX}0{OUTCOME_SEPARATOR}{position}={code}")
            }
        };
        if let Ok(name) = CString::new(name) {
            // This cannot fail for a valid C string.
            let _ = prctl::set_name(&name);
        }
    }
}

/// The hooks of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hooks {
    pub post_start: HookList,
    pub pre_stop: HookList,
    /// The signal that starts the `pre_stop` hooks. The main process gets it after them.
    pub stop_signal: i32,
}

/// Hooks that run one after the other, until one fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookList {
    pub processes: Vec<NamedProcess>,
    /// The timeout for all of them together.
    pub timeout_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    PostStart,
    PreStop,
}

struct RunningHook {
    name: String,
    pid: i32,
}

/// Runs the hooks beside the main process. It never waits: the supervisor's loop passes events to it.
pub(super) struct HookRunner {
    hooks: Hooks,
    main: i32,
    phase: Phase,
    phase_begun: Instant,
    waiting: VecDeque<NamedProcess>,
    running: Option<RunningHook>,
    /// The outcome of the `post_start` hooks so far.
    outcome: PostStartOutcome,
}

impl HookRunner {
    /// Starts the first `post_start` hook. `main` is the pid of the main process.
    pub(super) fn start(hooks: Hooks, main: i32) -> HookRunner {
        let mut runner = HookRunner {
            waiting: VecDeque::from(hooks.post_start.processes.clone()),
            hooks,
            main,
            phase: Phase::PostStart,
            phase_begun: Instant::now(),
            running: None,
            outcome: PostStartOutcome::Succeeded,
        };
        runner.start_next();
        runner
    }

    /// When the running hook must have ended.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.running.is_some().then(|| self.phase_begun + self.timeout())
    }

    /// Kills the running hook if its deadline has passed.
    pub(super) fn enforce_deadline(&mut self) {
        if self.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
            let reason = format!("the timeout of {} s has passed", self.timeout().as_secs_f32());
            self.cancel(&reason);
            self.end_phase();
        }
    }

    /// Forwards a signal to the main process. The stop signal waits for the `pre_stop` hooks.
    pub(super) fn forward(&mut self, number: i32) {
        let is_stop = number == self.hooks.stop_signal;
        match self.phase {
            Phase::PostStart if is_stop => {
                self.cancel("the task is stopping");
                self.phase = Phase::PreStop;
                self.phase_begun = Instant::now();
                self.waiting = VecDeque::from(self.hooks.pre_stop.processes.clone());
                self.start_next();
            }
            // An agent that has restarted may send the stop signal again.
            Phase::PreStop if is_stop && self.running.is_some() => {}
            _ => signal(self.main, number),
        }
    }

    /// Handles the end of any child of the supervisor.
    pub(super) fn child_ended(&mut self, pid: i32, status: ExitStatus) {
        let Some(hook) = self.running.take_if(|hook| hook.pid == pid) else { return };
        if !status.is_success() {
            self.fail(&hook.name, &status.to_string(), Some(status.shell_code()));
        }
        self.start_next();
    }

    /// Kills the running hook with its process group, and skips the hooks after it.
    pub(super) fn cancel(&mut self, reason: &str) {
        if let Some(hook) = self.running.take() {
            signal(-hook.pid, libc::SIGKILL);
            self.fail(&hook.name, &format!("was killed because {reason}"), None);
        }
    }

    fn start_next(&mut self) {
        if let Some(hook) = self.waiting.pop_front() {
            let started = hook.to_command().and_then(|mut command| {
                command.process_group(0);
                spawn(command)
            });
            match started {
                Ok(pid) => self.running = Some(RunningHook { name: hook.name, pid }),
                Err(why) => self.fail(&hook.name, &why.to_string(), Some(CANNOT_START_CODE)),
            }
        }
        if self.running.is_none() {
            self.end_phase();
        }
    }

    fn end_phase(&self) {
        match self.phase {
            Phase::PostStart => self.outcome.publish(),
            Phase::PreStop => signal(self.main, self.hooks.stop_signal),
        }
    }

    /// Logs a failure, and skips the remaining hooks of the phase because they may depend on the failed one.
    fn fail(&mut self, name: &str, how: &str, code: Option<u8>) {
        let kind = match self.phase {
            Phase::PostStart => "post_start",
            Phase::PreStop => "pre_stop",
        };
        let skipped = if self.waiting.is_empty() { "" } else { "; the hooks after it are skipped" };
        log(&format!("{kind} hook {name} {how}{skipped}"));
        if self.phase == Phase::PostStart {
            let position = self.hooks.post_start.processes.len().saturating_sub(self.waiting.len() + 1);
            self.outcome = PostStartOutcome::Failed { position, code };
        }
        self.waiting.clear();
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(match self.phase {
            Phase::PostStart => self.hooks.post_start.timeout_ms,
            Phase::PreStop => self.hooks.pre_stop.timeout_ms,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outcome_is_read_from_the_process_name() {
        let failed = |position, code| Some(PostStartOutcome::Failed { position, code });
        assert_eq!(PostStartOutcome::from_name("12"), None);
        assert_eq!(PostStartOutcome::from_name("12:-"), Some(PostStartOutcome::Succeeded));
        assert_eq!(PostStartOutcome::from_name("0:15=127"), failed(15, Some(127)));
        assert_eq!(PostStartOutcome::from_name("0:1="), failed(1, None));
        assert_eq!(
            PostStartOutcome::from_name("12:f"),
            Some(PostStartOutcome::Succeeded),
            "from covey 2.0.0"
        );
    }
}
