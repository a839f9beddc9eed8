//! Implements `depends_on`: each start of a task waits until its dependencies have reached the required
//! condition (PROTOCOL dependencies).

use model::{ids::JobKey, job::stack::Condition};

use super::{NodeCore, task::Task};
use crate::{network::services::reached, record::CopyId};

/// The maximum wait without contact to a placer. The dependencies may well be running, but this node cannot
/// find out.
const MAX_WAIT_ALONE_MS: u64 = 30_000;

impl NodeCore {
    /// Returns whether the task must wait for a dependency. If so, sets the task's reason to name it.
    pub(crate) fn waits_for_dependency(&mut self, copy: CopyId) -> bool {
        let now = self.now.mono_ms;
        // A waking task only continues its service, which a failed dependency would not have ended either.
        let Some(task) = self.tasks.get(&copy).filter(|task| task.record.idle_run.is_none()) else {
            return false;
        };
        let spec = &task.record.spec;
        let unmet = spec.container.depends_on.iter().find(|(name, condition)| {
            self.reached(&JobKey { owner: spec.job.owner.clone(), name: (*name).clone() }) < Some(**condition)
        });
        let Some((name, condition)) = unmet else { return false };
        let reason = format!("waits until {name} {condition}");
        let since = task.depends_since.unwrap_or(now);
        if self.wait_ends(since) <= now {
            return false;
        }
        if let Some(task) = self.tasks.get_mut(&copy) {
            task.depends_since = Some(since);
        }
        self.set_reason(copy, &reason);
        true
    }

    /// Rechecks the tasks that are waiting for dependencies.
    pub(crate) fn follow_dependencies(&mut self) {
        for copy in self.copies_where(|task| task.depends_since.is_some() && task.run.is_none()) {
            self.reconcile(copy);
        }
    }

    /// Monotonic time at which a task stops waiting, unless a placer is heard before.
    pub(crate) fn dependency_due(&self, task: &Task) -> Option<u64> {
        Some(self.wait_ends(task.depends_since?)).filter(|at| *at > self.now.mono_ms)
    }

    fn wait_ends(&self, since_ms: u64) -> u64 {
        since_ms.max(self.placer_heard_ms) + MAX_WAIT_ALONE_MS
    }

    /// Returns the furthest condition that a job has reached. For local tasks, the node's own state overrides
    /// the placer's list.
    fn reached(&self, job: &JobKey) -> Option<Condition> {
        let own = self.tasks.values().filter(|task| task.record.spec.job == *job);
        let listed = self.services.get(job).into_iter().flat_map(|service| &service.reached);
        let others = listed.filter(|reached| reached.node != Some(self.config.node.id));
        own.filter_map(|task| reached(task.record.spec.kind, task.state_now(), task.takes_connections()))
            .chain(others.map(|r| r.condition))
            .max()
    }
}
