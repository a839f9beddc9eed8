//! Mirrored volumes and moves of plain volumes, with a program that commits rows to them.
//!
//! Shared with the real agent: `mirror-core`, `agent_core::mirrors`, `agent_core::moves`, the ledger and the placer. The
//! code around them is written again here: `copies` for `agent/node/src/storage/mirrors`, `processes` for `oci/mirror`,
//! `moves` for `agent/control/src/backups/moving`, and `starts` for `agent/node/src/runner/mirrored.rs`.

mod copies;
pub(super) mod disk;
mod host;
mod moves;
mod processes;
mod starts;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use agent_core::event::{Event, RunId};
use mirror_core::DiskError;
use model::{
    ids::{Generation, NodeId},
    mirror::MirrorId,
    node::IndexVolumes,
    volume::VolumeKey,
};
use raft::LedgerView;

pub(super) use self::starts::VOLUME;
use self::{copies::Slot, disk::DataDisk, host::Host, processes::Processes};
use super::{faults::disk::DiskFault, world::World};
use crate::runtime::{Group, spawn_in};

/// The volumes of all machines. Only the scenario in `features/storage.rs` enables it.
#[derive(Default)]
pub(super) struct Storage {
    is_enabled: bool,
    pub(super) disks: BTreeMap<NodeId, DataDisk>,
    processes: Processes,
    /// The disk images that are mounted, with the name of their volumes.
    mounts: BTreeMap<(NodeId, MirrorId), VolumeKey>,
    agents: BTreeMap<NodeId, AgentStorage>,
    /// The starts that were called off while they waited for their volumes.
    pub(super) cancelled: BTreeSet<RunId>,
    /// Whether the programs have stopped writing.
    pub(super) is_idle: bool,
}

/// What an agent remembers about volumes. The next agent replaces it.
struct AgentStorage {
    view: Arc<LedgerView>,
    /// The newest ledger that the node has pulled from a placer.
    pulled: Arc<ledger::Ledger>,
    slots: BTreeMap<MirrorId, Slot>,
    /// The mirrors whose primary is here, with the generation of their last start.
    registered: BTreeMap<VolumeKey, (MirrorId, Generation)>,
    /// The volumes that a move has claimed.
    moving: BTreeSet<VolumeKey>,
}

impl World {
    pub(super) fn enable_storage(&mut self) {
        self.storage.is_enabled = true;
        for id in self.ids() {
            let agent = &self.agents[&id];
            self.start_storage(id, agent.group, agent.placer.view.clone());
        }
    }

    /// Adopts what an earlier agent has left, before the new agent's first report.
    pub(super) fn start_storage(&mut self, id: NodeId, group: Group, view: Arc<LedgerView>) {
        if !self.storage.is_enabled {
            return;
        }
        let mounts = self.storage.mounts.iter().filter(|((node, _), _)| *node == id);
        let registered = mounts.map(|((_, mirror), key)| (key.clone(), (*mirror, Generation::default())));
        let agent = AgentStorage {
            view,
            pulled: Arc::default(),
            slots: BTreeMap::new(),
            registered: registered.collect(),
            moving: BTreeSet::new(),
        };
        self.storage.agents.insert(id, agent);
        self.storage.disks.entry(id).or_default();
        self.start_mirror_clock(id);
        let host = Host::new(self, id);
        self.serve_copies(&host, group);
        self.resume_moves(&host, group);
        self.report_storage(id);
        spawn_in(group, async move {
            loop {
                host.pull_ledger().await;
                host.with(|w| {
                    w.serve_copies(&host, group);
                    w.rename_volumes(id);
                });
                host.pause(100).await;
            }
        });
    }

    pub(super) fn storage_loses_power(&mut self, id: NodeId) {
        self.storage.processes.lose_power(id);
        self.storage.mounts.retain(|(node, _), _| *node != id);
        self.storage.disks.get_mut(&id).into_iter().for_each(DataDisk::lose_power);
    }

    fn disk(&mut self, id: NodeId) -> &mut DataDisk {
        self.storage.disks.get_mut(&id).unwrap()
    }

    /// The disk, if it accepts a write that needs space.
    fn writable_disk(&mut self, id: NodeId) -> Result<&mut DataDisk, DiskError> {
        match self.machines[&id].disk_fault {
            Some(fault) => Err(DiskError(format!("the disk is {fault:?}"))),
            None => Ok(self.disk(id)),
        }
    }

    /// The disk, if it accepts a write that needs no space.
    fn working_disk(&mut self, id: NodeId) -> Result<&mut DataDisk, DiskError> {
        match self.machines[&id].disk_fault {
            Some(DiskFault::ReadOnly) => Err(DiskError("the disk is read-only".into())),
            Some(DiskFault::Full) | None => Ok(self.disk(id)),
        }
    }

    fn agent_storage(&mut self, id: NodeId) -> &mut AgentStorage {
        self.storage.agents.get_mut(&id).unwrap()
    }

    /// The node's copy of the ledger.
    fn local_ledger(&self, id: NodeId) -> Arc<ledger::Ledger> {
        let agent = &self.storage.agents[&id];
        [agent.view.ledger(), agent.pulled.clone()].into_iter().max_by_key(|ledger| ledger.applied).unwrap()
    }

    /// Tells the node's core about its copies and volumes, if they have changed.
    fn report_storage(&mut self, id: NodeId) {
        let agent = &self.storage.agents[&id];
        let disk = &self.storage.disks[&id];
        let copies: Vec<_> = agent.slots.values().filter_map(|slot| slot.memory.report().cloned()).collect();
        let names = BTreeSet::from([VOLUME.to_owned()]);
        let listing =
            |generation| IndexVolumes { generation, names: names.clone(), ..IndexVolumes::default() };
        let plain = disk.plain.iter().map(|(key, volume)| {
            (key, IndexVolumes { moving: disk.moves.contains_key(key), ..listing(volume.generation) })
        });
        let mirrored = agent.registered.iter().map(|(key, (mirror, generation))| {
            (key, IndexVolumes { mirror: Some(*mirror), ..listing(*generation) })
        });
        let mut volumes: BTreeMap<String, BTreeMap<u32, IndexVolumes>> = BTreeMap::new();
        for (key, held) in plain.chain(mirrored) {
            volumes.entry(key.job.to_string()).or_default().insert(key.index, held);
        }
        let info = &mut self.machines.get_mut(&id).unwrap().info;
        let has_new_copies = std::mem::replace(&mut info.mirrors, copies.clone()) != copies;
        let has_new_volumes = std::mem::replace(&mut info.volumes, volumes.clone()) != volumes;
        if has_new_copies {
            self.send_event(id, Event::MirrorsChanged { copies, obstacle: None });
        }
        if has_new_volumes {
            self.send_event(id, Event::VolumesChanged(volumes));
        }
    }
}
