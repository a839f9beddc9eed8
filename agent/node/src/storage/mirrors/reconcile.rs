//! Observes a copy, reports it, and takes the next step.

use std::{
    io::{self, ErrorKind},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use agent_core::mirrors::{CHECK_INTERVAL_MS, CopyFacts, DiskImage, Mount, Observation, Process, Step};
use agent_member::{
    dir::failure::{Depth, probe},
    retry::Retry,
};
use host::{clock, sync::locked};
use mirror::{End, Role, Status};
use model::mirror::{CopyReport, CopyState, PairChange};
use oci::storage::sized_dir::mirrored;
use tokio::time::sleep;
use tracing::{Instrument as _, debug_span};

use super::{CopyGuard, Mirrors, Note, Stage, blocking, conversion, slot::Slot};

const CHECK_INTERVAL: Duration = Duration::from_millis(CHECK_INTERVAL_MS);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const MAX_PROBLEM_CHARS: usize = 300;

impl Mirrors {
    /// Loads a copy that an earlier agent has left. Blocks.
    pub(super) fn adopt(&self, slot: &Slot) -> io::Result<()> {
        let note = Note::read(slot.dir.path()).unwrap_or_else(|error| {
            tracing::warn!("cannot read the note of the disk image {}: {error}", slot.id);
            None
        });
        if let Some(note) = &note {
            self.volumes.charge_mirror(slot.id, &note.key.job.owner, slot.dir.bytes().unwrap_or(0), None)?;
            let is_converting = matches!(note.stage, Stage::Built | Stage::Extracted { .. });
            if is_converting || slot.file_system.mount_point()?.is_some() {
                self.volumes.register_mirror(&note.key, slot.id);
            }
        }
        slot.state().note = note;
        slot.state().has_directory = true;
        self.assume_images_missing(slot);
        // A process that does not respond must not keep the agent from starting.
        self.observe(slot, slot.dir.status().ok()).map(drop)
    }

    /// Runs until the copy neither exists nor should exist.
    pub(super) async fn reconcile(&self, slot: &Arc<Slot>) {
        if let Err(error) = conversion::delete_abandoned(self, self.lock(slot.id).await).await {
            tracing::warn!(
                "cannot delete the files that were copied out of the disk image {}: {error}",
                slot.id
            );
        }
        let what = format!("cannot maintain the mirrored disk image {}", slot.id);
        let mut retry = Retry::urgent(&self.journal, what, RETRY_INTERVAL).up_to(MAX_RETRY_INTERVAL);
        let mut changes = slot.changes();
        loop {
            let copy = self.lock(slot.id).await;
            if !self.is_needed(slot) {
                return;
            }
            let pause = self.round(copy, slot, &mut retry).await.unwrap_or_else(|error| retry.failed(error));
            changes.wait(pause.min(CHECK_INTERVAL)).await;
        }
    }

    /// Takes at most one step, and returns the pause before the next round.
    async fn round(&self, copy: CopyGuard, slot: &Arc<Slot>, retry: &mut Retry) -> io::Result<Duration> {
        let facts = self.examine(slot).await?;
        if slot.note().is_some_and(|note| note.stage != Stage::Mirrored) {
            let result = conversion::roll_forward(self, &copy).await;
            slot.state().step_problem = result.as_ref().err().map(ToString::to_string);
            return result.map(|()| RETRY_INTERVAL);
        }
        let Some(step) = facts.next_step() else {
            retry.reset();
            slot.state().memory.settled();
            slot.set(|state| &mut state.step_problem, None);
            return Ok(CHECK_INTERVAL);
        };
        let delay_ms = slot.state().memory.delay_ms(step, clock::now().mono_ms);
        if delay_ms == 0 {
            // On the new primary, a failover consists of such steps.
            let span = debug_span!("mirror", id = %slot.id, ?step);
            let result = self.take(copy, slot, step).instrument(span.clone()).await;
            tracing::debug!(parent: &span, "the step has ended: {result:?}");
            record_result(step, result, slot, retry);
        }
        Ok(Duration::from_millis(delay_ms))
    }

    async fn take(&self, copy: CopyGuard, slot: &Arc<Slot>, step: Step) -> io::Result<()> {
        let waiting = |why: io::Error| io::Error::new(ErrorKind::WouldBlock, why);
        if step.needs_current_ledger() {
            self.await_current_ledger().await.map_err(waiting)?;
            if step.needs_witness() {
                self.consult_secondary(slot).await;
            }
            if self.examine(slot).await?.next_step() != Some(step) {
                return Err(waiting(io::Error::other("the state of the mirror has just changed")));
            }
        }
        match step {
            Step::Restart { revision } => {
                self.request_change(slot, revision, PairChange::Restart).await.map_err(waiting)
            }
            Step::Begin { revision, from } => {
                self.request_change(slot, revision, PairChange::Begin(from)).await.map_err(waiting)
            }
            _ => blocking(move || copy.take(step)).await,
        }
    }

    async fn examine(&self, slot: &Arc<Slot>) -> io::Result<CopyFacts> {
        let mirrors = self.clone();
        let slot = slot.clone();
        blocking(move || {
            let status = slot.dir.is_running().then(|| slot.dir.status()).transpose()?;
            mirrors.observe(&slot, status)
        })
        .await
    }

    /// Examines a copy whose process has this status, and updates its report. Blocks.
    fn observe(&self, slot: &Slot, status: Option<Status>) -> io::Result<CopyFacts> {
        let point = slot.file_system.mount_point()?;
        let grown_bytes = slot.state().grown_bytes;
        let mount = match &point {
            None if *slot.is_mounted.borrow() => Mount::Broken,
            None => Mount::Absent,
            Some(point) if mirrored::has_failed(point) => Mount::Broken,
            Some(_) if status.as_ref().is_some_and(|status| status.bytes > grown_bytes) => Mount::TooSmall,
            Some(_) => Mount::Working,
        };
        let found = self.observation(slot, status.as_ref(), mount);
        let now_ms = clock::now().mono_ms;
        let facts = slot.state().memory.facts(&found, &self.cell.state(), now_ms);
        slot.state().facts = Some(facts);
        let is_serving = facts.state() == CopyState::Serving;
        let stage = slot.note().map(|note| note.stage);
        if is_serving && stage == Some(Stage::Mirrored) {
            self.set_mounted(slot, true);
        }
        let report = CopyReport {
            bytes: slot.dir.bytes().unwrap_or(0),
            used_percent: point.filter(|_| is_serving).and_then(|point| mirrored::used_percent(&point)),
            resync_percent: status.as_ref().and_then(|status| status.resync_percent),
            problem: problem(slot, &facts, status),
            is_too_small: mount == Mount::TooSmall,
            ..facts.report(slot.id)
        };
        if stage != Some(Stage::Building) && slot.state().memory.publish(report, now_ms) {
            self.shared.changed.notify_one();
        }
        Ok(facts)
    }

    fn observation(&self, slot: &Slot, status: Option<&Status>, mount: Mount) -> Observation {
        let record = self.record(slot);
        let key = slot.key();
        let stored = slot.dir.stored().unwrap_or_default();
        let image = match slot.dir.bytes() {
            Err(error) if error.kind() == ErrorKind::NotFound => DiskImage::Missing,
            Ok(_) if status.map_or(stored.consistent, |status| status.consistent) => DiskImage::Consistent,
            _ => DiskImage::Inconsistent,
        };
        let epoch = match status {
            Some(Status { role: Role::Primary { pair }, .. }) => pair.epoch,
            Some(status) => status.epoch,
            None => stored.epoch,
        };
        let process = status.map(|status| match status.role {
            Role::Primary { .. } => Process::Primary,
            Role::Secondary { address } => Process::Secondary {
                is_connected: status.connected,
                awaits_primary: status.awaits_primary,
                has_old_address: self.mesh_address().is_some_and(|current| current != address),
            },
        });
        let registered = key.as_ref().and_then(|key| self.volumes.mirrored(key));
        let disk_error = slot.dir.last_end().filter(|end| matches!(end, End::DiskError(_)));
        let progress = slot.dir.progress().ok().flatten();
        Observation {
            me: self.cell.me(),
            id: slot.id,
            record,
            key,
            image,
            epoch,
            progress,
            process,
            disk_error: disk_error.map(|end| end.to_string()),
            has_failed_disk: process.is_none() && probe(&self.data, Depth::Open).is_some(),
            mount,
            is_registered: registered.is_some_and(|index| index.id == slot.id),
            shutdown: *locked(&self.shared.shutdown),
        }
    }

    pub(super) fn mesh_address(&self) -> Option<IpAddr> {
        self.cell.state().roster.get(&self.cell.me())?.network.blocks.mesh_address().map(IpAddr::V4)
    }

    /// Charges a larger size to the owner, before the relay passes it to the process.
    pub(super) async fn allow_growth(&self, slot: &Slot) {
        let mut changes = slot.changes();
        loop {
            changes.wait(MAX_RETRY_INTERVAL).await;
            let Some(record) = self.record(slot).filter(|_| slot.status().is_some()) else { continue };
            let bytes = record.mirror.bytes;
            if slot.state().allowed_bytes >= bytes {
                continue;
            }
            let mirrors = self.clone();
            let charged = blocking(move || mirrors.charge(&record)).await;
            slot.set(|state| &mut state.size_problem, charged.as_ref().err().map(ToString::to_string));
            match charged {
                Ok(()) => slot.set(|state| &mut state.allowed_bytes, bytes),
                Err(_) => sleep(CHECK_INTERVAL).await,
            }
        }
    }
}

fn record_result(step: Step, result: io::Result<()>, slot: &Slot, retry: &mut Retry) {
    let now_ms = clock::now().mono_ms;
    let millis = |pause: Duration| pause.as_millis() as u64;
    let Err(error) = result else {
        retry.reset();
        slot.state().memory.step_succeeded(step, now_ms);
        return slot.set(|state| &mut state.step_problem, None);
    };
    match error.kind() {
        ErrorKind::WouldBlock => slot.state().memory.step_waits(step, millis(RETRY_INTERVAL), now_ms),
        ErrorKind::PermissionDenied if step == Step::Grow => {
            slot.state().memory.step_waits(step, millis(MAX_RETRY_INTERVAL), now_ms)
        }
        _ => {
            let pause = retry.failed(&error);
            slot.state().memory.step_failed(step, error.to_string(), millis(pause), now_ms);
        }
    }
    slot.state().step_problem = Some(error.to_string());
}

fn problem(slot: &Slot, facts: &CopyFacts, status: Option<Status>) -> Option<String> {
    let state = slot.state();
    let problems = [
        state.memory.failure().map(str::to_owned),
        (facts.state() == CopyState::Failed && facts.image != DiskImage::Consistent)
            .then(|| "the disk image is missing or incomplete".to_owned()),
        state.step_problem.clone(),
        state.size_problem.clone(),
        status.and_then(|status| status.problem),
    ];
    problems.into_iter().flatten().next().map(|text| text.chars().take(MAX_PROBLEM_CHARS).collect())
}
