//! The starts of tasks with volumes, and the program that they run: it commits a few rows a second.

use std::time::{Duration, SystemTime};

use agent_core::{
    event::{ContainerExit, Event, Fault, RunEvent, RunId},
    mirrors::{LocalCopies, MirroredIndex, StartStep, next_start_step},
};
use model::{
    error::Refusal,
    ids::{Generation, NodeId},
    job::container::Container,
    mirror::MirrorId,
    volume::VolumeKey,
};

use super::{
    disk::{Image, Note, Stage, StoredCopy},
    host::Host,
};
use crate::{
    runtime::{random_in, spawn_in},
    whole::{machine, world::World},
};

/// The name of the volume of each job that this module serves.
pub(in crate::whole) const VOLUME: &str = "rows";
/// The size that those jobs give to a mirrored volume.
pub(super) const VOLUME_BYTES: u64 = 64 << 20;

impl World {
    /// Returns whether a starting run may continue. Otherwise its start has failed, or calls `again` later.
    pub(in crate::whole) fn provide_volumes(
        &mut self,
        id: NodeId,
        run: RunId,
        again: fn(&mut World, NodeId, RunId),
    ) -> bool {
        let starting = self.machines[&id].runs.get(&run).filter(|it| it.stage == machine::Stage::Starting);
        let Some(starting) = starting.filter(|it| it.volumes.contains(VOLUME)) else { return true };
        let key = VolumeKey { job: starting.job.clone(), index: run.key.index };
        let container = self.agents.get(&id).and_then(|agent| agent.core.container_settings(run.copy()));
        let result = match container {
            _ if self.storage.cancelled.remove(&run) => Err(Refusal::failed("its start was cancelled")),
            Some(container) => self.prepare_volumes(id, &key, &container),
            None => Ok(false),
        };
        match result {
            Ok(true) => return true,
            Ok(false) => {
                let power = self.machines[&id].power.unwrap();
                self.schedule(power, Duration::from_millis(50), move |w| again(w, id, run));
            }
            Err(Refusal { message: reason, .. }) => {
                self.machines.get_mut(&id).unwrap().runs.remove(&run);
                self.send_run_event(
                    id,
                    run,
                    RunEvent::StartFailed { reason, fault: Fault::External, symptom: None },
                );
            }
        }
        false
    }

    /// Returns whether the volumes are ready.
    fn prepare_volumes(
        &mut self,
        id: NodeId,
        key: &VolumeKey,
        container: &Container,
    ) -> Result<bool, Refusal> {
        let ledger = self.local_ledger(id);
        let has_placer = self.placer_of(id).is_some();
        match next_start_step(&ledger, id, key, container, &self.local_copies(id, key), has_placer) {
            StartStep::Wait { .. } => Ok(false),
            StartStep::ToPlain(_) => unreachable!("no job loses its second copy"),
            StartStep::ToMirrored { .. } => {
                let mirror = MirrorId(self.next_number());
                let note = Some(Note { key: key.clone(), stage: Stage::Built });
                let copy = StoredCopy { note, image: Some(Image::new(true)), disk_error: None };
                self.writable_disk(id).map_err(Refusal::failed)?.copies.insert(mirror, copy);
                Ok(false)
            }
            StartStep::Start if container.mirror_bytes().is_some() => Ok(true),
            // This stands in for `Volumes::check_start`.
            StartStep::Start => {
                let record = ledger.volumes.get(key).filter(|record| record.copy.node == id);
                let is_expected = record.is_some_and(|record| !record.copy.names.is_empty());
                if ledger.volumes.new_name(key, id).is_some()
                    || is_expected && !self.disk(id).plain.contains_key(key)
                {
                    return Err(Refusal::failed("its volume is missing, or is being renamed"));
                }
                Ok(true)
            }
        }
    }

    fn local_copies(&self, id: NodeId, key: &VolumeKey) -> LocalCopies {
        let copies = self.storage.disks[&id].copies.iter();
        let notes: Vec<_> = copies
            .filter_map(|(mirror, copy)| Some((*mirror, copy.note.as_ref().filter(|note| note.key == *key)?)))
            .collect();
        let registered = self.storage.agents[&id].registered.get(key).map(|(mirror, _)| MirroredIndex {
            id: *mirror,
            is_mounted: self.storage.mounts.contains_key(&(id, *mirror)),
        });
        LocalCopies {
            ids: notes.iter().map(|(mirror, _)| *mirror).collect(),
            converting: notes
                .iter()
                .find(|(_, note)| note.stage != Stage::Mirrored)
                .map(|(mirror, _)| *mirror),
            registered,
        }
    }

    /// Runs the program of a container that has just started.
    pub(in crate::whole) fn start_writing(&mut self, id: NodeId, run: RunId) {
        let key = VolumeKey { job: self.machines[&id].runs[&run].job.clone(), index: run.key.index };
        let mirror = self.agent_storage(id).registered.get_mut(&key).map(|(mirror, generation)| {
            *generation = run.generation.max(*generation);
            *mirror
        });
        if mirror.is_none() {
            self.mark_used(id, &key, run.generation);
            self.checks.mounts_plain(id, &key, run, &self.storage.disks[&id].plain[&key].rows);
        }
        self.report_storage(id);
        let host = Host::new(self, id);
        spawn_in(self.machines[&id].power.unwrap(), async move {
            while host.with(|w| w.commit_row(id, run, &key, mirror)) {
                host.pause(random_in(100..700)).await;
            }
        });
    }

    pub(super) fn mark_used(&mut self, id: NodeId, key: &VolumeKey, generation: Generation) {
        let last_start = SystemTime::UNIX_EPOCH + Duration::from_secs(self.next_number());
        let volume = self.disk(id).plain.entry(key.clone()).or_default();
        volume.generation = volume.generation.max(generation);
        volume.last_start = Some(last_start);
        volume.arrived = None;
    }

    /// Returns whether the program still runs.
    fn commit_row(&mut self, id: NodeId, run: RunId, key: &VolumeKey, mirror: Option<MirrorId>) -> bool {
        if !self.runs_using(id, key).contains(&run) || self.storage.is_idle {
            return false;
        }
        let row = self.next_number();
        if let Some(mirror) = mirror {
            self.commit_mirrored((id, mirror), row);
        } else if let Some(volume) = self.writable_disk(id).ok().and_then(|disk| disk.plain.get_mut(key)) {
            volume.rows.insert(row);
            self.checks.acknowledges_plain(id, key, run, row);
        }
        true
    }

    /// The containers that have started with the volumes of an index, and still run.
    pub(super) fn runs_using(&self, id: NodeId, key: &VolumeKey) -> Vec<RunId> {
        let running = self.machines[&id].living().filter(|(run, container)| {
            let has_started = matches!(container.stage, machine::Stage::Running { .. });
            has_started && container.job == key.job && run.key.index == key.index
        });
        running.map(|(run, _)| run).collect()
    }

    /// Such an end is not the task's fault.
    pub(super) fn kill_for_mirror(&mut self, id: NodeId, run: RunId) {
        let machine = self.machines.get_mut(&id).unwrap();
        let exit = ContainerExit::without_record(machine.now().wall_ms);
        machine.runs.get_mut(&run).unwrap().stage = machine::Stage::Ended(exit.clone());
        self.send_run_event(id, run, RunEvent::Exited(exit));
    }

    /// Stands in for `Renamer` (PROTOCOL set-aside). The reconciler of a copy renames its volumes.
    pub(super) fn rename_volumes(&mut self, id: NodeId) {
        let ledger = self.local_ledger(id);
        for (from, to) in ledger.volumes.renames_on(id) {
            if !self.disk(id).plain.contains_key(from)
                && !self.agent_storage(id).registered.contains_key(from)
            {
                continue;
            }
            let copies = self.agents[&id].core.copies_using(from);
            if !copies.is_empty() {
                self.handle_node_event(
                    id,
                    Event::StopHere { copies, reason: "its volumes were renamed".into() },
                );
            } else if let Ok(disk) = self.working_disk(id)
                && let Some(volume) = disk.plain.remove(from)
            {
                disk.plain.insert(to.clone(), volume);
                self.count_event("volume_set_aside");
                self.report_storage(id);
            }
        }
    }
}
