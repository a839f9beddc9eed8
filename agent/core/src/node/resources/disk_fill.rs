//! Stops a task of any band that is filling the node's disk, and keeps it stopped until there is room
//! (PROTOCOL local-eviction). `eviction::disk_growth` chooses the task.

use model::{
    ids::JobKey,
    job::{
        Band,
        container::{Source, Volume},
    },
    obstacle::format_amount,
    resources::DISK,
    task::Cause,
};
use wire::diagnosis::DiskForecast;

use crate::{
    event::{Eviction, Filler, RunId},
    eviction::disk_growth::TaskSize,
    node::{
        NodeCore,
        task::{Goal, Stage, Task, WaitsFor},
    },
    record::{CopyId, DiskStop},
};

/// The pause before the task starts again. It doubles up to the maximum, and starts over once the task has run for that long.
const MIN_PAUSE_MS: u64 = 60_000;
const MAX_PAUSE_MS: u64 = 3_600_000;
const ROOM_CHECK_INTERVAL_MS: u64 = 2_000;
/// The maximum number of stopped tasks in a diagnosis.
const MAX_LISTED: usize = 5;
const VOLUME_HINT: &str =
    " (`covey volume rm-files` deletes files in a volume, and `covey volume move` moves it)";

/// What is needed to measure the files of a running task.
#[derive(Debug, Clone)]
pub struct DiskUser {
    pub run: RunId,
    pub band: Band,
    /// The job and index to which its named volumes belong.
    pub holder: (JobKey, u32),
    /// Identifies the directory with the volumes that it shares within its alloc.
    pub alloc: Option<RunId>,
    /// The volumes in which it can take space on the node.
    pub volumes: Vec<Volume>,
    /// The sizes are still 0.
    pub size: TaskSize,
}

impl Task {
    /// How long the task must pause if it has just been stopped for filling the disk, or else 0.
    pub(crate) fn disk_pause_ms(&self) -> u64 {
        self.record.disk_stop.as_ref().filter(|stop| stop.reason.is_some()).map_or(0, |stop| stop.pause_ms)
    }

    fn writable_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.record.spec.container.volumes.iter().filter(|volume| match volume.source {
            Source::Name(_) | Source::Shared(_) => !volume.read_only,
            Source::Host(_) => volume.write,
            Source::Tmpfs(_) | Source::Image(_) | Source::Nfs(_) => false,
        })
    }

    fn volume_holder(&self) -> (JobKey, u32) {
        self.record.spec.container.volume_holder(&self.record.spec.job, self.record.key.index)
    }
}

impl NodeCore {
    /// Describes a run for the measurement of its files, if its container is running.
    pub fn disk_user(&self, run: RunId) -> Option<DiskUser> {
        let task = self.tasks.get(&run.copy()).filter(|task| task.run_id() == Some(run))?;
        let Stage::Running { since, ran_ms, .. } = task.run.as_ref()?.stage else { return None };
        let holder = task.volume_holder();
        let is_shared = |volume: &Volume| {
            let mut others = self.tasks.values().filter(|other| other.run_id().is_some_and(|id| id != run));
            !matches!(volume.source, Source::Name(_))
                || others.any(|other| {
                    other.writable_volumes().any(|its| its.source == volume.source)
                        && other.volume_holder() == holder
                })
        };
        let band = task.record.spec.band;
        let size = TaskSize {
            name: task.name(),
            is_prod: band.is_prod(),
            started_ms: since.saturating_sub(ran_ms),
            has_fresh_layer: !task.keeps_files(),
            shares_volumes: task.writable_volumes().any(is_shared),
            ..TaskSize::default()
        };
        let volumes = task.writable_volumes().cloned().collect();
        Some(DiskUser { run, band, holder, alloc: task.alloc().map(|alloc| alloc.run(0)), volumes, size })
    }

    /// When the disk will be full, if it keeps losing space.
    pub fn disk_forecast(&self) -> Option<DiskForecast> {
        self.disk_forecast.clone()
    }

    /// The names of the first few production tasks that are stopped because they were filling the disk.
    pub fn disk_fillers(&self) -> Vec<String> {
        let is_held = |task: &&Task| {
            let is_wanted = task.record.spec.band.is_prod() && task.record.outcome.is_none();
            is_wanted && task.record.disk_stop.as_ref().is_some_and(|stop| stop.reason.is_some())
        };
        self.tasks.values().filter(is_held).map(Task::name).take(MAX_LISTED).collect()
    }

    /// Kills the task at once, because it would fill the disk during a grace period.
    pub(crate) fn on_disk_filled(&mut self, filler: Filler) {
        let copy = filler.run.copy();
        let wall_ms = self.now.wall_ms;
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.running_container().is_none_or(|(run, _)| run != filler.run) {
            return;
        }
        let free = format_amount(DISK, filler.free_bytes);
        let room = format_amount(DISK, filler.room_bytes);
        let hint = if filler.is_in_volumes { VOLUME_HINT } else { "" };
        let why = format!(
            "it was filling its node's disk ({free} left), so its writable layer is deleted; \
             it keeps its volumes, and needs {room} of free space to start again{hint}"
        );
        let earlier = task.record.disk_stop.take().filter(|stop| wall_ms < stop.until_ms + MAX_PAUSE_MS);
        let pause_ms = earlier.map_or(MIN_PAUSE_MS, |stop| (stop.pause_ms * 2).min(MAX_PAUSE_MS));
        task.record.disk_stop = Some(Box::new(DiskStop {
            pause_ms,
            until_ms: wall_ms + pause_ms,
            room_bytes: filler.room_bytes,
            reason: Some(why.clone()),
        }));
        if !task.record.spec.band.is_prod() {
            let eviction =
                Eviction { run: filler.run, immediate: true, resource: DISK, used_bytes: 0, reason: why };
            return self.on_evict(eviction);
        }
        let Some(run) = task.run.as_mut() else { return };
        run.kill_now = true;
        run.limit_exceeded = Some(why.clone());
        let is_ending = task.goal != Goal::Run;
        self.record_event(copy, "over_disk", why.clone());
        if is_ending { self.reconcile(copy) } else { self.end_and_restart(copy, Cause::Disk, &why) }
    }

    /// Whether a task that was filling the disk must still wait for its pause to end, or for room.
    pub(crate) fn waits_for_disk_room(&mut self, copy: CopyId) -> bool {
        let Some(task) = self.tasks.get_mut(&copy) else { return false };
        let Some(stop) = task.record.disk_stop.as_mut() else { return false };
        let Some(reason) = stop.reason.clone() else { return false };
        if self.now.wall_ms >= stop.until_ms && self.free_disk >= stop.room_bytes {
            stop.reason = None;
            stop.until_ms = self.now.wall_ms;
            task.unsaved = true;
            return false;
        }
        task.not_before = self.now.mono_ms + ROOM_CHECK_INTERVAL_MS;
        task.waits_for = Some(WaitsFor::Disk);
        self.set_reason(copy, &reason);
        true
    }
}
