//! Slows covey's background work while production tasks wait for the disk.
//!
//! A process first chooses whom it gives way to, with [`watch_bands`] or [`watch_tasks`], and then runs each piece of
//! its disk work as a [`step`]. The state is global, because all threads of a process share one quarter of the time.
//! Nothing ever waits in a process that watches nothing, or if the kernel has no pressure stall information.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::FileExt as _},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

/// The name prefix of the copy processes' cgroups, which are in the production band.
pub const COPY_CGROUP_PREFIX: &str = "backup-";
/// The environment variable that tells a copy process the node's directory in the unified cgroup hierarchy.
pub const TREE_VARIABLE: &str = "COVEY_CGROUP_TREE";

const BANDS: [&str; 2] = ["monitoring", "production"];
/// Leaves enough descriptors for the work itself.
const MAX_WATCHED: usize = 512;
/// Background work gives way if tasks have waited for more than this share of the last ten seconds.
const MAX_WAITING_PERCENT: f64 = 5.0;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const PAUSE_PER_WORK: u32 = 3;
/// Far below the time after which another node gives up a transfer.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Shorter pauses are saved up.
const MIN_PAUSE: Duration = Duration::from_millis(5);
/// Waiting for each small file would cost a round trip to the disk, and prevent the kernel from merging writes.
const MIN_AWAITED_BYTES: usize = 32 << 10;

struct State {
    /// Open `io.pressure` files, which stay readable in a sandbox.
    watched: Vec<File>,
    checked_at: Option<Instant>,
    is_pressed: bool,
    is_urgent: bool,
    /// The end of the last pause of any thread.
    resume_at: Option<Instant>,
}

fn state() -> MutexGuard<'static, State> {
    static STATE: Mutex<State> = Mutex::new(State {
        watched: Vec::new(),
        checked_at: None,
        is_pressed: false,
        is_urgent: false,
        resume_at: None,
    });
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Gives way to all present and future production and monitoring tasks. `tree` is the node's directory in a cgroup
/// hierarchy, and is ignored unless that is the unified one. Call this before entering a sandbox.
pub fn watch_bands(tree: &Path) {
    watch(BANDS.iter().map(|band| tree.join(band)));
}

/// Like [`watch_bands`], but only for the tasks that run now. A copy process needs this, because its own waiting
/// counts towards the pressure of the production band.
pub fn watch_tasks(tree: &Path) {
    let entries = BANDS.iter().filter_map(|band| fs::read_dir(tree.join(band)).ok()).flatten().flatten();
    let tasks = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with(COPY_CGROUP_PREFIX));
    watch(tasks.map(|entry| entry.path()));
}

fn watch(cgroups: impl Iterator<Item = PathBuf>) {
    let files = cgroups.filter_map(|cgroup| File::open(cgroup.join("io.pressure")).ok());
    state().watched.extend(files.take(MAX_WATCHED));
}

/// While the process is urgent, it does not give way. Set this for work that a frozen or stopped task waits for.
pub fn set_urgent(is_urgent: bool) {
    state().is_urgent = is_urgent;
}

/// Whether background work should be slow now.
pub fn is_giving_way() -> bool {
    let mut state = state();
    if state.checked_at.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL) {
        state.checked_at = Some(Instant::now());
        state.is_pressed = state.watched.iter().any(|file| {
            let mut text = [0; 256];
            // The read fails if the task has ended.
            let length = file.read_at(&mut text, 0).unwrap_or(0);
            shows_waiting(&String::from_utf8_lossy(&text[..length]))
        });
    }
    state.is_pressed && !state.is_urgent
}

/// Runs a short piece of disk work, and then pauses if the process gives way. The caller must not hold a lock that a
/// task's I/O needs.
pub fn step<T>(work: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let result = work();
    let ended = Instant::now();
    if is_giving_way() {
        let mut state = state();
        let owed = state.resume_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(begun));
        let pause = pause_after(ended - begun, owed);
        state.resume_at = Some(ended + pause);
        drop(state);
        if pause >= MIN_PAUSE {
            thread::sleep(pause);
        }
    }
    result
}

/// Call this in a [`step`] that has written `bytes` to `file`. If the process gives way, it waits until the disk has
/// the file's data. The page cache would otherwise hide the cost of the step, and flood the disk later.
///
/// # Errors
/// Do not ignore an error, because a later flush does not report it again.
pub fn await_writeback(file: &File, bytes: usize) -> io::Result<()> {
    if bytes < MIN_AWAITED_BYTES || !is_giving_way() {
        return Ok(());
    }
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers, and `file` keeps the descriptor open.
    crate::os::done(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) })
}

/// Whether the text of an `io.pressure` file calls for giving way.
fn shows_waiting(pressure: &str) -> bool {
    let percent = pressure.strip_prefix("some avg10=").and_then(|rest| rest.split(' ').next());
    percent.and_then(|text| text.parse::<f64>().ok()).is_some_and(|percent| percent > MAX_WAITING_PERCENT)
}

/// The pause after a step that took `work`. `owed` is how far the pauses for other steps reach beyond its start.
fn pause_after(work: Duration, owed: Duration) -> Duration {
    (owed + work * PAUSE_PER_WORK).min(MAX_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_waiting_counts() {
        assert!(shows_waiting("some avg10=54.20 avg60=9.00 avg300=2.00 total=1\nfull avg10=0.00"));
        assert!(!shows_waiting("some avg10=0.31 avg60=40.00 avg300=50.00 total=99999999\n"));
        assert!(!shows_waiting(""));
    }

    #[test]
    fn threads_share_a_quarter_of_the_time_and_never_stop() {
        let ms = Duration::from_millis;
        assert_eq!(pause_after(ms(10), ms(0)), ms(30));
        // A second thread has worked during the same 10 ms, so the two steps take 80 ms in all.
        assert_eq!(pause_after(ms(10), ms(40)), ms(70));
        assert_eq!(pause_after(ms(60_000), ms(900)), MAX_PAUSE);
    }
}
