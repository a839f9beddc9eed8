//! What follows a service through a rename, besides the volumes that the placer hands over.

use std::collections::BTreeSet;

use model::{
    ids::JobKey,
    job::{
        Job,
        container::{Source, Volume},
    },
    volume::VolumeKey,
};
use serde::{Deserialize, Serialize};

use super::{VolumeRecord, Volumes};
use crate::{Ledger, context::Context};

const MAX_EARLIER_NAMES: usize = 8;

/// A name under which volumes may have been backed up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierName {
    pub key: VolumeKey,
    /// When the volumes were renamed, in milliseconds since 1970. Later backups under this name are of other volumes.
    pub until_ms: u64,
}

impl VolumeRecord {
    /// Remembers the name `from`, so that its backups are found under the name `to`.
    pub(super) fn remember_name(&mut self, from: &VolumeKey, to: &VolumeKey, now_ms: u64) {
        self.earlier_names.retain(|earlier| earlier.key != *to);
        self.earlier_names.insert(0, EarlierName { key: from.clone(), until_ms: now_ms });
        self.earlier_names.truncate(MAX_EARLIER_NAMES);
    }
}

impl Volumes {
    /// The earlier names of a task's volumes, and of those that were set aside from it.
    pub fn earlier_names(&self, task: &VolumeKey) -> Vec<EarlierName> {
        let records = self.of_owner(&task.job.owner);
        let own =
            records.filter(|(key, record)| *key == task || record.set_aside_from.as_ref() == Some(task));
        own.flat_map(|(_, record)| record.earlier_names.iter().cloned()).collect()
    }
}

impl Ledger {
    /// Ties a job to the node on which a pruned job of its stack has used the same host path. No volume of the stack would
    /// make the job wait for the placer's handover, so this happens in the entry that submits it.
    pub(crate) fn inherit_node(&mut self, at: &Context<'_>, key: &JobKey) {
        let Some(job) = self.jobs.get(key).and_then(|record| record.job().ok()) else { return };
        let paths = staying_paths(&job);
        let container = &job.task.container;
        if paths.is_empty() || container.stack.is_none() {
            return;
        }
        let has_same_path = |old: &Job| {
            old.task.container.stack == container.stack
                && old
                    .task
                    .container
                    .stack_volumes()
                    .all(|name| container.stack_volumes().all(|own| own != name))
                && !staying_paths(old).is_disjoint(&paths)
        };
        let predecessor = self.volumes.of_owner(&key.owner).map(|(from, _)| from).find(|from| {
            let pruned = self.jobs.get(&from.job).filter(|record| record.pruned && from.index == 0);
            pruned.is_some_and(|record| record.job().is_ok_and(|old| has_same_path(&old)))
        });
        if let Some(from) = predecessor.cloned() {
            // A job that is already tied to a node stays there.
            let _ = self.rename_volumes(at, &from, &container.volume_key(key, 0));
        }
    }
}

/// The host paths that tie a job to its node.
fn staying_paths(job: &Job) -> BTreeSet<String> {
    let path = |volume: &Volume| match &volume.source {
        Source::Host(path) if volume.stay => Some(path.clone()),
        _ => None,
    };
    job.task.container.volumes.iter().filter_map(path).collect()
}
