//! Freezes the writers of a source. They are thawed when the work is done, when the time is over, and when the agent ends.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    process,
    sync::{Mutex, MutexGuard, PoisonError, mpsc},
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use crate::{Error, Result};

const FROZEN_CHECK_INTERVAL: Duration = Duration::from_micros(500);

/// The cgroups that this process has frozen.
static FROZEN: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// When the writers are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    BeforePause,
    AfterPause,
}

/// Knows who writes to a source.
pub trait Writers {
    /// Their directories in the unified hierarchy of cgroups. Those that do not exist have no processes.
    ///
    /// # Errors
    /// They are not known, or cannot be frozen.
    fn cgroups(&mut self, moment: Moment) -> Result<Vec<PathBuf>>;
}

/// What was done in a pause.
pub(crate) struct Paused<T> {
    /// None: a writer has run meanwhile.
    pub(crate) result: Option<T>,
    /// None: there was no writer.
    pub(crate) length: Option<Duration>,
}

fn frozen() -> MutexGuard<'static, Vec<PathBuf>> {
    FROZEN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn thaw(cgroups: &[PathBuf]) {
    cgroups.iter().for_each(|cgroup| drop(fs::write(cgroup.join("cgroup.freeze"), "0")));
}

/// Ends this process, with no cgroup left frozen.
pub(crate) fn thaw_and_exit() -> ! {
    let frozen = frozen();
    thaw(&frozen);
    process::exit(1)
}

/// Also true if it has ended.
fn is_frozen(cgroup: &Path) -> bool {
    match fs::read_to_string(cgroup.join("cgroup.events")) {
        Ok(events) => events.lines().any(|line| line == "frozen 1"),
        Err(_) => !cgroup.exists(),
    }
}

/// Returns when all are frozen, or the time is over.
fn freeze(cgroups: &[PathBuf], until: Instant) -> Result<()> {
    let mut frozen = frozen();
    frozen.clear();
    frozen.extend_from_slice(cgroups);
    for cgroup in cgroups {
        match fs::write(cgroup.join("cgroup.freeze"), "1") {
            Err(why) if why.kind() == ErrorKind::NotFound && !cgroup.exists() => {}
            written => written.map_err(Error::file("freeze", cgroup))?,
        }
    }
    drop(frozen);
    while !cgroups.iter().all(|cgroup| is_frozen(cgroup)) && Instant::now() < until {
        thread::sleep(FROZEN_CHECK_INTERVAL);
    }
    Ok(())
}

/// Does `work` while the writers are frozen.
///
/// # Errors
/// `work` has failed, or has not ended within `most`.
pub(crate) fn paused<T>(
    writers: &mut dyn Writers,
    most: Duration,
    work: impl FnOnce() -> Result<T>,
) -> Result<Paused<T>> {
    let mut cgroups = writers.cgroups(Moment::BeforePause)?;
    cgroups.retain(|cgroup| cgroup.exists());
    let cgroups = &cgroups;
    let begun = Instant::now();
    let (result, has_held, length) = thread::scope(|scope| {
        // Dropped also by a panic.
        let (working, done) = mpsc::channel::<()>();
        // A thread of its own: `work` may hang on a disk.
        let guard = move || {
            let _ = done.recv_timeout(most);
            thaw(cgroups);
        };
        scope.spawn(guard);
        let result = freeze(cgroups, begun + most).and_then(|()| work());
        let has_held = cgroups.iter().all(|cgroup| is_frozen(cgroup));
        drop(working);
        (result, has_held, begun.elapsed())
    });
    thaw(&std::mem::take(&mut *frozen()));
    let is_new = |cgroup: &PathBuf| cgroup.exists() && !cgroups.contains(cgroup);
    let has_held = !writers.cgroups(Moment::AfterPause)?.iter().any(is_new) && has_held;
    let length = (!cgroups.is_empty()).then_some(length);
    if length.is_some_and(|length| length >= most) {
        let text = format_args!(
            "the last pass needs a pause of more than {most:?}, which is the job's `backup.max_pause`"
        );
        return Err(Error::local(text));
    }
    Ok(Paused { result: has_held.then_some(result).transpose()?, length })
}
