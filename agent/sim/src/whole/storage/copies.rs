//! The reconciler and the relay of each copy. `agent_core::mirrors` makes their decisions.

use std::sync::Arc;

use agent_core::mirrors::{
    Admission, CopyFacts, CopyMemory, DiskImage, Mount, Observation, Record, Step, admit,
};
use ledger::{Answer, Command, Ledger, MirrorChange, MirrorStep, PairChange};
use mirror_core::{Disk as _, DiskError, Primary, Stored};
use model::{
    ids::{Generation, NodeId},
    mirror::MirrorId,
    volume::VolumeKey,
};

use super::{
    disk::{Image, Note, Stage, StoredCopy},
    host::Host,
};
use crate::{
    runtime::{Group, random_in, spawn_in},
    whole::{
        rules::Rule,
        world::{World, now_ms},
    },
};

const RETRY_INTERVAL_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Slot {
    pub(super) memory: CopyMemory,
    facts: Option<CopyFacts>,
}

/// Why a step has not succeeded.
enum Setback {
    Waits,
    Failed(String),
}

impl From<DiskError> for Setback {
    fn from(error: DiskError) -> Self {
        Setback::Failed(error.0)
    }
}

impl World {
    /// Starts the loops of the copies that exist or should exist.
    pub(super) fn serve_copies(&mut self, host: &Host, group: Group) {
        let id = host.id;
        let ledger = self.local_ledger(id);
        let recorded = ledger.volumes.mirrors().map(|(_, mirror)| mirror.id);
        let all: Vec<MirrorId> = recorded.chain(self.disk(id).copies.keys().copied()).collect();
        for mirror in all {
            if self.agent_storage(id).slots.contains_key(&mirror) || !self.is_needed(id, mirror) {
                continue;
            }
            self.agent_storage(id).slots.insert(mirror, Slot::default());
            self.observe(id, mirror);
            let copy = Copy { host: host.clone(), mirror };
            spawn_in(group, copy.clone().reconcile());
            spawn_in(group, copy.clone().forward_requests());
            spawn_in(group, copy.find_secondary());
        }
    }

    fn slot(&mut self, id: NodeId, mirror: MirrorId) -> &mut Slot {
        self.agent_storage(id).slots.get_mut(&mirror).unwrap()
    }

    fn record(&self, id: NodeId, mirror: MirrorId) -> Option<Record> {
        let ledger = self.local_ledger(id);
        let slot = self.storage.agents[&id].slots.get(&mirror);
        slot.map_or(&CopyMemory::default(), |slot| &slot.memory).record(&ledger, mirror)
    }

    fn is_needed(&self, id: NodeId, mirror: MirrorId) -> bool {
        let has_role =
            |record: Record| record.mirror.pair.primary == id || record.mirror.pair.secondary == Some(id);
        self.storage.disks[&id].copies.contains_key(&mirror) || self.record(id, mirror).is_some_and(has_role)
    }

    /// Examines a copy, and updates its report. Returns `None` if it neither exists nor should exist.
    fn observe(&mut self, id: NodeId, mirror: MirrorId) -> Option<CopyFacts> {
        if !self.is_needed(id, mirror) {
            self.slot(id, mirror).memory.withdraw_report();
            return None;
        }
        let found = self.observation(id, mirror);
        let ledger = self.local_ledger(id);
        let without = self.disabled_rule;
        let slot = self.slot(id, mirror);
        let mut facts = slot.memory.facts(&found, &ledger, now_ms());
        facts.has_diverged &= without != Some(Rule::SetAside);
        slot.memory.publish(facts.report(mirror), now_ms());
        if slot.facts.replace(facts).is_none_or(|old| old.next_step() != facts.next_step()) {
            self.log(|_| format!("n{} copy {mirror}: {:?} after {facts:?}", id.0, facts.next_step()));
        }
        Some(facts)
    }

    fn observation(&self, id: NodeId, mirror: MirrorId) -> Observation {
        let copy = self.storage.disks[&id].copies.get(&mirror).cloned().unwrap_or_default();
        let on_disk = copy.image.as_ref().map(|image| image.medium().stored);
        let stored = self.storage.processes.stored((id, mirror)).or(on_disk);
        let record = self.record(id, mirror);
        let is_primary = record.as_ref().is_some_and(|record| record.mirror.pair.primary == id);
        let is_blind = is_primary && self.disabled_rule == Some(Rule::PrimaryPosition);
        let mut registered = self.storage.agents[&id].registered.values();
        Observation {
            me: id,
            id: mirror,
            record,
            key: copy.note.map(|note| note.key),
            image: match stored {
                None => DiskImage::Missing,
                Some(stored) if stored.consistent => DiskImage::Consistent,
                Some(_) => DiskImage::Inconsistent,
            },
            epoch: stored.unwrap_or_default().epoch,
            progress: copy.image.and_then(|image| image.progress()).filter(|_| !is_blind),
            process: self.storage.processes.status((id, mirror)),
            disk_error: copy.disk_error,
            has_failed_disk: self.has_read_only_disk(id),
            mount: if self.storage.mounts.contains_key(&(id, mirror)) {
                Mount::Working
            } else {
                Mount::Absent
            },
            is_registered: registered.any(|(registered, _)| *registered == mirror),
            shutdown: None,
        }
    }

    fn take_step(&mut self, id: NodeId, mirror: MirrorId, step: Step) -> Result<(), Setback> {
        let copy = (id, mirror);
        let key = self.record(id, mirror).map(|record| record.key);
        match step {
            Step::Abort => self.abort(id, mirror),
            Step::Delete => {
                self.abort(id, mirror);
                self.unregister(id, mirror);
                self.working_disk(id)?.copies.remove(&mirror);
                *self.slot(id, mirror) = Slot::default();
            }
            Step::Release => self.release(id, mirror)?,
            Step::Rename => {
                let key = key.unwrap();
                // A damaged note is replaced while the volumes are in use.
                if self.storage.mounts.get(&copy) != Some(&key) {
                    self.unmount(id, mirror)?;
                    self.unregister(id, mirror);
                }
                self.write_note(id, mirror, key, Stage::Mirrored)?;
            }
            Step::Unregister => self.unregister(id, mirror),
            Step::Allocate => {
                self.write_note(id, mirror, key.unwrap(), Stage::Mirrored)?.image = Some(Image::new(false))
            }
            Step::SetAside => {
                self.kill_process(copy);
                self.unregister(id, mirror);
                self.write_note(id, mirror, key.unwrap(), Stage::Diverged { from: mirror })?;
            }
            Step::MarkConsistent => {
                let mut image = self.disk(id).copies[&mirror].image.clone().unwrap();
                let epoch = image.progress().unwrap().reached.epoch;
                image
                    .store(&Stored { epoch, consistent: true, baseline: None })
                    .map_err(|error| Setback::Failed(error.0))?;
            }
            Step::StartSecondary => self.start_secondary(copy)?,
            Step::StartPrimary(pair) => self.start_primary(copy, pair)?,
            Step::Mount => self.mount(id, mirror)?,
            Step::Repair | Step::Grow | Step::Restart { .. } | Step::Begin { .. } => unreachable!("{step:?}"),
        }
        Ok(())
    }

    fn write_note(
        &mut self,
        id: NodeId,
        mirror: MirrorId,
        key: VolumeKey,
        stage: Stage,
    ) -> Result<&mut StoredCopy, Setback> {
        let copy = self.writable_disk(id)?.copies.entry(mirror).or_default();
        copy.note = Some(Note { key, stage });
        Ok(copy)
    }

    fn mount(&mut self, id: NodeId, mirror: MirrorId) -> Result<(), Setback> {
        let Record { key, mirror: record } = self.record(id, mirror).unwrap();
        let is_taken = self.agent_storage(id).registered.get(&key).is_some_and(|(other, _)| *other != mirror);
        if is_taken || self.local_ledger(id).volumes.new_name(&key, id).is_some() {
            return Err(Setback::Waits);
        }
        self.agent_storage(id).registered.entry(key.clone()).or_insert((mirror, Generation::default()));
        self.storage.mounts.insert((id, mirror), key);
        self.checks.mounts_mirror(id, &record, &self.storage.disks);
        self.count_event("mirror_mounted");
        Ok(())
    }

    fn unmount(&mut self, id: NodeId, mirror: MirrorId) -> Result<(), Setback> {
        if self.storage.mounts.get(&(id, mirror)).is_some_and(|key| !self.runs_using(id, key).is_empty()) {
            return Err(Setback::Waits);
        }
        self.storage.mounts.remove(&(id, mirror));
        Ok(())
    }

    /// The primary's process ends by itself, once the secondary has sealed its copy or the connection has ended.
    fn release(&mut self, id: NodeId, mirror: MirrorId) -> Result<(), Setback> {
        self.unmount(id, mirror)?;
        if self.drive((id, mirror), Primary::stop).is_none() {
            self.kill_process((id, mirror));
        }
        Ok(())
    }

    fn abort(&mut self, id: NodeId, mirror: MirrorId) {
        self.kill_process((id, mirror));
        if let Some(key) = self.storage.mounts.remove(&(id, mirror)) {
            self.runs_using(id, &key).into_iter().for_each(|run| self.kill_for_mirror(id, run));
        }
    }

    fn unregister(&mut self, id: NodeId, mirror: MirrorId) {
        self.agent_storage(id).registered.retain(|_, (registered, _)| *registered != mirror);
    }
}

/// The loops of one copy.
#[derive(Clone)]
struct Copy {
    host: Host,
    mirror: MirrorId,
}

impl Copy {
    fn observe(&self) -> Option<CopyFacts> {
        self.host.with(|w| {
            let facts = w.observe(self.host.id, self.mirror);
            w.report_storage(self.host.id);
            facts
        })
    }

    fn memory<T>(&self, access: impl FnOnce(&mut CopyMemory) -> T) -> T {
        self.host.with(|w| access(&mut w.slot(self.host.id, self.mirror).memory))
    }

    fn record(&self) -> Option<Record> {
        self.host.with(|w| w.record(self.host.id, self.mirror))
    }

    async fn reconcile(self) {
        loop {
            let has_acted = self.round().await;
            self.host.pause(if has_acted { random_in(1..30) } else { random_in(50..200) }).await;
        }
    }

    /// Takes at most one step, and returns whether it has succeeded.
    async fn round(&self) -> bool {
        let Some(facts) = self.observe() else { return false };
        let note = self.host.with(|w| w.disk(self.host.id).copies.get(&self.mirror)?.note.clone());
        if let Some(note) = note.filter(|note| note.stage != Stage::Mirrored) {
            return self.roll_forward(note).await.is_some();
        }
        let Some(step) = facts.next_step() else {
            self.memory(CopyMemory::settled);
            return false;
        };
        if self.memory(|memory| memory.delay_ms(step, now_ms())) > 0 {
            return false;
        }
        let result = self.take(step).await;
        let has_succeeded = result.is_ok();
        self.memory(|memory| match result {
            Ok(()) => memory.step_succeeded(step, now_ms()),
            Err(Setback::Waits) => memory.step_waits(step, RETRY_INTERVAL_MS, now_ms()),
            Err(Setback::Failed(error)) => memory.step_failed(step, error, 10 * RETRY_INTERVAL_MS, now_ms()),
        });
        has_succeeded
    }

    async fn take(&self, step: Step) -> Result<(), Setback> {
        if step.needs_current_ledger() {
            self.host.pull_ledger().await.then_some(()).ok_or(Setback::Waits)?;
            if step.needs_witness() && self.host.with(|w| w.disabled_rule != Some(Rule::Witness)) {
                self.consult_secondary().await;
            }
            if self.observe().and_then(|facts| facts.next_step()) != Some(step) {
                return Err(Setback::Waits);
            }
        }
        match step {
            Step::Restart { revision } => self.request_change(revision, PairChange::Restart).await,
            Step::Begin { revision, from } => self.request_change(revision, PairChange::Begin(from)).await,
            _ => self.host.with(|w| w.take_step(self.host.id, self.mirror, step)),
        }
    }

    async fn consult_secondary(&self) {
        let secondary = self.record().and_then(|record| record.mirror.pair.secondary);
        let Some(node) = secondary.filter(|node| self.host.is_alive_node(*node)) else { return };
        let progress =
            self.host.ask(node, |w| w.disk(node).copies.get(&self.mirror)?.image.as_ref()?.progress()).await;
        if let Some(progress) = progress {
            self.memory(|memory| memory.secondary_responded(progress.acknowledged));
        }
    }

    async fn propose(&self, key: VolumeKey, change: MirrorChange) -> Option<(Option<Answer>, Arc<Ledger>)> {
        let admits = |ledger: &Ledger| {
            let pair = ledger.volumes.mirror(self.mirror).map(|(_, mirror)| mirror.pair);
            admit(self.host.id, &change, pair) == Admission::Propose
        };
        let step = MirrorStep { key, id: self.mirror, change };
        let (answer, ledger) = self.host.commit(Command::Mirror(step), admits).await?;
        if let Some((_, mirror)) = ledger.volumes.mirror(self.mirror) {
            self.memory(|memory| memory.placer_responded(mirror));
        }
        Some((answer, ledger))
    }

    async fn request_change(&self, revision: u64, change: PairChange) -> Result<(), Setback> {
        let key = self.record().ok_or(Setback::Waits)?.key;
        let (_, ledger) =
            self.propose(key, MirrorChange::Pair { revision, change }).await.ok_or(Setback::Waits)?;
        let is_past =
            ledger.volumes.mirror(self.mirror).is_some_and(|(_, mirror)| mirror.pair.revision > revision);
        is_past.then_some(()).ok_or(Setback::Waits)
    }

    /// Makes one attempt to record a copy that is new, or was set aside.
    async fn roll_forward(&self, Note { key, stage }: Note) -> Option<()> {
        let id = self.host.id;
        let ledger = self.host.with(|w| w.local_ledger(id));
        if stage == (Stage::Diverged { from: self.mirror }) {
            return self.host.with(|w| {
                let renumbered = MirrorId(w.next_number());
                let copy = w.working_disk(id).ok()?.copies.remove(&self.mirror)?;
                w.disk(id).copies.insert(renumbered, copy);
                *w.slot(id, self.mirror) = Slot::default();
                w.count_event("copy_set_aside");
                Some(())
            });
        }
        if ledger.volumes.mirror(self.mirror).is_some() || ledger.volumes.is_discarded(id, self.mirror) {
            return self.host.with(|w| w.write_note(id, self.mirror, key, Stage::Mirrored).ok().map(drop));
        }
        if stage != Stage::Built {
            let epoch = self.observe()?.epoch;
            self.propose(key, MirrorChange::SetAside { node: id, bytes: Image::BYTES, epoch }).await;
            return None;
        }
        let as_of = ledger.applied;
        let change = MirrorChange::Create { node: id, bytes: super::starts::VOLUME_BYTES, as_of };
        let (answer, ledger) = self.propose(key.clone(), change).await?;
        let is_final = ledger.volumes.get(&key).is_none_or(|record| record.revision <= as_of);
        if matches!(answer, Some(Answer::Refused(_))) && is_final {
            self.host.with(|w| w.take_step(id, self.mirror, Step::Delete)).ok();
        }
        None
    }

    /// Shows the primary its pair, and takes its requests to the placer.
    async fn forward_requests(self) {
        let copy = (self.host.id, self.mirror);
        loop {
            self.host.pause(random_in(20..120)).await;
            let Some(pair) = self.record().map(|record| record.mirror.pair) else { continue };
            let request = self.host.with(|w| {
                w.drive(copy, |core| core.observe(pair));
                w.drive(copy, |core| core.request())?
            });
            if let Some(request) = request.filter(|request| pair.revision <= request.revision) {
                // The next round repeats it.
                let _ = self.request_change(request.revision, request.change).await;
            }
        }
    }

    async fn find_secondary(self) {
        let id = self.host.id;
        loop {
            self.host.pause(200).await;
            let is_alone = self.host.with(|w| w.drive((id, self.mirror), |core| core.link()) == Some(None));
            let Some(Record { mirror, .. }) = self.record().filter(|_| is_alone) else { continue };
            let Some(node) = mirror.pair.secondary else { continue };
            let endpoint = self.host.ask(node, |w| {
                let facts = w.storage.agents[&node].slots.get(&mirror.id)?.facts?;
                let process = w.storage.processes.secondaries.get(&(node, mirror.id))?;
                facts.admits_primary(id, mirror.history.begun).then_some(process.number)
            });
            let Some(number) = endpoint.await else { continue };
            self.host.with(|w| {
                let serving = w.storage.processes.primaries.get_mut(&(id, mirror.id));
                serving.into_iter().for_each(|serving| serving.endpoint = Some((node, number)));
            });
        }
    }
}
