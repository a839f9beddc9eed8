//! Keeps a task and a shell on its volumes from running at the same time (PROTOCOL volume-shell).

use model::task::State;

use super::{
    NodeCore,
    task::{Goal, Task, Writing},
};
use crate::record::CopyId;

/// How long a shell waits for the program of its task to exit.
const MAX_SHELL_WAIT_MS: u64 = 60_000;

impl Task {
    /// Whether this is a shell on the volumes of `other` that has not ended. It need not have started.
    fn is_open_shell_of(&self, other: &Task) -> bool {
        let spec = &self.record.spec;
        let Some(shell) = &spec.container.shell else { return false };
        let job = other.record.spec.job.base();
        let is_open = self.run.is_some() || self.record.outcome.is_none() && self.goal != Goal::Remove;
        is_open
            && job.owner == spec.job.owner
            && job.name == shell.job
            && other.record.key.index == shell.index
    }
}

impl NodeCore {
    /// Returns whether a task must wait for a shell, or a shell for its task. If so, sets the reason.
    pub(crate) fn waits_for_shell(&mut self, copy: CopyId) -> bool {
        let now = self.now.mono_ms;
        let Some(task) = self.tasks.get(&copy) else { return false };
        let since = task.depends_since.unwrap_or(now);
        let reason = if let Some(shell) = &task.record.spec.container.shell {
            if !self.tasks.values().any(|other| other.run.is_some() && task.is_open_shell_of(other)) {
                return false;
            }
            let name = format!("{}/{}", shell.job, shell.index);
            if now.saturating_sub(since) >= MAX_SHELL_WAIT_MS {
                let reason = format!(
                    "{name} is still running; use `covey exec {name}`, or first run `covey stop {name}`"
                );
                self.end_with(copy, State::Failed, Some(reason));
                self.write(copy, Writing::Save);
                return true;
            }
            format!("waits until the program of {name} has exited")
        } else {
            let Some(shell) = self.tasks.values().find(|other| other.is_open_shell_of(task)) else {
                return false;
            };
            format!(
                "waits for `covey volume shell` to end; `covey stop {}` ends it",
                shell.record.spec.job.name
            )
        };
        // This makes the node check the task again after each event.
        if let Some(task) = self.tasks.get_mut(&copy) {
            task.depends_since = Some(since);
        }
        self.set_reason(copy, &reason);
        true
    }
}
