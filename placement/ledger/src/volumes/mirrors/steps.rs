//! Applies the steps of mirrors.

use std::sync::Arc;

use model::{
    error::Refusal,
    ids::{Generation, NodeId},
    mirror::{Epoch, MirrorId, Position},
    volume::VolumeKey,
};

use super::{MAX_MIRRORS, MAX_TENANT_MIRRORS, Mirror, MirrorChange, MirrorStep, Pair, PairChange, Verified};
use crate::{
    Answer, Ledger, VolumeCopy, VolumeRecord,
    answer::{CHANGED, UNCHANGED},
    context::Context,
};

/// No mirror is created while this many copies wait to be deleted.
const MAX_DISCARDS: usize = 10 * MAX_MIRRORS;

const LIST_HINT: &str = "`covey volume ls` shows where the copies are";

impl Ledger {
    pub(crate) fn step_mirror(&mut self, at: &Context<'_>, step: &MirrorStep) -> Result<Answer, Refusal> {
        let is_awaited = step.change.is_by_user() || matches!(step.change, MirrorChange::Create { .. });
        match self.try_mirror_step(at, step) {
            Err(_) if !is_awaited => Ok(UNCHANGED),
            result => result,
        }
    }

    fn try_mirror_step(&mut self, at: &Context<'_>, step: &MirrorStep) -> Result<Answer, Refusal> {
        let key = &step.key;
        // The key must match too, because it decides the rights of a user.
        let present = self.volumes.mirror(step.id).filter(|(holder, _)| *holder == key);
        let mirror = match (step.change, present.map(|(_, mirror)| mirror.clone())) {
            (MirrorChange::Discarded(node), _) => {
                return Ok(Answer::done(Arc::make_mut(&mut self.volumes.discards).remove(&(node, step.id))));
            }
            (MirrorChange::Create { .. } | MirrorChange::SetAside { .. }, _)
                if self.volumes.mirror(step.id).is_some() =>
            {
                return Ok(UNCHANGED);
            }
            (MirrorChange::Create { node, bytes, as_of }, _) => {
                self.check_new_mirror(step, node, as_of)?;
                Some(Mirror::new(step.id, Pair::new(node), bytes, at.ms))
            }
            (MirrorChange::SetAside { node, bytes, epoch }, _) => {
                self.check_may_hold_copies(node)?;
                let revision = epoch.0.saturating_add(1);
                let pair = Pair { epoch: Epoch(revision), revision, ..Pair::new(node) };
                let mirror = Mirror { has_diverged: true, ..Mirror::new(step.id, pair, bytes, at.ms) };
                return Ok(self.record_diverged_copy(at, key, mirror));
            }
            (_, None) => {
                return Err(Refusal::not_found(format_args!("{key} has no mirrored volumes"), LIST_HINT));
            }
            (MirrorChange::Remove { revision }, Some(mirror)) => {
                // Otherwise another copy may be newer than the files that were copied out.
                if revision != mirror.pair.revision || mirror.pair.in_doubt {
                    return Err(copies_changed(key));
                }
                self.discard_copies(mirror.id, mirror.holders());
                None
            }
            (MirrorChange::Pair { revision, change }, Some(mut mirror)) => {
                self.check_pair_change(key, &mirror, change)?;
                let pair = mirror.pair.changed(revision, change);
                let pair = pair.ok_or_else(|| copies_changed(key))?;
                debug_assert!(pair.revision > revision, "each change of a pair has a new revision");
                debug_assert!(!pair.in_sync || pair.secondary.is_some(), "only a secondary can be in sync");
                debug_assert!(!(pair.in_sync && pair.in_doubt), "a pair in doubt is never in sync");
                match change {
                    PairChange::Begin(from) if from < mirror.acknowledged => return Ok(UNCHANGED),
                    PairChange::Begin(from) => mirror.history.begin(pair.epoch, from),
                    PairChange::ForcePrimary(_) => mirror.acknowledged = Position::default(),
                    _ => {}
                }
                Some(self.replace_pair(at, mirror, pair))
            }
            (MirrorChange::Acknowledged(position), Some(mirror)) => {
                Some(Mirror { acknowledged: mirror.required_position([position]), ..mirror })
            }
            (MirrorChange::Verified { revision, differing_bytes }, Some(mirror)) => Some(Mirror {
                verified: Some(Verified { at_ms: at.ms, revision, differing_bytes }),
                ..mirror
            }),
            (MirrorChange::Grow(bytes), Some(mirror)) => {
                Some(Mirror { bytes: bytes.max(mirror.bytes), ..mirror })
            }
            (MirrorChange::HandOver(on), Some(mirror)) => {
                Some(Mirror { handing_over: on && mirror.pair.in_sync, ..mirror })
            }
            (MirrorChange::MoveTo(target), Some(mirror)) => {
                target.map_or(Ok(()), |node| self.check_may_hold_copies(node))?;
                Some(Mirror { move_to: target.filter(|node| *node != mirror.pair.primary), ..mirror })
            }
        };
        Ok(self.store_mirror(at, step, mirror))
    }

    /// The most disk images that an owner may have.
    pub(crate) fn max_mirrors(&self, owner: &str) -> usize {
        if self.ceilings_of(owner).is_some() { MAX_TENANT_MIRRORS } else { MAX_MIRRORS }
    }

    fn check_new_mirror(&self, step: &MirrorStep, node: NodeId, as_of: u64) -> Result<(), Refusal> {
        let MirrorStep { key, id, .. } = step;
        self.check_may_hold_copies(node)?;
        // A late repetition of the request must not bring back a mirror that has ended.
        let record = self.volumes.get(key).filter(|record| record.revision <= as_of);
        let has_plain_volumes =
            record.is_some_and(|record| record.copy.node == node && record.mirror.is_none());
        if !has_plain_volumes || self.volumes.discards().any(|(_, discarded)| discarded == *id) {
            return Err(copies_changed(key));
        }
        if self.volumes.mirrored.len() >= MAX_MIRRORS || self.volumes.discards.len() >= MAX_DISCARDS {
            return Err(Refusal::conflict(
                format_args!("the cell has too many mirrored volumes (the limit is {MAX_MIRRORS} tasks)"),
                "delete unused volumes with `covey volume rm`, and remove nodes that will not return",
            ));
        }
        let owner = &key.job.owner;
        let most = self.max_mirrors(owner);
        if self.volumes.mirrored.values().filter(|other| other.job.owner == *owner).count() >= most {
            return Err(too_many_mirrors(owner, most));
        }
        Ok(())
    }

    /// A kernel mounts what the other node wrote, so workers hold no copies (PROTOCOL mirror-placement).
    fn check_may_hold_copies(&self, node: NodeId) -> Result<(), Refusal> {
        if self.roster.contains_key(&node) && !self.is_worker(node) {
            return Ok(());
        }
        let node = self.member_name(node);
        Err(Refusal::conflict(
            format_args!("{node} cannot hold mirrored volumes: it is a worker, or has left the cell"),
            "choose a full node",
        ))
    }

    /// Checks the node that gains a role. The pair itself checks the rules of the protocol.
    fn check_pair_change(&self, key: &VolumeKey, mirror: &Mirror, change: PairChange) -> Result<(), Refusal> {
        let node = match change {
            PairChange::SetSecondary(node) | PairChange::ForcePrimary(node) => Some(node),
            PairChange::Promote | PairChange::MarkInSync => mirror.pair.secondary,
            PairChange::MarkOutOfSync | PairChange::Restart | PairChange::Confirm | PairChange::Begin(_) => {
                None
            }
        };
        let Some(node) = node else { return Ok(()) };
        self.check_may_hold_copies(node)?;
        // A recovery may have lost the entry that gave the node its copy.
        let may_have_copy = mirror.pair.in_doubt || mirror.holders().any(|holder| holder == node);
        let needs_copy = !matches!(change, PairChange::SetSecondary(_));
        if self.volumes.is_discarded(node, mirror.id) || (needs_copy && !may_have_copy) {
            let node = self.member_name(node);
            return Err(Refusal::conflict(
                format_args!("{node} has no copy of the volumes of {key}"),
                LIST_HINT,
            ));
        }
        Ok(())
    }

    /// Gives the mirror a new pair, and discards the former copies once the secondary is in sync.
    fn replace_pair(&mut self, at: &Context<'_>, mut mirror: Mirror, pair: Pair) -> Mirror {
        mirror.set_pair(pair, at.ms);
        mirror.former.retain(|node, _| self.roster.contains_key(node));
        if pair.in_sync {
            self.discard_copies(mirror.id, std::mem::take(&mut mirror.former).into_keys());
        }
        mirror
    }

    /// Records a copy of the volumes of `key` as volumes that were set aside (PROTOCOL mirror-divergence).
    fn record_diverged_copy(&mut self, at: &Context<'_>, key: &VolumeKey, mirror: Mirror) -> Answer {
        let node = mirror.pair.primary;
        // A late repetition of the request must not bring back a copy that a user has deleted.
        if self.volumes.is_discarded(node, mirror.id) {
            return UNCHANGED;
        }
        let aside = self.name_for_setting_aside(key);
        self.volumes.mirrored.insert(mirror.id, aside.clone());
        let original = self.volumes.get(key);
        let names = original.map(|record| record.copy.names.clone()).unwrap_or_default();
        let record = VolumeRecord {
            images: Vec::new(),
            copy: VolumeCopy { node, generation: Generation::default(), names },
            node_name: self.member_name(node),
            stack: None,
            set_aside_from: Some(key.clone()),
            earlier_names: Vec::new(),
            renaming: false,
            rights: original.map(|record| record.rights.clone()).unwrap_or_default(),
            mirror: Some(mirror),
            revision: at.index,
        };
        self.volumes.records.insert(aside, Arc::new(record));
        CHANGED
    }

    /// Asks those of the nodes that are still members to delete their copies.
    pub(crate) fn discard_copies(&mut self, id: MirrorId, nodes: impl Iterator<Item = NodeId>) {
        let members = nodes.filter(|node| self.roster.contains_key(node));
        Arc::make_mut(&mut self.volumes.discards).extend(members.map(|node| (node, id)));
    }

    /// Stores a mirror in its record, and moves the record to the primary.
    fn store_mirror(&mut self, at: &Context<'_>, step: &MirrorStep, mirror: Option<Mirror>) -> Answer {
        let MirrorStep { key, id, .. } = step;
        let Some(mut record) = self.volumes.get(key).filter(|record| record.mirror != mirror).cloned() else {
            return UNCHANGED;
        };
        let primary = mirror.as_ref().map_or(record.copy.node, |mirror| mirror.pair.primary);
        // A new revision voids the updates that the placer has decided on for the earlier record.
        if primary != record.copy.node || mirror.is_some() != record.mirror.is_some() {
            record.revision = at.index;
        }
        if primary != record.copy.node {
            record.copy.node = primary;
            record.node_name = self.member_name(primary);
            // The new primary mounts the disk image under its present name.
            record.renaming = false;
            self.volumes.end_renames(key);
        }
        if mirror.is_some() {
            self.volumes.mirrored.insert(*id, key.clone());
        } else {
            self.volumes.mirrored.remove(id);
        }
        record.mirror = mirror;
        self.volumes.records.insert(key.clone(), Arc::new(record));
        CHANGED
    }

    /// Rejects turning a node into a worker while it has a copy.
    pub(crate) fn check_holds_no_mirror(&self, node: NodeId) -> Result<(), Refusal> {
        match self.volumes.mirrors().find(|(_, mirror)| mirror.holders().any(|holder| holder == node)) {
            Some((key, _)) => {
                let node = self.member_name(node);
                Err(Refusal::conflict(
                    format_args!(
                        "{node} cannot become a worker: it has a copy of the mirrored volumes of {key}"
                    ),
                    &format!(
                        "drain {node}, and wait until `covey volume ls` shows both copies on other nodes"
                    ),
                ))
            }
            None => Ok(()),
        }
    }
}

fn copies_changed(key: &VolumeKey) -> Refusal {
    Refusal::conflict(
        format_args!("the copies of the volumes of {key} have changed in the meantime"),
        "check `covey volume ls`, and try again",
    )
}

pub(super) fn too_many_mirrors(owner: &str, most: usize) -> Refusal {
    Refusal::conflict(
        format_args!("`{owner}` may have at most {most} tasks with mirrored volumes"),
        "use `copies = 2` for fewer tasks, or delete unused volumes with `covey volume rm`",
    )
}
