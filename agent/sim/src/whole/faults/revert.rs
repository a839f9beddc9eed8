//! Disks that go back to a snapshot, or whose metadata is damaged.

use mirror_core::Stored;
use model::ids::NodeId;

use crate::{
    disk::MemoryDisk,
    runtime::{chance, random_in},
    whole::{
        simulation::Simulation,
        storage::disk::{DataDisk, Stage},
        store::Store,
    },
};

/// All that a machine had on its disk at one moment.
pub(in crate::whole) struct Snapshot {
    pub(in crate::whole) node: NodeId,
    volumes: DataDisk,
    store: Store,
    ledger: MemoryDisk,
}

impl Simulation {
    /// Copies the disk of a machine, which may be running.
    pub(in crate::whole) fn snapshot(&mut self, node: NodeId) -> Snapshot {
        let mut world = self.world.lock().unwrap();
        world.log(|_| format!("n{} gets a snapshot", node.0));
        Snapshot {
            node,
            volumes: world.storage.disks[&node].snapshot(),
            store: world.machines[&node].store.snapshot(),
            ledger: self.cell.snapshot(node),
        }
    }

    /// Whether the ledger survives this revert (PROTOCOL reverted-voter).
    pub(in crate::whole) fn may_revert(&self, snapshot: &Snapshot) -> bool {
        self.cell.may_revert(snapshot.node, &snapshot.ledger)
    }

    /// Puts a machine back to a snapshot, and leaves it off.
    pub(in crate::whole) fn revert(&mut self, snapshot: &Snapshot) {
        let node = snapshot.node;
        self.crash(node, true);
        self.cell.revert(node, &snapshot.ledger);
        let world = &mut *self.world.lock().unwrap();
        world.log(|_| format!("n{} is reverted", node.0));
        world.count_fault("reverted disk");
        let copies = snapshot.store.records.values().map(|record| record.generation);
        world.checks.rows.reverts(node, copies, &world.storage.disks);
        world.checks.loses_records(node);
        world.storage.disks.insert(node, snapshot.volumes.snapshot());
        let machine = world.machines.get_mut(&node).unwrap();
        machine.store = snapshot.store.snapshot();
        machine.runs.clear();
    }

    /// Damages the state, the note or the progress of each copy on a machine, which then reads as missing. A copy without
    /// progress cannot show a revert, so `spares_progress` leaves that intact.
    pub(in crate::whole) fn corrupt_metadata(&mut self, node: NodeId, spares_progress: bool) {
        let world = &mut *self.world.lock().unwrap();
        let copies = world.storage.disks.get_mut(&node).unwrap().copies.values_mut();
        let mut has_damaged = false;
        for copy in copies.filter(|copy| copy.note.as_ref().is_some_and(|note| note.stage == Stage::Mirrored))
        {
            let Some(image) = copy.image.clone() else { continue };
            let medium = &mut *image.medium();
            // Each of the state and the progress can replace the other, but not both at once.
            match random_in(0..3) {
                0 => copy.note = None,
                1 if medium.durable.progress.is_some() => medium.stored = Stored::default(),
                2 if !spares_progress && medium.stored != Stored::default() && chance(500) => {
                    medium.cached.progress = None;
                    medium.durable.progress = None;
                }
                _ => continue,
            }
            has_damaged = true;
        }
        if has_damaged {
            world.checks.rows.damages(node);
            world.log(|_| format!("n{} has corrupted metadata", node.0));
            world.count_fault("corrupted metadata");
        }
    }
}
