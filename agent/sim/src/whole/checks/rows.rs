//! No acknowledged row is lost without a report, and each volume has one writer.
//!
//! A mirrored volume may lack rows only if a user has accepted that, or if a disk was reverted and no surviving record
//! shows it. A copy that still has such rows must then be set aside. A plain volume may lack only the rows that a revert
//! has taken from its own disk.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::event::RunId;
use ledger::{Ledger, Mirror};
use model::{
    ids::{Generation, NodeId},
    mirror::{Epoch, MirrorId, Position},
    volume::VolumeKey,
};

use super::CheckResult;
use crate::whole::storage::disk::{DataDisk, Row};

type Disks = BTreeMap<NodeId, DataDisk>;

#[derive(Default)]
pub(in crate::whole) struct Rows {
    mirrored: BTreeMap<MirrorId, MirroredRows>,
    plain: BTreeMap<VolumeKey, PlainRows>,
    /// Whether a disk was reverted while the other copy or the ledger may not have known better.
    pub(in crate::whole) may_miss_revert: bool,
    /// The copies that a revert has brought back. Their node may restart them, although the task has moved away since.
    revived: BTreeSet<(NodeId, Generation)>,
    /// The rows that the primary lacks, each with a node whose copy has it and knows that it was acknowledged.
    kept: BTreeMap<Row, NodeId>,
    has_lost_rows: bool,
    pub(in crate::whole) acknowledged: u32,
}

#[derive(Default)]
struct MirroredRows {
    acknowledged: BTreeMap<Row, Position>,
    /// The newest epoch that was mounted, and the rows that it began with.
    epoch: Epoch,
    inherited: BTreeSet<Row>,
    /// A user has given up the writes of the epochs up to this one.
    given_up: Epoch,
}

#[derive(Default)]
struct PlainRows {
    acknowledged: BTreeSet<Row>,
    /// The newest generation that has started, and its node.
    writer: Option<(Generation, NodeId)>,
}

impl Rows {
    pub(super) fn acknowledges_mirrored(
        &mut self,
        id: MirrorId,
        row: Row,
        position: Position,
    ) -> CheckResult {
        self.acknowledged += 1;
        let rows = self.mirrored.entry(id).or_default();
        // An acknowledgement may arrive after a failover, but only for a row that the successor has.
        if position.epoch >= rows.epoch || rows.inherited.contains(&row) {
            rows.acknowledged.insert(row, position);
        } else if position.epoch <= rows.given_up || self.may_miss_revert {
            self.has_lost_rows = true;
        } else {
            return Err(format!(
                "two writers: {id} acknowledges {position:?} after epoch {} began",
                rows.epoch
            )
            .into());
        }
        Ok(())
    }

    pub(super) fn mounts_mirror(&mut self, node: NodeId, mirror: &Mirror, disks: &Disks) -> CheckResult {
        let image = |disk: &DataDisk| Some(disk.copies.get(&mirror.id)?.image.as_ref()?.medium().clone());
        let medium = image(&disks[&node]).unwrap();
        let rows = self.mirrored.entry(mirror.id).or_default();
        if medium.stored.epoch < rows.epoch {
            return Ok(());
        }
        rows.epoch = medium.stored.epoch;
        rows.inherited = medium.cached.rows();
        let missing = rows.acknowledged.extract_if(.., |row, _| !rows.inherited.contains(row));
        for (row, position) in missing {
            let is_undetectable = self.may_miss_revert && position > mirror.acknowledged;
            if position.epoch > rows.given_up && !is_undetectable {
                return Err(format!(
                    "lost: n{} mounts {} without row {row} of {position:?}",
                    node.0, mirror.id
                )
                .into());
            }
            self.has_lost_rows = true;
            for (holder, other) in disks.iter().filter_map(|(holder, disk)| Some((*holder, image(disk)?))) {
                let knows = other.durable.progress.is_some_and(|progress| progress.acknowledged >= position);
                if other.stored.consistent && knows && other.durable.blocks.contains(&row) {
                    self.kept.insert(row, holder);
                }
            }
        }
        Ok(())
    }

    pub(super) fn mounts_plain(
        &mut self,
        node: NodeId,
        key: &VolumeKey,
        run: RunId,
        has: &BTreeSet<Row>,
    ) -> CheckResult {
        let rows = self.plain.entry(key.clone()).or_default();
        if rows.writer.is_some_and(|(newest, _)| newest > run.generation)
            && self.revived.contains(&(node, run.generation))
        {
            return Ok(());
        }
        rows.writer = Some((run.generation, node));
        match rows.acknowledged.difference(has).next() {
            Some(row) => Err(format!("lost: {run} starts on n{} without row {row} of {key}", node.0).into()),
            None => Ok(()),
        }
    }

    pub(super) fn acknowledges_plain(
        &mut self,
        node: NodeId,
        key: &VolumeKey,
        run: RunId,
        row: Row,
    ) -> CheckResult {
        let rows = self.plain.entry(key.clone()).or_default();
        if rows.writer == Some((run.generation, node)) {
            self.acknowledged += 1;
            rows.acknowledged.insert(row);
        } else if !self.revived.contains(&(node, run.generation)) {
            return Err(
                format!("two writers: {run} writes {key} on n{} after {:?}", node.0, rows.writer).into()
            );
        }
        Ok(())
    }

    /// Called before a node's disk is replaced with an older one, which has records of these copies.
    pub(in crate::whole) fn reverts(
        &mut self,
        node: NodeId,
        copies: impl Iterator<Item = Generation>,
        disks: &Disks,
    ) {
        self.revived.extend(copies.map(|generation| (node, generation)));
        self.damages(node);
        for (key, volume) in &disks[&node].plain {
            self.plain.entry(key.clone()).or_default().acknowledged.retain(|row| !volume.rows.contains(row));
        }
        // A volume that has moved away belongs to its new node, even before a task has started there.
        for (holder, disk) in disks.iter().filter(|(holder, _)| **holder != node) {
            for (key, volume) in &disk.plain {
                let writer = &mut self.plain.entry(key.clone()).or_default().writer;
                if writer.is_some_and(|(generation, on)| on == node && generation < volume.generation) {
                    *writer = Some((volume.generation, *holder));
                }
            }
        }
    }

    /// Called when a node's copies may no longer know what they have.
    pub(in crate::whole) fn damages(&mut self, node: NodeId) {
        self.kept.retain(|_, holder| *holder != node);
    }

    /// A user has promoted an older copy.
    pub(in crate::whole) fn accepts_loss(&mut self, mirror: &Mirror) {
        self.mirrored.entry(mirror.id).or_default().given_up = mirror.pair.epoch;
    }

    /// A user lets a task start with empty volumes.
    pub(in crate::whole) fn starts_empty(&mut self, key: &VolumeKey, mirror: Option<&Mirror>) {
        self.plain.entry(key.clone()).or_default().acknowledged.clear();
        if let Some(mirror) = mirror {
            self.accepts_loss(mirror);
            self.kept.clear();
        }
    }

    /// Checks a cell that has healed, and in which no program writes any more.
    pub(in crate::whole) fn are_safe(&self, ledger: &Ledger, disks: &Disks) -> CheckResult {
        let mut set_aside: BTreeSet<Row> = BTreeSet::new();
        for (key, mirror) in ledger.volumes.mirrors() {
            let image =
                |node| Some(disks[&node].copies.get(&mirror.id)?.image.as_ref()?.medium().durable.rows());
            let primary = image(mirror.pair.primary).unwrap_or_default();
            if mirror.has_diverged {
                self.has_lost_rows.then_some(()).ok_or(format!("{key} was set aside, but no row is lost"))?;
                set_aside.extend(&primary);
            }
            let Some(rows) = self.mirrored.get(&mirror.id).filter(|_| mirror.pair.in_sync) else { continue };
            // A user has abandoned these volumes because both copies were unusable. Only a primary could change the pair,
            // so the ledger still calls it in sync, but covey reports it as degraded.
            if rows.given_up >= mirror.pair.epoch {
                continue;
            }
            let secondary = mirror.pair.secondary.and_then(image).unwrap_or_default();
            if let Some(row) =
                rows.acknowledged.keys().find(|row| !primary.contains(row) || !secondary.contains(row))
            {
                return Err(format!("lost: {key} is in sync, but a copy lacks row {row}").into());
            }
            let last = rows.acknowledged.values().max().filter(|last| last.epoch == mirror.pair.epoch);
            if last.is_some_and(|last| *last > mirror.acknowledged) {
                return Err(format!("the ledger has not recorded {last:?} of {key}").into());
            }
        }
        match self.kept.iter().find(|(row, _)| !set_aside.contains(*row)) {
            Some((row, node)) => {
                Err(format!("lost: the copy of n{} with row {row} was not set aside", node.0).into())
            }
            None => Ok(()),
        }
    }
}
