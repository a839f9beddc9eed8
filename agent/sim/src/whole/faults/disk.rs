//! Disks that turn read-only or fill up. The agent's store and its Raft log then both reject all writes.

use std::time::Duration;

use agent_core::event::Event;
use model::ids::NodeId;

use crate::{
    runtime::{random_in, spawn_in},
    whole::{rules::Rule, simulation::Simulation, world::World},
};

/// The longest time until the agent's probe notices a failed disk.
const PROBE_INTERVAL_MS: u64 = 2_000;

/// Why a machine's disk rejects writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::whole) enum DiskFault {
    /// It lasts until the machine loses power. No agent can start meanwhile.
    ReadOnly,
    /// It lasts until [`Simulation::end_disk_faults`].
    Full,
}

impl Simulation {
    /// Makes the disk of a running machine read-only, until the machine loses power.
    pub(in crate::whole) fn fail_disk(&mut self, id: NodeId) {
        if self.begin_disk_fault(id, DiskFault::ReadOnly, "read-only disk") {
            let mut world = self.world.lock().unwrap();
            if world.disabled_rule != Some(Rule::NoticeFailedDisk) {
                world.notice_failed_disk(id);
            }
        }
    }

    /// Fills the disk of a running machine.
    pub(in crate::whole) fn fill_disk(&mut self, id: NodeId) {
        if self.begin_disk_fault(id, DiskFault::Full, "full disk") {
            let mut world = self.world.lock().unwrap();
            if world.disabled_rule == Some(Rule::FullIsNotFailed) {
                world.notice_failed_disk(id);
            }
        }
    }

    /// Returns false if the machine is off, or its disk has a fault already.
    fn begin_disk_fault(&mut self, id: NodeId, fault: DiskFault, kind: &str) -> bool {
        let mut world = self.world.lock().unwrap();
        let machine = world.machines.get_mut(&id).unwrap();
        if machine.power.is_none() || machine.disk_fault.is_some() {
            return false;
        }
        machine.disk_fault = Some(fault);
        self.cell.set_disk_full(id, true);
        world.count_fault(kind);
        world.log(|_| format!("n{} has a {kind}", id.0));
        true
    }

    /// Frees space on the full disks, and reboots the machines whose disks are read-only.
    pub(in crate::whole) async fn end_disk_faults(&mut self) {
        let ids = self.world.lock().unwrap().ids();
        for id in ids {
            match self.disk_fault(id) {
                Some(DiskFault::ReadOnly) => self.crash(id, true),
                Some(DiskFault::Full) => self.repair_disk(id),
                None => continue,
            }
            self.start(id).await;
        }
    }

    pub(in crate::whole) fn disk_fault(&self, id: NodeId) -> Option<DiskFault> {
        self.world.lock().unwrap().machines.get(&id)?.disk_fault
    }

    /// Called when a machine has lost power. If its disk was read-only, the next agent finds the records as they were when the
    /// disk failed, like the agent of a node that was gone (PROTOCOL failed-disk).
    pub(in crate::whole) fn end_read_only_disk(&mut self, id: NodeId) {
        if self.disk_fault(id) == Some(DiskFault::ReadOnly) {
            self.repair_disk(id);
            self.world.lock().unwrap().checks.loses_records(id);
        }
    }

    fn repair_disk(&mut self, id: NodeId) {
        self.cell.set_disk_full(id, false);
        let mut world = self.world.lock().unwrap();
        world.machines.get_mut(&id).unwrap().disk_fault = None;
        world.log(|_| format!("n{} has a working disk again", id.0));
    }
}

impl World {
    pub(in crate::whole) fn has_read_only_disk(&self, id: NodeId) -> bool {
        self.machines[&id].disk_fault == Some(DiskFault::ReadOnly)
    }

    /// Stands in for `agent/node/src/failed_disk.rs`.
    fn notice_failed_disk(&mut self, id: NodeId) {
        let Some(group) = self.agents.get(&id).map(|agent| agent.group) else { return };
        self.schedule(group, Duration::from_millis(random_in(1..PROBE_INTERVAL_MS)), move |w| {
            w.handle_node_event(id, Event::DiskFailed("read-only file system".into()));
            let placer = &w.agents[&id].placer;
            if placer.view.voters().voters.len() > 1 {
                let raft = placer.raft.clone();
                // The core may have stopped already, after a failed write.
                spawn_in(group, async move { drop(raft.shutdown().await) });
            }
        });
    }
}
