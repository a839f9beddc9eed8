//! The changes to a copy: its files, its process and its mount. They all block.
//!
//! An error of the kind `WouldBlock` means that a step waits for something, and has not failed.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    sync::Arc,
    thread::sleep,
    time::{Duration, Instant},
};

use agent_core::mirrors::{Record, Step};
use agent_member::{cell::session::random_nonce, journal::of_job};
use api::EventRecord;
use mirror::Role;
use model::mirror::MirrorId;
use oci::{
    bundle::Bundle,
    container::{self, LiveRun},
};
use oci_image::disk;
use sys::os::if_found;
use tokio::sync::OwnedMutexGuard;

use super::{
    Mirrors, Note, Stage,
    slot::{Slot, State},
};
use crate::storage::volumes::mirrored::IndexLock;

/// Exists in the bundle of a run that was killed because of its mirror.
const KILLED_MARKER: &str = "killed-for-mirror";
/// How long one attempt waits for killed runs to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one attempt waits for starts, backups and commands that hold the volumes.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Exclusive access to a copy, which ends with the last clone. The reconciler pauses meanwhile.
#[derive(Clone)]
pub(crate) struct CopyGuard {
    mirrors: Mirrors,
    slot: Arc<Slot>,
    _lock: Arc<OwnedMutexGuard<()>>,
}

impl CopyGuard {
    pub(super) async fn acquire(mirrors: Mirrors, slot: Arc<Slot>) -> CopyGuard {
        let lock = slot.lock.clone().lock_owned().await;
        CopyGuard { mirrors, slot, _lock: Arc::new(lock) }
    }

    pub(crate) fn id(&self) -> MirrorId {
        self.slot.id
    }

    pub(crate) fn note(&self) -> Option<Note> {
        self.slot.note()
    }

    /// Stores the note durably, and creates the copy's directory if necessary.
    pub(crate) fn write_note(&self, note: Note) -> io::Result<()> {
        let dir = self.slot.dir.path();
        let written = note.write(dir);
        // After a failed flush the new note may be in place, and the next agent would act on it.
        if written.is_ok() || Note::read(dir).is_ok_and(|stored| stored.as_ref() == Some(&note)) {
            self.slot.set(|state| &mut state.note, Some(note));
        }
        self.slot.set(|state| &mut state.has_directory, dir.exists());
        self.mirrors.shared.changed.notify_one();
        written
    }

    /// Unmounts cleanly and stops the process. Fails while a run uses the volumes. The caller must keep new runs away.
    pub(crate) fn release(&self) -> io::Result<()> {
        self.unmount()?;
        let stopped = self.slot.dir.stop().or_else(|error| {
            // Whatever was flushed survives an abort.
            tracing::warn!("cannot stop the mirror process of the disk image {} cleanly: {error}", self.id());
            self.slot.dir.abort()
        });
        self.slot.wake();
        stopped
    }

    /// Ends the process and its runs, and deletes the copy. The caller must not have the index's lock.
    pub(crate) fn delete(&self) -> io::Result<()> {
        self.mirrors.abort(&self.slot)?;
        self.slot.file_system.unmount_all()?;
        self.unregister()?;
        // The note outlasts the data, so that the next agent can finish an interrupted deletion.
        if_found(fs::remove_file(self.slot.dir.image()))?;
        self.slot.dir.remove()?;
        self.forget()
    }

    /// Moves the files to a new id, and leaves this copy empty. The copy must have no process.
    pub(super) fn renumber(&self) -> io::Result<()> {
        let id = MirrorId(random_nonce());
        fs::rename(self.slot.dir.path(), self.mirrors.dir(id))?;
        let forgotten = self.forget();
        self.mirrors.adopt(&self.mirrors.slot(id))?;
        forgotten
    }

    /// Forgets a copy whose directory is gone, and makes that durable.
    fn forget(&self) -> io::Result<()> {
        self.mirrors.volumes.uncharge_mirror(self.id());
        *self.slot.state() = State::default();
        self.slot.wake();
        self.mirrors.shared.changed.notify_one();
        let all = if_found(File::open(self.mirrors.data.join(super::DIRECTORY)))?;
        all.map_or(Ok(()), |all| all.sync_all())
    }

    /// Carries out a step, unless it is one for the ledger.
    pub(super) fn take(&self, step: Step) -> io::Result<()> {
        match step {
            Step::Abort => {
                self.mirrors.abort(&self.slot)?;
                let why = self.slot.dir.last_end().map(|end| end.to_string());
                self.record_event("mirror_ended", why.as_deref().unwrap_or("the mirror process was killed"));
                Ok(())
            }
            Step::Delete => self.delete(),
            Step::Restart { .. } | Step::Begin { .. } => Ok(()),
            Step::SetAside => self.set_aside(),
            Step::MarkConsistent => self.slot.dir.mark_consistent(),
            Step::Release => {
                let _alone = self.lock_unused()?;
                self.release()
            }
            Step::Repair => {
                self.mirrors.force_unmount(&self.slot)?;
                self.record_event("mirror_failed", "their file system has failed");
                Ok(())
            }
            Step::Rename => self.rename(),
            Step::Unregister => self.unregister(),
            Step::Allocate => self.allocate(),
            Step::StartPrimary(pair) => self.start(Role::Primary { pair }),
            Step::StartSecondary => {
                let address = self
                    .mirrors
                    .mesh_address()
                    .ok_or_else(|| waiting("the node has no address in the mesh yet"))?;
                self.start(Role::Secondary { address })
            }
            Step::Mount => self.mount(),
            Step::Grow => self.grow(),
        }
    }

    fn record_event(&self, kind: &str, why: &str) {
        let Some(key) = self.slot.key() else { return };
        let text =
            format!("unmounted the mirrored volumes of {key}, and killed the tasks that used them: {why}");
        self.mirrors.journal.add(EventRecord { index: Some(key.index), ..of_job(kind, &key.job, text) });
    }

    fn start(&self, role: Role) -> io::Result<()> {
        // The secondary's node must admit each primary anew.
        self.slot.state().endpoint = None;
        let started = self.slot.dir.start(&self.mirrors.exe, role, &self.mirrors.tree.shim_cgroups());
        self.slot.wake();
        started.map(drop)
    }

    /// The note makes the reconciler finish the work, also after a crash.
    fn set_aside(&self) -> io::Result<()> {
        let Some(record) = self.mirrors.record(&self.slot) else { return Ok(()) };
        self.release()?;
        self.unregister()?;
        self.write_note(Note { key: record.key, stage: Stage::Diverged { from: self.id() } })
    }

    fn allocate(&self) -> io::Result<()> {
        let is_secondary = |record: &Record| record.mirror.pair.secondary == Some(self.mirrors.cell.me());
        let Some(record) = self.mirrors.record(&self.slot).filter(is_secondary) else { return Ok(()) };
        let bytes = record.mirror.bytes;
        // An attempt that cannot succeed would fill the disk for a moment.
        if let Some(room) = disk::room(&self.mirrors.data).filter(|room| *room < bytes) {
            let why = format!(
                "the disk image needs {} MiB, but only {} MiB are available",
                bytes >> 20,
                room >> 20
            );
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        self.mirrors.charge(&record)?;
        // Somebody may have deleted the whole directory.
        self.write_note(Note { key: record.key, stage: Stage::Mirrored })?;
        self.slot.dir.allocate(bytes).inspect_err(|_| self.mirrors.volumes.uncharge_mirror(self.id()))
    }

    fn mount(&self) -> io::Result<()> {
        let mirrors = &self.mirrors;
        let key = self.slot.key().ok_or_else(|| waiting("the name of the volumes is not known yet"))?;
        // The placer would mistake the mirror for the old volumes, and never finish their rename.
        if mirrors.cell.state().volumes.new_name(&key, mirrors.cell.me()).is_some() {
            return Err(waiting("older volumes of the same name are being set aside"));
        }
        let ceilings = mirrors.cell.state().node_ceilings(&key.job.owner);
        let point = mirrors.volumes.mirror_mount_point(&key, self.id(), ceilings, &mirrors.bundles)?;
        self.slot.state().grown_bytes = 0;
        let mounted = self.slot.file_system.mount(&point.path);
        mounted.map_err(|error| io::Error::other(format!("cannot mount the disk image: {error}")))
    }

    /// Keeps new users away from the mounted volumes, and fails if they have any.
    fn lock_unused(&self) -> io::Result<Option<IndexLock>> {
        let is_mounted = self.slot.file_system.mount_point()?.is_some();
        let Some(key) = self.slot.key().filter(|_| is_mounted) else { return Ok(None) };
        self.check_unused()?;
        // A shutdown does not wait long for a backup, so the task's last writes are saved first.
        self.slot.file_system.flush()?;
        let alone = self
            .mirrors
            .volumes
            .lock_index(&key, LOCK_TIMEOUT)
            .map_err(|error| waiting(&error.to_string()))?;
        self.check_unused()?;
        Ok(Some(alone))
    }

    fn check_unused(&self) -> io::Result<()> {
        match self.mirrors.runs(&self.slot).is_empty() {
            true => Ok(()),
            false => Err(waiting("a task still uses the volumes")),
        }
    }

    fn unmount(&self) -> io::Result<()> {
        if self.slot.file_system.mount_point()?.is_some() {
            self.check_unused()?;
        }
        self.mirrors.set_mounted(&self.slot, false);
        self.slot.file_system.flush()?;
        self.slot.file_system.unmount()
    }

    fn unregister(&self) -> io::Result<()> {
        self.mirrors.volumes.unregister_mirror(self.id(), &self.mirrors.bundles)
    }

    /// Also gives a new copy its first note.
    fn rename(&self) -> io::Result<()> {
        let Some(record) = self.mirrors.record(&self.slot) else { return Ok(()) };
        let old = self.slot.key();
        if old.as_ref() == Some(&record.key) || !self.mirrors.is_needed(&self.slot) {
            return Ok(());
        }
        if old.is_some() {
            let alone = self.lock_unused()?;
            self.unmount()?;
            drop(alone);
            self.unregister()?;
        } else if self.slot.file_system.mount_point()?.is_some() {
            // The note was damaged while the volumes were in use.
            self.mirrors.volumes.register_mirror(&record.key, self.id());
        }
        self.write_note(Note { key: record.key, stage: Stage::Mirrored })
    }

    fn grow(&self) -> io::Result<()> {
        let bytes = self.slot.dir.status()?.bytes;
        self.slot.file_system.grow(bytes).map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => io::Error::new(
                error.kind(),
                "the file system keeps its old size until the agent has CAP_SYS_RESOURCE",
            ),
            _ => io::Error::other(format!("cannot grow the file system: {error}")),
        })?;
        self.slot.set(|state| &mut state.grown_bytes, bytes);
        Ok(())
    }
}

impl Mirrors {
    /// Counts the record's size against the ceiling of its owner.
    pub(super) fn charge(&self, record: &Record) -> io::Result<()> {
        let owner = &record.key.job.owner;
        let ceilings = self.cell.state().node_ceilings(owner);
        self.volumes.charge_mirror(record.mirror.id, owner, record.mirror.bytes, ceilings)
    }

    /// The runs that use the copy's index. Unless the copy is mounted, they use other data of the same name.
    pub(super) fn runs(&self, slot: &Slot) -> Vec<Bundle> {
        slot.key().map(|key| self.volumes.runs_using_index(&key, &self.bundles)).unwrap_or_default()
    }

    /// Ends the process first, because a run that waits for a flush cannot die (PROTOCOL mirror-process).
    pub(super) fn abort(&self, slot: &Slot) -> io::Result<()> {
        if *slot.is_mounted.borrow() {
            // A run that saw the I/O errors would be blamed for its exit.
            self.kill_runs(slot);
        }
        slot.dir.abort()?;
        self.force_unmount(slot)
    }

    /// Kills the runs and unmounts, even during a backup.
    pub(super) fn force_unmount(&self, slot: &Slot) -> io::Result<()> {
        let was_usable = *slot.is_mounted.borrow();
        if !was_usable && slot.file_system.mount_point()?.is_none() {
            return Ok(());
        }
        self.set_mounted(slot, false);
        self.end_runs(slot)?;
        let _alone = slot.key().and_then(|key| self.volumes.lock_index(&key, LOCK_TIMEOUT).ok());
        slot.file_system.unmount()?;
        // A start that was under way may have bound the old file system.
        self.end_runs(slot)
    }

    /// Kills repeatedly, because a run that is starting may have no process yet.
    fn end_runs(&self, slot: &Slot) -> io::Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        while self.kill_runs(slot) {
            if Instant::now() >= deadline {
                return Err(io::Error::other("the tasks that use the volumes have not ended yet"));
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns whether there was a run. Does not wait: the other processes of a container die with its init.
    pub(super) fn kill_runs(&self, slot: &Slot) -> bool {
        let runs = self.runs(slot);
        for bundle in &runs {
            if let Err(error) = File::create(bundle.dir().join(KILLED_MARKER)) {
                tracing::debug!("cannot record why {} is killed: {error}", bundle.dir().display());
            }
            if let Some(state) = LiveRun::find(bundle).ok().flatten().and_then(|live| live.state)
                && let Err(error) = container::signal(&state.init, libc::SIGKILL)
            {
                tracing::warn!("cannot kill {}: {error}", bundle.dir().display());
            }
        }
        !runs.is_empty()
    }
}

/// Whether a run was killed because its mirror had ended, which is not its task's fault.
pub(crate) fn was_killed(bundle: &Bundle) -> bool {
    bundle.dir().join(KILLED_MARKER).exists()
}

fn waiting(why: &str) -> io::Error {
    io::Error::new(ErrorKind::WouldBlock, why)
}
