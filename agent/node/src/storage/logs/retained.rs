//! The logs of ended runs. `agent_core::eviction::log_retention` decides which of them are deleted.
//!
//! ```text
//! DIR/logs/RUN/           the log; the directory's modification time is the end of the run
//!             /normal     exists if the run did not fail
//! ```

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use agent_core::{
    event::{RunId, RunOutcome},
    eviction::log_retention::{self, DiskNeed, MaxAges, RetainedLog},
};
use agent_member::dir::{DirError, io_error};
use host::{clock, private_files, sync::locked};
use sys::os::if_found;

use super::{Origin, bytes_in, list_runs, origin};

/// Marks the normal runs and not the failed ones, so that a log is kept longer if a full disk prevents the mark.
const NORMAL_MARK: &str = "normal";
/// The number and the total size of the logs that stay beyond the usual limits until they are forwarded.
const MAX_SPARED_LOGS: usize = 2_000;
const MAX_SPARED_BYTES: u64 = 1 << 30;
/// The forwarder collects the deleted logs after each request, so this limit matters only if it hangs.
const MAX_DELETED_LOGS: usize = 10_000;

/// A log that was deleted before it was known to be forwarded.
#[derive(Debug)]
pub struct DeletedLog {
    pub run: RunId,
    pub origin: Option<Origin>,
    pub ended_ms: u64,
    /// The end offsets of stdout and stderr.
    pub ends: [u64; 2],
}

#[derive(Debug, Default)]
struct Forwarding {
    forwarded: BTreeSet<RunId>,
    deleted: Vec<DeletedLog>,
}

/// Access to the directory with the logs of ended runs. Clones share their state. All methods block on the disk.
#[derive(Debug, Clone)]
pub struct RetainedLogs {
    dir: PathBuf,
    /// A cache of the directory's contents, which avoids a rescan at the end of each run. `None` until it is
    /// first needed.
    index: Arc<Mutex<Option<Vec<RetainedLog>>>>,
    /// `None` unless the cell forwards logs. Never lock `index` while holding this lock.
    forwarding: Arc<Mutex<Option<Forwarding>>>,
}

impl RetainedLogs {
    /// The logs in `dir`, which is created when needed.
    pub fn new(dir: PathBuf) -> RetainedLogs {
        RetainedLogs { dir, index: Arc::default(), forwarding: Arc::default() }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Moves the log of an ended run here, and deletes the logs beyond the limits.
    pub fn retain(&self, run: RunId, log: &Path, outcome: RunOutcome) -> Result<(), DirError> {
        private_files::create_directory(&self.dir).map_err(io_error("create", &self.dir))?;
        if outcome == RunOutcome::Normal {
            // Without the marker, the log is merely kept as long as that of a failed run.
            let _ = fs::File::create(log.join(NORMAL_MARK));
        }
        let target = self.path(run);
        self.with_index(|index| {
            if if_found(fs::rename(log, &target)).map_err(io_error("move the logs in", log))?.is_some() {
                let ended = UNIX_EPOCH + Duration::from_millis(clock::machine_now().wall_ms);
                index.retain(|known| known.run != run);
                index.push(self.describe(run, ended));
                fs::File::open(&target)
                    .and_then(|dir| dir.set_modified(ended))
                    .map_err(io_error("set the time of the logs in", &target))?;
            }
            self.enforce_limits(index)
        })
    }

    /// From now on, spares the logs that are not forwarded yet, and records those that have to be deleted anyway.
    pub fn start_forwarding(&self) {
        locked(&self.forwarding).get_or_insert_default();
    }

    pub fn stop_forwarding(&self) {
        *locked(&self.forwarding) = None;
    }

    /// Replaces the set of completely forwarded logs, and deletes those that were only spared for that.
    pub fn set_forwarded(&self, runs: BTreeSet<RunId>) -> Result<(), DirError> {
        let mut forwarding = locked(&self.forwarding);
        let Some(state) = forwarding.as_mut().filter(|state| state.forwarded != runs) else { return Ok(()) };
        state.forwarded = runs;
        drop(forwarding);
        self.with_index(|index| self.enforce_limits(index))
    }

    /// The logs that were deleted since the last call, except for the forwarded ones.
    pub fn take_deleted(&self) -> Vec<DeletedLog> {
        locked(&self.forwarding).as_mut().map(|state| std::mem::take(&mut state.deleted)).unwrap_or_default()
    }

    fn awaits_forwarding(&self, run: RunId) -> bool {
        locked(&self.forwarding).as_ref().is_some_and(|state| !state.forwarded.contains(&run))
    }

    fn enforce_limits(&self, index: &mut Vec<RetainedLog>) -> Result<(), DirError> {
        let mut over: BTreeSet<RunId> = log_retention::over_limits(index).into_iter().collect();
        let waiting = index.iter().filter(|log| over.contains(&log.run) && self.awaits_forwarding(log.run));
        let mut waiting: Vec<&RetainedLog> = waiting.collect();
        // Sparing the small logs first keeps one talkative job from using up the room.
        waiting.sort_by_key(|log| log.bytes);
        let mut spared_bytes = 0;
        for log in waiting.into_iter().take(MAX_SPARED_LOGS) {
            spared_bytes += log.bytes;
            if spared_bytes <= MAX_SPARED_BYTES {
                over.remove(&log.run);
            }
        }
        over.into_iter().try_for_each(|old| self.delete(index, old))
    }

    fn note_deletion(&self, log: &RetainedLog) {
        let path = self.path(log.run);
        let ends = oci::bundle::logs::end_offsets(&path).unwrap_or_default();
        let deleted = DeletedLog { run: log.run, origin: origin(&path), ended_ms: log.ended_ms, ends };
        if let Some(state) = locked(&self.forwarding).as_mut()
            && state.deleted.len() < MAX_DELETED_LOGS
        {
            state.deleted.push(deleted);
        }
    }

    /// Deletes the oldest logs of `owner` beyond `max_bytes`. Returns whether there were any.
    pub(crate) fn limit_owner(&self, owner: &str, max_bytes: u64) -> Result<bool, DirError> {
        self.with_index(|index| {
            let over = log_retention::over_share(index, owner, max_bytes);
            over.iter().try_for_each(|old| self.delete(index, *old))?;
            Ok(!over.is_empty())
        })
    }

    /// The size of all logs of `owner`.
    pub(crate) fn bytes_of(&self, owner: &str) -> Result<u64, DirError> {
        self.with_index(|index| {
            let own = index.iter().filter(|log| log.job.as_ref().is_some_and(|job| job.owner == owner));
            Ok(own.map(|log| log.bytes).sum())
        })
    }

    /// Deletes the logs that are too old.
    pub(crate) fn delete_expired(&self, ages: MaxAges) -> Result<(), DirError> {
        self.with_index(|index| {
            let now_ms = clock::machine_now().wall_ms;
            // A date in the future comes from a wrong clock, and would keep the log until then.
            index.iter_mut().for_each(|log| log.ended_ms = log.ended_ms.min(now_ms));
            let by_calendar = |age| Duration::from_millis(clock::calendar_age_ms(clock::millis(age)));
            let ages = MaxAges { normal: by_calendar(ages.normal), failed: by_calendar(ages.failed) };
            let expired = log_retention::expired(index, ages, now_ms);
            expired.into_iter().try_for_each(|old| self.delete(index, old))
        })
    }

    /// Deletes logs that are older than `min_age` until the disk has `enough` space. Returns their number.
    pub(crate) fn free_space(
        &self,
        need: DiskNeed,
        min_age: Duration,
        enough: impl Fn() -> bool,
    ) -> Result<usize, DirError> {
        let newest_ms = clock::machine_now().wall_ms.saturating_sub(clock::millis(min_age));
        self.with_index(|index| {
            let before = index.len();
            for run in log_retention::expendable(index, need).into_iter().take_while(|_| !enough()) {
                if index.iter().any(|log| log.run == run && log.ended_ms <= newest_ms) {
                    self.delete(index, run)?;
                }
            }
            Ok(before - index.len())
        })
    }

    fn with_index<T>(
        &self,
        change: impl FnOnce(&mut Vec<RetainedLog>) -> Result<T, DirError>,
    ) -> Result<T, DirError> {
        let mut index = locked(&self.index);
        if index.is_none() {
            let runs = list_runs(&self.dir).map_err(io_error("list the logs in", &self.dir))?;
            *index = Some(runs.into_iter().map(|(run, ended)| self.describe(run, ended)).collect());
        }
        change(index.get_or_insert_default())
    }

    fn path(&self, run: RunId) -> PathBuf {
        self.dir.join(run.to_string())
    }

    fn describe(&self, run: RunId, ended: SystemTime) -> RetainedLog {
        let path = self.path(run);
        RetainedLog {
            run,
            job: origin(&path).map(|origin| origin.job.base()),
            outcome: if path.join(NORMAL_MARK).exists() { RunOutcome::Normal } else { RunOutcome::Failed },
            ended_ms: clock::wall_ms(ended),
            bytes: bytes_in(&path),
        }
    }

    fn delete(&self, index: &mut Vec<RetainedLog>, run: RunId) -> Result<(), DirError> {
        let path = self.path(run);
        if self.awaits_forwarding(run)
            && let Some(log) = index.iter().find(|log| log.run == run)
        {
            self.note_deletion(log);
        }
        if_found(fs::remove_dir_all(&path)).map_err(io_error("delete the logs in", &path))?;
        index.retain(|log| log.run != run);
        Ok(())
    }
}
