//! Finds the tasks that belong to each mirror, so that plans need not search for them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use ledger::Mirror;
use model::{
    ids::{JobKey, NodeId, TaskKey},
    job::{Band, Job},
    resources::Resources,
    volume::{STAY_VOLUME, VolumeKey},
};

use super::{DesiredJob, Intent, Verdict};

/// The ledger's mirrors, by volume, task and node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MirrorIndex {
    all: BTreeMap<VolumeKey, Mirrored>,
    by_task: BTreeMap<TaskKey, Vec<VolumeKey>>,
    by_node: BTreeMap<NodeId, BTreeSet<VolumeKey>>,
}

/// A mirror, and the tasks that can only run on its primary's node.
#[derive(Debug, Clone, PartialEq)]
pub struct Mirrored {
    pub key: VolumeKey,
    pub mirror: Mirror,
    pub(crate) tasks: BTreeMap<TaskKey, TiedTask>,
    /// One of the tasks also has data that is not mirrored, so the tasks could not follow a failover.
    pub is_pinned: bool,
}

/// A task that mounts mirrored volumes, or must share a node with one that does.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TiedTask {
    pub(crate) job: JobKey,
    pub(crate) mounts: bool,
    pub(crate) band: Band,
    /// What the task needs of a node. Empty if it should not run, or runs in an alloc.
    pub(crate) request: Resources,
}

impl MirrorIndex {
    pub(super) fn new(intent: &Intent) -> MirrorIndex {
        let mut index = MirrorIndex::default();
        let mut owners = BTreeMap::new();
        for (key, mirror) in intent.volumes.mirrors() {
            let ties = owners.entry(&key.job.owner).or_insert_with(|| Ties::new(intent, &key.job.owner));
            let mirrored = ties.follow(intent, key, mirror);
            for task in mirrored.tasks.keys() {
                index.by_task.entry(*task).or_default().push(key.clone());
            }
            for node in mirror.holders() {
                index.by_node.entry(node).or_default().insert(key.clone());
            }
            index.all.insert(key.clone(), mirrored);
        }
        index
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, key: &VolumeKey) -> Option<&Mirrored> {
        self.all.get(key)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Mirrored> {
        self.all.values()
    }

    /// The mirrors that have a disk image on the node, in any role.
    pub fn on_node(&self, node: NodeId) -> impl Iterator<Item = &Mirrored> {
        self.by_node.get(&node).into_iter().flatten().filter_map(|key| self.all.get(key))
    }

    /// The mirrors to which a task is tied. An alloc or a task with sidecars can have several.
    pub(crate) fn of_task(&self, task: TaskKey) -> impl Iterator<Item = &Mirrored> {
        self.by_task.get(&task).into_iter().flatten().filter_map(|key| self.all.get(key))
    }

    /// The indexes of those tasks in the range that are tied to a mirror.
    pub(crate) fn indexes(&self, tasks: RangeInclusive<TaskKey>) -> impl Iterator<Item = u32> {
        self.by_task.range(tasks).map(|(task, _)| task.index)
    }

    /// The other mirrors whose primaries must be on the same node as this one's.
    pub(crate) fn siblings<'a>(&'a self, own: &'a Mirrored) -> impl Iterator<Item = &'a Mirrored> {
        own.tasks.keys().flat_map(|task| self.of_task(*task)).filter(|other| other.key != own.key)
    }

    /// The jobs that are tied to a mirror that `other` lacks, or has in another state.
    pub(crate) fn jobs_changed_in<'a>(&'a self, other: &'a MirrorIndex) -> impl Iterator<Item = &'a JobKey> {
        let changed = self.iter().filter(|own| other.get(&own.key) != Some(*own));
        changed.flat_map(|own| own.tasks.values().map(|task| &task.job))
    }
}

impl Mirrored {
    pub(crate) fn is_mounted_by(&self, task: TaskKey) -> bool {
        self.tasks.get(&task).is_some_and(|task| task.mounts)
    }
}

/// What ties the tasks of one owner to volumes and to each other. Stopped tasks count, because they may start again.
#[derive(Default)]
struct Ties {
    mounters: BTreeMap<VolumeKey, BTreeSet<TaskKey>>,
    /// Connects a task with its alloc, and a sidecar with its main task, in both directions.
    neighbours: BTreeMap<TaskKey, Vec<TaskKey>>,
}

impl Ties {
    fn new(intent: &Intent, owner: &str) -> Ties {
        let has_ties = |job: &Job| {
            let mut containers = job.templates().map(|task| &task.container);
            job.alloc.is_some()
                || containers.any(|it| it.sidecar_of.is_some() || it.kept_volumes().next().is_some())
        };
        let mut ties = Ties::default();
        for wanted in intent.jobs_of(owner) {
            let is_past_run = wanted.record.run.is_some() && wanted.record.is_ended();
            if is_past_run || wanted.is_system() || !wanted.versions().any(has_ties) {
                continue;
            }
            // A schedule has no tasks, but its constraints are those of its next run.
            let count = wanted.job.as_ref().map_or(0, |job| job.count.max(1));
            (0..count).for_each(|index| ties.add(intent, wanted, index));
        }
        ties
    }

    fn add(&mut self, intent: &Intent, wanted: &DesiredJob, index: u32) {
        let Ok(job) = wanted.job_of(index) else { return };
        let task = wanted.task(index);
        let container = &job.template(index).container;
        if container.kept_volumes().next().is_some() {
            self.mounters.entry(container.volume_key(&wanted.key, index)).or_default().insert(task);
        }
        let task_of = |name: &Option<String>, index| {
            let key = JobKey { name: name.clone()?, owner: wanted.key.owner.clone() };
            Some(intent.jobs.get(&key)?.task(index))
        };
        for other in task_of(&job.alloc, index).into_iter().chain(task_of(&container.sidecar_of, 0)) {
            self.neighbours.entry(task).or_default().push(other);
            self.neighbours.entry(other).or_default().push(task);
        }
    }

    /// Collects the tasks that mount the volumes, and all tasks that are connected with those.
    fn follow(&self, intent: &Intent, key: &VolumeKey, mirror: &Mirror) -> Mirrored {
        let mut found =
            Mirrored { key: key.clone(), mirror: mirror.clone(), tasks: BTreeMap::new(), is_pinned: false };
        let Some(mounters) = self.mounters.get(key) else { return found };
        let mut queue: Vec<TaskKey> = mounters.iter().copied().collect();
        while let Some(task) = queue.pop() {
            let Some(wanted) = intent.by_uid(task.uid).filter(|_| !found.tasks.contains_key(&task)) else {
                continue;
            };
            let Ok(job) = wanted.job_of(task.index) else { continue };
            let needs_room = wanted.verdict(task.index) == Verdict::Wanted && job.alloc.is_none();
            let request = if needs_room { wanted.request(task.index) } else { Resources::default() };
            let mounts = mounters.contains(&task);
            found.tasks.insert(task, TiedTask { job: wanted.key.clone(), mounts, band: job.band, request });
            found.is_pinned |= has_plain_data(intent, wanted, task.index);
            queue.extend(self.neighbours.get(&task).into_iter().flatten());
        }
        found
    }
}

fn has_plain_data(intent: &Intent, wanted: &DesiredJob, index: u32) -> bool {
    let Some(task) = wanted.template(index).filter(|task| task.container.waits_for_node()) else {
        return false;
    };
    let record = intent.volumes.get(&task.container.volume_key(&wanted.key, index));
    task.container.kept_volumes().any(|name| name == STAY_VOLUME)
        || record.is_some_and(|record| record.mirror.is_none())
}
