//! The ledger's records of mirrored volumes (`copies = 2`).
//!
//! A [`Mirror`] is part of a task's volume record, whose node is always the primary. It follows the record
//! when the volumes are renamed or set aside. A node deletes its copy of a disk image only when the ledger
//! lists that copy as a *discard*.

mod steps;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::{JobKey, NodeId},
    job::{Job, Template, document::StoredJob, quantity::format_bytes},
    mirror::{Epoch, MirrorId, Position},
    volume::VolumeKey,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::steps::too_many_mirrors;
use super::Volumes;
use crate::{
    Ledger,
    level::{self, LEVEL_2_1},
};

pub use model::mirror::{History, Pair, PairChange};

/// The most disk images in a cell.
pub const MAX_MIRRORS: usize = 1_000;

/// The most disk images of one tenant. Each needs processes and a loop device outside the tenant's cgroup.
pub const MAX_TENANT_MIRRORS: usize = 32;

/// How often the copies of a disk image are compared.
const VERIFICATION_INTERVAL_MS: u64 = 7 * 24 * 3_600_000;

/// The disk image that holds the named volumes of one task.
#[serde_with::skip_serializing_none]
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Mirror {
    pub id: MirrorId,
    pub pair: Pair,
    /// The size that both copies should have. It never decreases.
    pub bytes: u64,
    /// Since when the secondary has been out of sync or missing, in milliseconds since 1970.
    pub out_of_sync_since_ms: Option<u64>,
    /// Replaced secondaries, and since when each has been out of sync. They keep their copies until the new
    /// secondary is in sync.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former: BTreeMap<NodeId, u64>,
    /// The node that a user wants to become the primary.
    pub move_to: Option<NodeId>,
    /// Whether the primary must unmount, so that the secondary can take over (PROTOCOL mirror-handover).
    pub handing_over: bool,
    /// A copy that has not reached this position lacks acknowledged writes (PROTOCOL mirror-position).
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub acknowledged: Position,
    #[serde(default, skip_serializing_if = "History::is_empty")]
    pub history: History,
    /// The last comparison of the copies that has finished.
    pub verified: Option<Verified>,
    /// Whether this was a copy of another mirror, which lacks some of its writes (PROTOCOL mirror-divergence).
    pub has_diverged: bool,
}

/// The result of a comparison of the two copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verified {
    /// When the comparison finished, in milliseconds since 1970.
    pub at_ms: u64,
    /// The revision of the pair that was compared.
    pub revision: u64,
    /// The total size of the blocks that differ.
    pub differing_bytes: u64,
}

/// A change of one mirror.
///
/// The ledger ignores a step of the placer or a node that is no longer valid. It rejects an invalid step of
/// a user, and an invalid `Create`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MirrorStep {
    pub key: VolumeKey,
    pub id: MirrorId,
    pub change: MirrorChange,
}

/// What a [`MirrorStep`] changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MirrorChange {
    /// The node with the volumes has built a disk image from them (PROTOCOL mirror-conversion).
    /// It fails if their record has changed after the ledger index `as_of`.
    Create { node: NodeId, bytes: u64, as_of: u64 },
    /// The primary's node has copied the files out of the disk image, at this revision of the pair.
    Remove { revision: u64 },
    /// Changes the pair, if it still has this revision.
    Pair { revision: u64, change: PairChange },
    /// Raises the size to this number of bytes.
    Grow(u64),
    /// Begins or cancels a handover.
    HandOver(bool),
    /// A user asks for another primary, or cancels that request.
    MoveTo(Option<NodeId>),
    /// The node has deleted its copy. The step's key is ignored.
    Discarded(NodeId),
    /// The placer has learned that the primary has acknowledged the writes up to this position.
    Acknowledged(Position),
    /// The primary has compared the copies, at this revision of the pair.
    Verified { revision: u64, differing_bytes: u64 },
    /// The node has a copy of the step's volumes with writes that the primary lacks, and has given that copy the
    /// step's id. It becomes a mirror of its own, under another name. `epoch` is the one that the copy has stored.
    SetAside { node: NodeId, bytes: u64, epoch: Epoch },
}

impl MirrorChange {
    /// The lowest level at which a ledger accepts this change.
    pub fn level(&self) -> u32 {
        match self {
            Self::Acknowledged(_)
            | Self::Verified { .. }
            | Self::SetAside { .. }
            | Self::Pair { change: PairChange::Begin(_), .. } => LEVEL_2_1,
            _ => level::first(),
        }
    }

    /// Whether users may propose this change.
    pub fn is_by_user(&self) -> bool {
        matches!(self, Self::MoveTo(_) | Self::Pair { change: PairChange::ForcePrimary(_), .. })
    }
}

impl Mirror {
    /// A mirror that has only the copy of its primary so far. `now_ms` is in milliseconds since 1970.
    pub fn new(id: MirrorId, pair: Pair, bytes: u64, now_ms: u64) -> Mirror {
        Mirror {
            id,
            pair,
            bytes,
            out_of_sync_since_ms: Some(now_ms),
            former: BTreeMap::new(),
            move_to: None,
            handing_over: false,
            acknowledged: Position::default(),
            history: History::default(),
            verified: None,
            has_diverged: false,
        }
    }

    /// The position that every current copy has reached, given the acknowledged positions that some copies know.
    /// Those of earlier epochs do not count, because a user may have given those writes up.
    pub fn required_position(&self, witnessed: impl IntoIterator<Item = Position>) -> Position {
        let current = witnessed.into_iter().filter(|position| position.epoch == self.pair.epoch);
        current.fold(self.acknowledged, Position::max)
    }

    /// Whether the copies should be compared (PROTOCOL mirror-verification). `now_ms` is in milliseconds since 1970.
    pub fn is_verification_due(&self, now_ms: u64) -> bool {
        let is_outdated = |last: Verified| {
            let may_be_repaired = last.differing_bytes > 0 && last.revision != self.pair.revision;
            may_be_repaired || now_ms.abs_diff(last.at_ms) >= VERIFICATION_INTERVAL_MS
        };
        self.pair.in_sync && self.verified.is_none_or(is_outdated)
    }

    /// How much the last comparison has found to differ between two copies that are otherwise in sync.
    pub fn differing_bytes(&self) -> Option<u64> {
        let bytes = self.verified?.differing_bytes;
        (self.pair.in_sync && bytes > 0).then_some(bytes)
    }

    /// The nodes that may have a copy: the primary, the secondary and the former secondaries.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        [self.pair.primary].into_iter().chain(self.pair.secondary).chain(self.former.keys().copied())
    }

    /// Replaces the pair, and updates the fields that depend on it.
    fn set_pair(&mut self, pair: Pair, now_ms: u64) {
        let old = std::mem::replace(&mut self.pair, pair);
        let since_ms = self.out_of_sync_since_ms.unwrap_or(now_ms);
        // Each copy that is not the primary keeps its own age, whichever role it gets.
        self.former.extend(old.secondary.map(|node| (node, since_ms)));
        self.former.insert(old.primary, now_ms);
        self.former.remove(&pair.primary);
        let secondary_since_ms = pair.secondary.and_then(|node| self.former.remove(&node));
        self.out_of_sync_since_ms = (!pair.in_sync).then_some(secondary_since_ms.unwrap_or(since_ms));
        self.move_to.take_if(|node| *node == pair.primary);
        self.handing_over = false;
    }
}

impl Volumes {
    /// All mirrors, by id.
    pub fn mirrors(&self) -> impl Iterator<Item = (&VolumeKey, &Mirror)> {
        self.mirrored.keys().filter_map(|id| self.mirror(*id))
    }

    /// The mirror with this id, and the task that it belongs to now.
    pub fn mirror(&self, id: MirrorId) -> Option<(&VolumeKey, &Mirror)> {
        let key = self.mirrored.get(&id)?;
        Some((key, self.get(key)?.mirror.as_ref()?))
    }

    /// The copies that their nodes should delete.
    pub fn discards(&self) -> impl Iterator<Item = (NodeId, MirrorId)> + use<'_> {
        self.discards.iter().copied()
    }

    /// Whether the node should delete its copy. It cannot get a role in the pair until it has done so.
    pub fn is_discarded(&self, node: NodeId, id: MirrorId) -> bool {
        self.discards.contains(&(node, id))
    }

    /// Puts all pairs in doubt (PROTOCOL mirror-after-recovery). `generations` is by how much the recovery
    /// raises the cell generation.
    pub(crate) fn recover_mirrors(&mut self, generations: u64, now_ms: u64) {
        self.change_mirrors(|mirror| {
            // A skipped generation may have used revisions and epochs too.
            let pair = (0..generations).fold(mirror.pair, |pair, _| pair.recovered());
            mirror.set_pair(pair, now_ms);
        });
        // In the lost entries, a node may have deleted its copy, received a new one, and become the primary.
        Arc::make_mut(&mut self.discards).retain(|(_, id)| !self.mirrored.contains_key(id));
    }

    /// Stops waiting for a removed node. It keeps its role in a pair until the placer has replaced it.
    pub(super) fn forget_copies_on(&mut self, node: NodeId) {
        self.change_mirrors(|mirror| {
            mirror.former.remove(&node);
            mirror.move_to.take_if(|target| *target == node);
            mirror.handing_over &= mirror.pair.secondary != Some(node);
        });
        Arc::make_mut(&mut self.discards).retain(|(holder, _)| *holder != node);
    }

    pub(crate) fn change_mirrors(&mut self, change: impl Fn(&mut Mirror)) {
        let keys: Vec<VolumeKey> = self.mirrored.values().cloned().collect();
        for key in keys {
            let record = self.records.get_mut(&key).map(Arc::make_mut);
            if let Some(mirror) = record.and_then(|record| record.mirror.as_mut()) {
                change(mirror);
            }
        }
    }
}

// Checks submitted jobs against the mirrors in the ledger, and against the jobs that share their volumes.

fn has_copies(document: &Value) -> bool {
    StoredJob::new(document).has_mirrored_volume()
}

/// The job named by `volumes_of`, if this job also has a host path with `stay`.
fn pinned_holder(document: &Value) -> Option<&str> {
    let job = StoredJob::new(document);
    job.volumes_of().next().filter(|_| job.has_staying_path())
}

fn lowers_a_size(before: &Template, after: &Template) -> bool {
    let old = before.container.mirror_sizes();
    let new = after.container.mirror_sizes();
    old.into_iter().any(|(name, was)| new.get(name).is_some_and(|size| *size < was))
}

impl Ledger {
    /// Checks jobs of one owner that are submitted together.
    pub(crate) fn check_mirrors(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        for &(key, document) in jobs.iter().filter(|(_, document)| has_copies(document)) {
            // The submission itself rejects an invalid document.
            let Ok(job) = Job::from_document(document) else { continue };
            let checked = self.check_mirror_count(key, &job).and_then(|()| self.check_image_sizes(key, &job));
            checked.map_err(|why| why.of_job(&key.name))?;
        }
        let concerned =
            jobs.iter().find(|(_, document)| has_copies(document) || pinned_holder(document).is_some());
        concerned.map_or(Ok(()), |(key, _)| self.check_sharers(&key.owner, jobs))
    }

    /// Reports early what `MirrorChange::Create` would reject.
    fn check_mirror_count(&self, key: &JobKey, job: &Job) -> Result<(), Refusal> {
        let most = self.max_mirrors(&key.owner);
        let others =
            self.volumes.mirrors().filter(|(held, _)| held.job.owner == key.owner && held.job != *key);
        let own =
            (0..job.max_count()).filter(|index| job.template(*index).container.mirror_bytes().is_some());
        if others.count() + own.take(most + 1).count() > most {
            return Err(too_many_mirrors(&key.owner, most));
        }
        Ok(())
    }

    /// Rejects a job whose volumes are smaller than their disk image. An update of a mirrored job is only
    /// checked if it lowers a size, because a rollback or a removed volume leaves the image larger.
    fn check_image_sizes(&self, key: &JobKey, job: &Job) -> Result<(), Refusal> {
        let old = self.jobs.get(key).filter(|record| record.stored().has_mirrored_volume());
        let old = old.and_then(|record| record.job().ok());
        for (held, record) in self.volumes.of_job(key).filter(|(held, _)| held.index < job.max_count()) {
            let Some(mirror) = &record.mirror else { continue };
            let container = &job.template(held.index).container;
            let needs_check = match &old {
                Some(old) => lowers_a_size(old.template(held.index), job.template(held.index)),
                None => record.copy.names.iter().all(|name| container.kept_volumes().any(|own| own == name)),
            };
            if needs_check && container.mirror_bytes().is_some_and(|bytes| bytes < mirror.bytes) {
                let size = format_bytes(mirror.bytes);
                return Err(Refusal::invalid(format_args!(
                    "the mirrored volumes of {held} cannot shrink below {size}"
                ))
                .with_hint("raise their `size`, or delete their data with `covey volume rm`"));
            }
        }
        Ok(())
    }

    /// A task that shares mirrored volumes fails over with them, and would leave its host paths behind.
    fn check_sharers(&self, owner: &str, submitted: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        let mut documents: BTreeMap<&JobKey, &Value> = BTreeMap::new();
        for (key, record) in self.jobs_of(owner).filter(|(_, record)| !record.is_ended()) {
            documents.insert(key, &record.document);
        }
        documents.extend(submitted.iter().copied());
        let mirrored = documents.iter().filter(|(_, document)| has_copies(document));
        let mirrored: BTreeSet<&str> = mirrored.map(|(key, _)| key.name.as_str()).collect();
        for (job, document) in documents {
            if let Some(holder) = pinned_holder(document).filter(|holder| mirrored.contains(holder)) {
                return Err(Refusal::conflict(
                    format_args!(
                        "{job} has `stay`, but must fail over with the mirrored volumes of {holder}"
                    ),
                    "remove `stay`, or keep that data in a named volume",
                ));
            }
        }
        Ok(())
    }
}
