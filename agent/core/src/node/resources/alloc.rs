//! Allocs: tasks without a process, which hold resources for the tasks in them (PROTOCOL alloc-is-task,
//! alloc-moves-whole).

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ids::TaskKey,
    job::Kind,
    resources::{CPU, Resources},
    task::{State, TaskSpec},
};
use wire::OfferRefusal;

use crate::{
    node::{
        NodeCore,
        task::{Goal, Task},
    },
    record::{CopyId, Stopping},
};

fn alloc_of(key: TaskKey, spec: &TaskSpec) -> Option<CopyId> {
    spec.alloc.as_ref().map(|link| CopyId { key: link.key(key), generation: link.generation })
}

impl Task {
    pub(crate) fn is_alloc(&self) -> bool {
        self.record.spec.kind == Kind::Alloc
    }

    /// Returns the alloc in which the task runs, if any.
    pub(crate) fn alloc(&self) -> Option<CopyId> {
        alloc_of(self.record.key, &self.record.spec)
    }

    /// Returns whether the task holds resources directly from the node, rather than from an alloc.
    pub(crate) fn is_allocated(&self) -> bool {
        self.holds_resources() && self.record.spec.alloc.is_none()
    }
}

impl NodeCore {
    /// Whether usage has to be measured even if no container runs.
    pub fn has_allocs(&self) -> bool {
        self.tasks.values().any(Task::is_alloc)
    }

    /// Returns whether `task` is a non-empty alloc, which must keep its record and its resources.
    pub(crate) fn has_tasks(&self, task: &Task) -> bool {
        task.is_alloc() && self.tasks_in(task.record.copy_id()).next().is_some()
    }

    /// The tasks that hold resources of this alloc.
    fn tasks_in(&self, alloc: CopyId) -> impl Iterator<Item = &Task> {
        self.tasks.values().filter(move |task| task.alloc() == Some(alloc) && task.holds_resources())
    }

    /// Returns the sum of the limits of the tasks in an alloc.
    pub(crate) fn held_in(&self, alloc: CopyId) -> Resources {
        let mut held = Resources::default();
        self.tasks_in(alloc).for_each(|task| held.add(&task.counted_request()));
        held
    }

    /// Returns the free resources of an alloc. During a resize, the smaller limit of each resource applies.
    pub(crate) fn free_in(&self, alloc: CopyId) -> Resources {
        let Some(Task { record, .. }) = self.tasks.get(&alloc) else { return Resources::default() };
        let mut free = record.spec.request.clone();
        if let Some(next) = &record.pending_update {
            free.0.iter_mut().for_each(|(name, amount)| *amount = next.spec.request.get(name).min(*amount));
        }
        free.sub(&self.held_in(alloc));
        free
    }

    /// Returns the maximum CPU that a task can use, in thousandths of a core. A task in an alloc can use the
    /// alloc's entire limit. For a task without a limit, this returns its request.
    pub(crate) fn cpu_quota(&self, task: &Task) -> u64 {
        let spec = &task.alloc().and_then(|alloc| self.tasks.get(&alloc)).unwrap_or(task).record.spec;
        spec.limit().get(CPU).max(spec.request.get(CPU))
    }

    /// Whether the alloc that an offer names, if any, can take the task.
    pub(crate) fn admit_to_alloc(&self, key: TaskKey, spec: &TaskSpec) -> Result<(), OfferRefusal> {
        let Some(alloc) = alloc_of(key, spec) else { return Ok(()) };
        let takes_it = |alloc: &&Task| {
            let own = &alloc.record.spec;
            alloc.is_alloc()
                && alloc.state_now() == State::Running
                && (&own.job.owner, own.band) == (&spec.job.owner, spec.band)
        };
        self.tasks.get(&alloc).filter(takes_it).ok_or(OfferRefusal::NoAlloc)?;
        let shortage = self.free_in(alloc).first_shortage(&spec.request);
        let Some((resource, wanted, free)) = shortage else { return Ok(()) };
        Err(OfferRefusal::Short { resource: resource.into(), wanted, free })
    }

    /// Stops the tasks in allocs that are ending, and removes those allocs once they are empty. Called after
    /// every event.
    pub(crate) fn end_allocs(&mut self) {
        let open = self.tasks.iter().filter(|(_, task)| task.record.outcome.is_none());
        let ending = open.filter_map(|(copy, task)| {
            let set = &task.record.spec.alloc.as_ref()?.set;
            let name = || format!("its alloc {set}/{}", copy.key.index);
            let Some(alloc) = self.tasks.get(&task.alloc()?) else {
                return Some((*copy, format!("{} has no record", name()), None, false));
            };
            let Stopping { reason, preempted_by, .. } = alloc.record.stopping.as_ref()?;
            Some((*copy, format!("{} ends: {reason}", name()), preempted_by.clone(), alloc.awaited))
        });
        for (copy, reason, preempted_by, is_awaited) in ending.collect::<Vec<_>>() {
            if preempted_by.is_some() && self.tasks.get(&copy).is_some_and(|task| task.goal != Goal::Remove) {
                self.record_event(copy, "preempted", reason.clone());
            }
            self.begin_removal(copy, Stopping { reason, preempted_by, ..Stopping::default() });
            if is_awaited {
                self.cap_grace(copy);
            }
        }
        let ends = |task: &Task| task.is_alloc() && task.goal == Goal::Remove && task.writing.is_none();
        let mut empty = BTreeSet::from_iter(self.copies_where(ends));
        for alloc in self.tasks.values().filter(|task| task.holds_resources()).filter_map(Task::alloc) {
            empty.remove(&alloc);
        }
        empty.into_iter().for_each(|alloc| self.reconcile(alloc));
    }

    /// What each alloc uses: the sum over its tasks.
    pub(crate) fn usage_of_allocs(&self) -> Vec<(CopyId, Resources)> {
        let allocs = self.tasks.iter().filter(|(_, task)| task.is_alloc());
        let mut sums: BTreeMap<CopyId, Resources> =
            allocs.map(|(copy, _)| (*copy, Resources::new(0, 0))).collect();
        for task in self.tasks.values().filter(|task| task.holds_resources()) {
            if let Some(sum) = task.alloc().and_then(|alloc| sums.get_mut(&alloc)) {
                sum.add(&task.usage);
            }
        }
        sums.into_iter().collect()
    }
}
