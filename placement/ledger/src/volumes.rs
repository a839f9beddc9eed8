//! The ledger records which node has the volumes of each task (PROTOCOL volume-in-ledger).
//!
//! A placer that was elected while a node is down has never seen that node's report. Without these records it would start the
//! node's database elsewhere, with an empty volume.
//!
//! No update deletes data. When other volumes take the place of a task's volumes, the earlier ones are *set aside*: they get the
//! name of a job that does not exist, such as `db-old-1`. Their node renames the directory as soon as it learns of that.

pub mod mirrors;
mod renames;
pub mod replicas;
pub(crate) mod seeds;

use std::{collections::BTreeSet, sync::Arc};

use model::{
    error::Refusal,
    ids::{Generation, JobKey, NodeId},
    job::name::is_label,
    mirror::MirrorId,
    util::shared_map::SharedMap,
    volume::{STAY_VOLUME, VolumeKey},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::mirrors::Mirror;
pub use self::renames::EarlierName;
use crate::{
    Answer, JobRecord, Ledger,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    pairs,
};

/// How many bytes of a job's name are kept when its volumes are set aside. The rest of the 63-byte limit is
/// for `-old-N`.
const MAX_STEM_BYTES: usize = 50;

/// A restored job waits for the volumes of at most this many indexes, because each needs a record.
const MAX_AWAITED_INDEXES: usize = 1_000;

/// The maximum total length of the rights in one record.
const MAX_RIGHTS_BYTES: usize = 1_024;

/// The volumes of one task on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeCopy {
    pub node: NodeId,
    /// The generation of the last task known to have used the volumes. The copy with the highest generation
    /// is the current one.
    pub generation: Generation,
    /// Empty if a task was sent to the node, and the node has not reported any volume yet.
    pub names: BTreeSet<String>,
}

/// What the ledger knows about the volumes of one task.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    pub copy: VolumeCopy,
    /// The node's name, so that messages can show it even after the node is removed.
    pub node_name: String,
    /// The stack to which the volumes belong.
    pub stack: Option<String>,
    /// The task from which the volumes were set aside.
    pub set_aside_from: Option<VolumeKey>,
    /// The tasks to which the volumes belonged before, the most recent first. Their backups still count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_names: Vec<EarlierName>,
    /// Whether the node may still have the volumes under an earlier name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renaming: bool,
    /// The rights of the jobs that have mounted the volumes (see `access::volume_rights`).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub rights: BTreeSet<String>,
    /// The images that have opened the data, oldest first (see `stacks::data_history`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<ImageUse>,
    /// Set if the volumes are in a mirrored disk image. `copy.node` is then its primary.
    pub mirror: Option<Mirror>,
    /// The index of the last entry that changed this record. A change within `mirror` counts only if it
    /// moves the primary.
    pub revision: u64,
}

/// An image that has opened the data in a task's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageUse {
    /// In milliseconds since 1970.
    pub since_ms: u64,
    pub name: String,
    pub digest: String,
}

/// All records, and the renames that nodes have not carried out yet.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Volumes {
    #[serde(with = "pairs")]
    records: SharedMap<VolumeKey, Arc<VolumeRecord>>,
    /// Maps an old name and a node to the new name.
    #[serde(with = "pairs")]
    renames: SharedMap<(VolumeKey, NodeId), VolumeKey>,
    /// The keys of the records that have a mirror.
    #[serde(default, with = "pairs", skip_serializing_if = "SharedMap::is_empty")]
    mirrored: SharedMap<MirrorId, VolumeKey>,
    /// The copies of disk images that their nodes have yet to delete.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    discards: Arc<BTreeSet<(NodeId, MirrorId)>>,
}

/// A change of the records.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VolumeStep {
    /// The placer records what it has seen or decided.
    Update(Vec<VolumeUpdate>),
    /// A user lets the task start with empty volumes. The present ones are set aside.
    SetAside(VolumeKey),
    /// A user gives the volumes of one task to another task of the same owner, which has none.
    Rename { from: VolumeKey, to: VolumeKey },
    /// A user has deleted these volumes on the node.
    Deleted { key: VolumeKey, node: NodeId, names: BTreeSet<String> },
}

/// A change by the placer. The ledger ignores it unless the record still has this revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeUpdate {
    pub key: VolumeKey,
    /// The expected revision, or `None` if the record should not exist yet.
    pub revision: Option<u64>,
    pub change: VolumeChange,
}

/// What the placer changes in one record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VolumeChange {
    /// This is the current copy. An earlier one on another node is set aside.
    Current { copy: VolumeCopy, stack: Option<String> },
    /// A move has installed this copy. Its source deletes the earlier one, or returns to it.
    Moved(VolumeCopy),
    /// Another node has this older copy, which is set aside.
    Outdated(VolumeCopy),
    /// The node has carried out the rename.
    Renamed,
    /// Another service of the stack takes the volumes over.
    HandOver(VolumeKey),
    /// Drops the record, because the node does not have the volumes and no task needs them.
    Forget,
}

impl VolumeCopy {
    /// A placeholder node for the volumes of a restored job that no node of this cell has yet.
    pub const NOT_RESTORED: NodeId = NodeId(0);
}

impl VolumeRecord {
    /// Whether the placer may make this change. No report about directories moves or drops a mirror. A backup that
    /// was restored on another node sets it aside, with both copies.
    fn allows(&self, change: &VolumeChange) -> bool {
        match change {
            VolumeChange::Current { copy, .. } => {
                let is_restored = copy.generation > self.copy.generation && !copy.names.is_empty();
                self.mirror.is_none() || copy.node == self.copy.node || is_restored
            }
            VolumeChange::Moved(_) | VolumeChange::Forget => self.mirror.is_none(),
            VolumeChange::Outdated(_) | VolumeChange::Renamed | VolumeChange::HandOver(_) => true,
        }
    }
}

impl VolumeStep {
    /// The tasks whose volumes a user changes. Empty for the placer's step.
    pub fn keys(&self) -> Vec<&VolumeKey> {
        match self {
            VolumeStep::Update(_) => Vec::new(),
            VolumeStep::SetAside(key) | VolumeStep::Deleted { key, .. } => Vec::from([key]),
            VolumeStep::Rename { from, to } => Vec::from([from, to]),
        }
    }
}

impl Volumes {
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.discards.is_empty()
    }

    pub fn get(&self, key: &VolumeKey) -> Option<&VolumeRecord> {
        self.records.get(key).map(|record| &**record)
    }

    pub(crate) fn get_mut(&mut self, key: &VolumeKey) -> Option<&mut VolumeRecord> {
        self.records.get_mut(key).map(Arc::make_mut)
    }

    /// All records, by owner, job and index.
    pub fn iter(&self) -> impl Iterator<Item = (&VolumeKey, &VolumeRecord)> {
        self.records.iter().map(|(key, record)| (key, &**record))
    }

    /// The records of one owner.
    pub fn of_owner<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = (&'a VolumeKey, &'a VolumeRecord)> {
        let first = VolumeKey { job: JobKey { owner: owner.into(), name: String::new() }, index: 0 };
        let records = self.records.range(first..).take_while(move |(key, _)| key.job.owner == owner);
        records.map(|(key, record)| (key, &**record))
    }

    /// The records of one job.
    pub fn of_job(&self, job: &JobKey) -> impl Iterator<Item = (&VolumeKey, &VolumeRecord)> + use<'_> {
        let key = |index| VolumeKey { job: job.clone(), index };
        self.records.range(key(0)..=key(u32::MAX)).map(|(key, record)| (key, &**record))
    }

    /// The indexes of a job that have a record, or had one whose rename is not complete.
    pub fn indexes(&self, job: &JobKey) -> impl Iterator<Item = u32> + use<'_> {
        let key = |index| VolumeKey { job: job.clone(), index };
        let renamed = self.renames.range((key(0), NodeId(0))..=(key(u32::MAX), NodeId(u64::MAX)));
        self.of_job(job).map(|(key, _)| key.index).chain(renamed.map(|((key, _), _)| key.index))
    }

    /// The nodes on which this name still belongs to volumes that have been renamed.
    pub fn renaming_nodes(&self, key: &VolumeKey) -> impl Iterator<Item = NodeId> + use<'_> {
        let on_any_node = (key.clone(), NodeId(0))..=(key.clone(), NodeId(u64::MAX));
        self.renames.range(on_any_node).map(|((_, node), _)| *node)
    }

    /// The new name of the volumes that the node has under this name, if it has to rename them.
    pub fn new_name(&self, key: &VolumeKey, node: NodeId) -> Option<&VolumeKey> {
        self.renames.get(&(key.clone(), node))
    }

    /// The renames that a node has to carry out: the old name and the new one.
    pub fn renames_on(&self, node: NodeId) -> impl Iterator<Item = (&VolumeKey, &VolumeKey)> {
        self.renames.iter().filter(move |((_, on), _)| *on == node).map(|((from, _), to)| (from, to))
    }

    /// Whether volumes can be renamed to this key.
    pub fn is_free(&self, key: &VolumeKey) -> bool {
        !self.records.contains_key(key) && self.renaming_nodes(key).next().is_none()
    }

    /// Whether any record differs from `earlier`. It is fast if `earlier` is an earlier state of the same ledger.
    pub fn differs_from(&self, earlier: &Volumes) -> bool {
        !self.records.changes_since(&earlier.records).is_empty() || self.discards != earlier.discards
    }

    /// The part that concerns one node. It lists no mirrors or discards, since workers have none.
    pub fn on_node(&self, node: NodeId) -> Volumes {
        let records = self.records.iter().filter(|(_, record)| record.copy.node == node);
        Volumes {
            records: records.map(|(key, record)| (key.clone(), record.clone())).collect(),
            renames: self.renames_on(node).map(|(from, to)| ((from.clone(), node), to.clone())).collect(),
            ..Volumes::default()
        }
    }

    /// Adds rights to all records of a job. If they do not all fit, the longest are left out, which are paths.
    pub(crate) fn add_rights(&mut self, job: &JobKey, rights: &[String]) {
        let mut changed = Vec::new();
        for (key, record) in self.of_job(job) {
            let mut new: Vec<&String> =
                rights.iter().filter(|right| !record.rights.contains(*right)).collect();
            new.sort_by_key(|right| right.len());
            let mut all = record.rights.clone();
            for right in new {
                if all.iter().map(String::len).sum::<usize>() + right.len() <= MAX_RIGHTS_BYTES {
                    all.insert(right.clone());
                }
            }
            if all != record.rights {
                changed.push((key.clone(), VolumeRecord { rights: all, ..record.clone() }));
            }
        }
        for (key, record) in changed {
            self.records.insert(key, Arc::new(record));
        }
    }

    /// Stores a record under a new name, and asks its node to rename the directory.
    fn insert_renamed(&mut self, from: &VolumeKey, to: VolumeKey, record: VolumeRecord) {
        let node = record.copy.node;
        // If an earlier rename is not complete, the node may have the directory under any of the names.
        let earlier = self.renames_on(node).filter(|(_, to)| *to == from).map(|(earlier, _)| earlier);
        let names: Vec<VolumeKey> = earlier.chain([from]).cloned().collect();
        self.renames.extend(names.into_iter().map(|name| ((name, node), to.clone())));
        self.mirrored.extend(record.mirror.as_ref().map(|mirror| (mirror.id, to.clone())));
        self.records.insert(to, Arc::new(VolumeRecord { renaming: true, ..record }));
    }

    /// Forgets the renames to this key.
    fn end_renames(&mut self, key: &VolumeKey) {
        let ended = self.renames.iter().filter(|(_, to)| *to == key).map(|(from, _)| from.clone());
        for from in ended.collect::<Vec<_>>() {
            self.renames.remove(&from);
        }
    }

    fn remove(&mut self, key: &VolumeKey) {
        if let Some(id) = self.get(key).and_then(|record| Some(record.mirror.as_ref()?.id)) {
            self.mirrored.remove(&id);
        }
        self.records.remove(key);
        self.end_renames(key);
    }
}

impl Ledger {
    /// The names of the volumes of `key` that a job mounts, or will mount when its stopped task or its schedule starts again.
    /// Jobs that have ended do not count.
    pub fn mounted_volumes(&self, key: &VolumeKey) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (name, record) in self.jobs_of(&key.job.owner).filter(|(_, record)| !record.is_ended()) {
            let is_own = name.base() == key.job;
            let borrows = record.stored().borrows_volumes_of(&key.job.name);
            if !is_own && !borrows && record.open_update().is_none() {
                continue;
            }
            for job in record.versions_in_use() {
                let count = if record.is_system() { u32::MAX } else { job.count.max(record.count()) };
                let own = (key.index < count).then(|| job.template(key.index));
                let borrowing = job.templates().filter(|task| task.container.volumes_of.is_some());
                for task in own.into_iter().chain(borrowing) {
                    if task.container.volume_key(name, key.index) == *key {
                        names.extend(task.container.kept_volumes().map(String::from));
                    }
                }
            }
        }
        names
    }

    /// A task that should be running and mounts these volumes: the one to which they belong, or one that shares them.
    pub fn user_of_volumes(&self, key: &VolumeKey) -> Option<VolumeKey> {
        if self.needs_volumes(key) {
            return Some(key.clone());
        }
        self.jobs_of(&key.job.owner).find_map(|(job, record)| {
            let stored = record.stored();
            let borrows =
                stored.borrows_volumes_of(&key.job.name) && stored.borrowed_index() == u64::from(key.index);
            let index = record.desired_indexes().next().filter(|_| borrows)?;
            Some(VolumeKey { job: job.clone(), index })
        })
    }

    /// Whether the task to which the volumes belong should be running, and mounts volumes.
    fn needs_volumes(&self, key: &VolumeKey) -> bool {
        let should_run = |job: &Arc<JobRecord>| job.desired_indexes().any(|index| index == key.index);
        self.jobs.get(&key.job).is_some_and(should_run) && !self.mounted_volumes(key).is_empty()
    }

    pub(crate) fn step_volumes(&mut self, at: &Context<'_>, step: &VolumeStep) -> Result<Answer, Refusal> {
        match step {
            VolumeStep::Update(updates) => {
                let applied = updates.iter().filter(|update| self.update_volumes(at, update)).count();
                self.protect_volumes(updates.iter().map(|update| &update.key.job).collect());
                Ok(Answer::done(applied > 0))
            }
            VolumeStep::SetAside(key) => {
                let record = self.volume_record(key)?;
                self.volumes.records.remove(key);
                self.set_aside(at, key, record);
                Ok(CHANGED)
            }
            VolumeStep::Rename { from, to } => {
                self.rename_volumes(at, from, to)?;
                // The user has the recorded rights, and deliberately gives the data to another job.
                if let Some(record) = self.volumes.records.get_mut(to) {
                    Arc::make_mut(record).rights.clear();
                }
                self.protect_volumes(BTreeSet::from([&to.job]));
                Ok(CHANGED)
            }
            VolumeStep::Deleted { key, node, names } => Ok(self.forget_volumes(at, key, *node, names)),
        }
    }

    fn volume_record(&self, key: &VolumeKey) -> Result<VolumeRecord, Refusal> {
        let missing = || {
            Refusal::not_found(format_args!("{key} has no volumes"), "`covey volume ls` lists all volumes")
        };
        self.volumes.get(key).cloned().ok_or_else(missing)
    }

    /// Applies one of the placer's updates, and returns whether it took effect.
    fn update_volumes(&mut self, at: &Context<'_>, update: &VolumeUpdate) -> bool {
        let VolumeUpdate { key, revision, change } = update;
        let present = self.volumes.get(key).cloned();
        if present.as_ref().map(|record| record.revision) != *revision {
            return false;
        }
        match (change, present) {
            (_, Some(present)) if !present.allows(change) => return false,
            (VolumeChange::Current { copy, stack }, present) => {
                let Some(new) = self.new_volume_record(at, key, copy) else { return false };
                // A copy gets its data before its jobs, which may never mount all of it.
                let stack = stack.clone().or_else(|| self.copy_with_job(&key.job).map(|copy| copy.name));
                let mut record = VolumeRecord { stack, ..new };
                match present {
                    Some(present) if present.copy.node == copy.node => {
                        record.set_aside_from = present.set_aside_from;
                        record.renaming = present.renaming;
                        record.mirror = present.mirror;
                        // A disk image that is not mounted shows no volumes.
                        if record.mirror.is_some() && copy.names.is_empty() {
                            record.copy.names = present.copy.names;
                        }
                    }
                    Some(present) => self.set_aside(at, key, present),
                    None => {}
                }
                self.volumes.records.insert(key.clone(), Arc::new(record));
            }
            (VolumeChange::Moved(copy), Some(present)) => {
                let Some(new) = self.new_volume_record(at, key, copy) else { return false };
                let record =
                    VolumeRecord { stack: present.stack, set_aside_from: present.set_aside_from, ..new };
                self.volumes.records.insert(key.clone(), Arc::new(record));
            }
            (VolumeChange::Outdated(copy), Some(present)) if present.copy.node != copy.node => {
                let Some(outdated) = self.new_volume_record(at, key, copy) else { return false };
                let aside = self.name_for_setting_aside(key);
                let record = VolumeRecord { set_aside_from: Some(key.clone()), ..outdated };
                self.volumes.insert_renamed(key, aside, record);
                self.volumes
                    .records
                    .insert(key.clone(), Arc::new(VolumeRecord { revision: at.index, ..present }));
            }
            (VolumeChange::Renamed, Some(present)) => {
                self.volumes.end_renames(key);
                let record = VolumeRecord { renaming: false, revision: at.index, ..present };
                self.volumes.records.insert(key.clone(), Arc::new(record));
            }
            (VolumeChange::HandOver(to), Some(_)) => return self.rename_volumes(at, key, to).is_ok(),
            (VolumeChange::Forget, Some(_)) => self.volumes.remove(key),
            _ => return false,
        }
        true
    }

    /// Creates a record for `copy`. Returns `None` if its node is not a member, or still has to rename the
    /// volumes with this name.
    fn new_volume_record(
        &self,
        at: &Context<'_>,
        key: &VolumeKey,
        copy: &VolumeCopy,
    ) -> Option<VolumeRecord> {
        let member = self.roster.get(&copy.node)?;
        self.volumes.new_name(key, copy.node).is_none().then(|| VolumeRecord {
            copy: copy.clone(),
            node_name: member.name.clone(),
            stack: None,
            set_aside_from: None,
            earlier_names: self.volumes.get(key).map(|it| it.earlier_names.clone()).unwrap_or_default(),
            renaming: false,
            rights: self.volumes.get(key).map(|present| present.rights.clone()).unwrap_or_default(),
            images: self.volumes.get(key).map(|present| present.images.clone()).unwrap_or_default(),
            mirror: None,
            revision: at.index,
        })
    }

    /// Keeps volumes that are no longer those of `key` under a name of their own. Volumes on a removed node are only forgotten:
    /// the cell cannot reach them any more.
    fn set_aside(&mut self, at: &Context<'_>, key: &VolumeKey, record: VolumeRecord) {
        if !self.has_copy_in_cell(&record) {
            if let Some(mirror) = &record.mirror {
                self.volumes.mirrored.remove(&mirror.id);
            }
            return self.volumes.end_renames(key);
        }
        let aside = self.name_for_setting_aside(key);
        let record =
            VolumeRecord { stack: None, set_aside_from: Some(key.clone()), revision: at.index, ..record };
        self.volumes.insert_renamed(key, aside, record);
    }

    /// Whether a member of the cell has the volumes, or a copy of their disk image.
    fn has_copy_in_cell(&self, record: &VolumeRecord) -> bool {
        let holders = record.mirror.iter().flat_map(Mirror::holders);
        holders.chain([record.copy.node]).any(|node| self.roster.contains_key(&node))
    }

    /// Returns the first of `JOB-old-1`, `JOB-old-2`, … that no job or volume uses.
    fn name_for_setting_aside(&self, key: &VolumeKey) -> VolumeKey {
        let stem: String = key.job.name.chars().take(MAX_STEM_BYTES).collect();
        let mut number = 1_u32;
        loop {
            let job = JobKey { owner: key.job.owner.clone(), name: format!("{stem}-old-{number}") };
            let aside = VolumeKey { job, index: key.index };
            if self.volumes.is_free(&aside) && !self.jobs.contains_key(&aside.job) {
                return aside;
            }
            number += 1;
        }
    }

    fn rename_volumes(
        &mut self,
        at: &Context<'_>,
        from: &VolumeKey,
        to: &VolumeKey,
    ) -> Result<Answer, Refusal> {
        let mut record = self.volume_record(from)?;
        if from.job.owner != to.job.owner || !is_label(&to.job.name) {
            return Err(Refusal::invalid(format_args!("{to} is not a task of {}", from.job.owner)));
        }
        // The removal of a copy must delete only what the copy has created.
        if let Some(copy) = self.copy_with_job(&to.job)
            && self.copy_with_job(&from.job).as_ref() != Some(&copy)
        {
            let message =
                format!("{to} belongs to {copy}, which is a copy and cannot take over other volumes");
            return Err(Refusal::conflict(message, "`covey volume restore --into` copies the data instead"));
        }
        // The jobs of a Compose file are called STACK-SERVICE.
        let stack = record.stack.clone().filter(|stack| to.job.name.starts_with(&format!("{stack}-")));
        // Services that share the volumes of a stack find them again, as long as the volumes stay in the stack.
        if let Some(user) = self.user_of_volumes(from).filter(|user| user == from || stack.is_none()) {
            let message = format_args!("{user} uses these volumes, and would start again with empty ones");
            return Err(Refusal::conflict(message, &format!("stop it first: covey stop {user}")));
        }
        if self.volumes.get(to).is_some_and(|record| record.copy.node != VolumeCopy::NOT_RESTORED) {
            let hint = format!("set them aside first: covey stop {to} && covey volume start-empty {to}");
            return Err(Refusal::conflict(format_args!("{to} has volumes already"), &hint));
        }
        if let Some(node) = self.volumes.renaming_nodes(to).find(|node| *node == record.copy.node) {
            let message =
                format_args!("{} has not set aside the earlier volumes of {to} yet", self.member_name(node));
            return Err(Refusal::conflict(message, "repeat the command when that node is running"));
        }
        if self.has_releases() && record.set_aside_from.is_none() {
            record.remember_name(from, to, at.ms);
        }
        self.volumes.records.remove(from);
        let record = VolumeRecord { stack, set_aside_from: None, revision: at.index, ..record };
        self.volumes.insert_renamed(from, to.clone(), record);
        Ok(CHANGED)
    }

    fn forget_volumes(
        &mut self,
        at: &Context<'_>,
        key: &VolumeKey,
        node: NodeId,
        names: &BTreeSet<String>,
    ) -> Answer {
        let Some(mut record) = self.volumes.get(key).filter(|record| record.copy.node == node).cloned()
        else {
            return UNCHANGED;
        };
        // Before the first report, the record does not show which other volumes the disk image holds.
        if record.mirror.is_some() && record.copy.names.is_empty() && !names.is_empty() {
            record.copy.names = self.mounted_volumes(key);
        }
        record.copy.names.retain(|name| !names.contains(name));
        record.revision = at.index;
        if record.copy.names.is_empty() {
            if let Some(mirror) = &record.mirror {
                self.discard_copies(mirror.id, mirror.holders());
            }
            self.volumes.remove(key);
        } else {
            self.volumes.records.insert(key.clone(), Arc::new(record));
        }
        CHANGED
    }

    /// Makes a job from a snapshot wait until its volumes are restored too. Otherwise it would start with
    /// empty ones.
    pub(crate) fn await_restored_volumes(&mut self, at: &Context<'_>, name: &JobKey) {
        let Some(record) = self.jobs.get(name).filter(|record| !record.is_system()).cloned() else { return };
        let Ok(job) = record.job() else { return };
        for index in (0..record.count()).take(MAX_AWAITED_INDEXES) {
            let container = &job.template(index).container;
            let key = container.volume_key(name, index);
            let needed =
                container.kept_volumes().filter(|name| *name != STAY_VOLUME && !container.is_cache(name));
            let names: BTreeSet<String> = needed.map(String::from).collect();
            // The service may have been renamed since the snapshot. It then gets the volumes back from its successor.
            let is_in_stack = container.stack.is_some()
                && self.volumes.of_owner(&name.owner).any(|(_, record)| {
                    record.stack == container.stack
                        && container.stack_volumes().any(|name| record.copy.names.contains(name))
                });
            if names.is_empty() || is_in_stack || self.volumes.get(&key).is_some() {
                continue;
            }
            let record = VolumeRecord {
                copy: VolumeCopy { node: VolumeCopy::NOT_RESTORED, generation: Generation::default(), names },
                node_name: "none".into(),
                stack: container.stack_of_volumes().cloned(),
                set_aside_from: None,
                earlier_names: Vec::new(),
                renaming: false,
                rights: BTreeSet::new(),
                images: Vec::new(),
                mirror: None,
                revision: at.index,
            };
            self.volumes.records.insert(key, Arc::new(record));
        }
        self.protect_volumes_of_job(name);
    }

    /// Forgets the volumes on a node that was removed, unless a job still exists that would otherwise start without them.
    pub(crate) fn forget_unused_volumes_on(&mut self, node: NodeId) {
        let before = self.volumes.clone();
        for (key, record) in before.iter() {
            if record.copy.node == node {
                self.volumes.end_renames(key);
            } else if record.mirror.iter().flat_map(Mirror::holders).all(|holder| holder != node) {
                continue;
            }
            let is_needed = self.jobs.contains_key(&key.job) || !self.mounted_volumes(key).is_empty();
            if !is_needed && !self.has_copy_in_cell(record) {
                self.volumes.remove(key);
            }
        }
        self.volumes.forget_copies_on(node);
    }

    /// The tasks whose only current volumes are on a node, as `OWNER/JOB/INDEX`.
    pub fn tasks_with_volumes_on(&self, node: NodeId) -> Vec<String> {
        let is_only_copy = |record: &VolumeRecord| record.mirror.as_ref().is_none_or(|it| !it.pair.in_sync);
        let on_node = self.volumes.on_node(node);
        on_node.iter().filter(|(_, record)| is_only_copy(record)).map(|(key, _)| key.to_string()).collect()
    }
}
