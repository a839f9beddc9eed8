//! What the agent remembers about one copy.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use agent_core::mirrors::{CopyFacts, CopyMemory, Record};
use host::sync::{locked, send_if_changed};
use ledger::Mirror;
use mirror::{CopyDir, Endpoint, Status};
use model::{
    ids::NodeId,
    mirror::{CopyReport, CopyState, MirrorId},
    volume::VolumeKey,
};
use oci::storage::sized_dir::mirrored::MirroredFs;
use tokio::{sync::watch, time::timeout};

use super::{Mirrors, Note, blocking};

/// The state that the loops of one copy share.
pub(super) struct Slot {
    pub(super) id: MirrorId,
    pub(super) dir: CopyDir,
    pub(super) file_system: MirroredFs,
    /// Held during each step and each conversion.
    pub(super) lock: Arc<tokio::sync::Mutex<()>>,
    /// Whether tasks can use the copy.
    pub(super) is_mounted: watch::Sender<bool>,
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) has_directory: bool,
    pub(super) note: Option<Note>,
    pub(super) memory: CopyMemory,
    /// The result of the last observation.
    pub(super) facts: Option<CopyFacts>,
    /// The last status that the relay has received.
    pub(super) status: Option<Status>,
    /// The record for which the loops were last woken.
    announced: Option<Record>,
    /// Where the secondary listens.
    pub(super) endpoint: Option<(NodeId, Endpoint)>,
    /// The size that the owner's ceiling allows the disk image to grow to.
    pub(super) allowed_bytes: u64,
    /// The size of the disk image that the file system is known to fill.
    pub(super) grown_bytes: u64,
    /// The revision of the pair for which a comparison runs, until the ledger has its result.
    pub(super) verified_revision: Option<u64>,
    pub(super) step_problem: Option<String>,
    pub(super) size_problem: Option<String>,
    /// The container image that the prefetch is waiting for.
    pub(super) awaited_image: Option<String>,
}

impl State {
    /// The reconciler's last report, unless the disk hangs. The reconciler may then be waiting for that disk too.
    pub(super) fn current_report(&self) -> Option<CopyReport> {
        let mut report = self.memory.report()?.clone();
        report.awaited_image.clone_from(&self.awaited_image);
        if self.status.as_ref().is_some_and(|status| status.stalled) {
            report.state = CopyState::Failed;
            report.problem = Some("its disk does not respond".to_owned());
        }
        Some(report)
    }
}

/// Lets one of a copy's loops sleep without missing a change.
pub(super) struct Changes(watch::Receiver<()>);

impl Changes {
    pub(super) async fn wait(&mut self, at_most: Duration) {
        // A change and a timeout both lead to another round.
        let _ = timeout(at_most, self.0.changed()).await;
    }
}

impl Slot {
    pub(super) fn new(id: MirrorId, dir: CopyDir) -> Slot {
        Slot {
            id,
            file_system: MirroredFs::of(dir.served_file()),
            dir,
            lock: Arc::default(),
            is_mounted: watch::Sender::new(false),
            state: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    pub(super) fn note(&self) -> Option<Note> {
        self.state().note.clone()
    }

    pub(super) fn key(&self) -> Option<VolumeKey> {
        self.note().map(|note| note.key)
    }

    pub(super) fn status(&self) -> Option<Status> {
        self.state().status.clone()
    }

    /// Sets a field, and wakes the loops if it has changed.
    pub(super) fn set<T: PartialEq>(&self, field: fn(&mut State) -> &mut T, value: T) {
        let mut state = self.state();
        if *field(&mut state) != value {
            *field(&mut state) = value;
            self.wake();
        }
    }

    pub(super) fn wake(&self) {
        self.changed.send_replace(());
    }

    pub(super) fn changes(&self) -> Changes {
        Changes(self.changed.subscribe())
    }

    /// Makes a blocking call to the copy's process.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&CopyDir) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let dir = self.dir.clone();
        blocking(move || call(&dir)).await
    }
}

impl Mirrors {
    /// The copy's record in the local ledger, updated with what the placer has said since.
    pub(super) fn record(&self, slot: &Slot) -> Option<Record> {
        slot.state().memory.record(&self.cell.state(), slot.id)
    }

    pub(super) fn follow_ledger(&self, slot: &Slot) {
        slot.set(|state| &mut state.announced, self.record(slot));
    }

    pub(super) fn has_role(&self, mirror: &Mirror) -> bool {
        let me = self.cell.me();
        (mirror.pair.primary == me || mirror.pair.secondary == Some(me)) && !self.cell.peers.is_worker_here()
    }

    /// Whether the copy exists or should exist.
    pub(super) fn is_needed(&self, slot: &Slot) -> bool {
        let has_directory = slot.state().has_directory;
        has_directory || self.record(slot).is_some_and(|record| self.has_role(&record.mirror))
    }

    /// Allows or forbids new uses of the copy's volumes.
    pub(super) fn set_mounted(&self, slot: &Slot, is_mounted: bool) {
        self.volumes.set_mirror_mounted(slot.id, is_mounted);
        send_if_changed(&slot.is_mounted, is_mounted);
    }
}
