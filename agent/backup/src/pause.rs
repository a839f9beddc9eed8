//! Freezes the tasks that write to a source. They are thawed when the work finishes, when it times out, or
//! when the agent exits.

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

use crate::{Error, Fault, Result};

const FROZEN_CHECK_INTERVAL: Duration = Duration::from_micros(500);
/// The time that is reserved for thawing, unless it is more than a tenth of the pause.
const THAW_MARGIN: Duration = Duration::from_millis(200);

/// The cgroups that this process has frozen.
static FROZEN: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// The point in a backup at which the list of writers is requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    BeforePause,
    /// Also used to ask for the writers without beginning a pause.
    AfterPause,
}

/// Finds the tasks that write to a source.
pub trait Writers {
    /// Returns the cgroup v2 directories of the writers. A directory that does not exist counts as having no
    /// processes.
    ///
    /// # Errors
    /// Fails if the writers are unknown or cannot be frozen.
    fn cgroups(&mut self, moment: Moment) -> Result<Vec<PathBuf>>;
}

/// The outcome of the work done during a pause.
pub(crate) struct Paused<T> {
    /// The result of the work, or `None` if a writer ran during the pause.
    pub(crate) result: Option<T>,
    /// The duration of the pause, or `None` if there were no writers.
    pub(crate) length: Option<Duration>,
}

fn frozen() -> MutexGuard<'static, Vec<PathBuf>> {
    FROZEN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn thaw(cgroups: &[PathBuf]) {
    cgroups.iter().for_each(|cgroup| drop(fs::write(cgroup.join("cgroup.freeze"), "0")));
}

/// Thaws all cgroups that this process has frozen, and exits.
pub(crate) fn thaw_and_exit() -> ! {
    let frozen = frozen();
    thaw(&frozen);
    process::exit(1)
}

/// Returns whether the cgroup is frozen or no longer exists.
fn is_frozen(cgroup: &Path) -> bool {
    match fs::read_to_string(cgroup.join("cgroup.events")) {
        Ok(events) => events.lines().any(|line| line == "frozen 1"),
        Err(_) => !cgroup.exists(),
    }
}

/// Freezes the cgroups, and waits until all are frozen or the deadline passes.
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

/// The end of a pause of `most` that is reserved for thawing.
fn thaw_margin(most: Duration) -> Duration {
    THAW_MARGIN.min(most / 10)
}

/// The time that is available for work in a pause that must not exceed `most`.
pub(crate) fn usable(most: Duration) -> Duration {
    most - thaw_margin(most)
}

/// Fails if there are writers, and work that takes `estimate` does not fit into a pause of `most`.
pub(crate) fn check_estimate(writers: &mut dyn Writers, most: Duration, estimate: Duration) -> Result<()> {
    if estimate <= usable(most) || !writers.cgroups(Moment::AfterPause)?.iter().any(|cgroup| cgroup.exists())
    {
        return Ok(());
    }
    let pause = estimate + thaw_margin(most);
    let text = format!("the task would be frozen for about {pause:.1?}, and `max_pause` is {most:?}");
    Err(Error::new(Fault::LongPause, text))
}

/// Runs `work` while the writers are frozen. If there are any, `work` gets the time at which they will be thawed.
///
/// # Errors
/// Fails if `work` fails or does not finish within `most`.
pub(crate) fn paused<T>(
    writers: &mut dyn Writers,
    most: Duration,
    work: impl FnOnce(Option<Instant>) -> Result<T>,
) -> Result<Paused<T>> {
    let mut cgroups = writers.cgroups(Moment::BeforePause)?;
    cgroups.retain(|cgroup| cgroup.exists());
    let cgroups = &cgroups;
    let begun = Instant::now();
    let deadline = begun + usable(most);
    let (result, has_held, length) = thread::scope(|scope| {
        // A panic also drops the sender, which thaws the writers.
        let (working, done) = mpsc::channel::<()>();
        // Thaw from a separate thread, because `work` may hang on disk I/O.
        let guard = move || {
            // The writers are thawed whether the work finished or timed out.
            let _ = done.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            thaw(cgroups);
        };
        scope.spawn(guard);
        let result = freeze(cgroups, deadline).and_then(|()| work((!cgroups.is_empty()).then_some(deadline)));
        let has_held = cgroups.iter().all(|cgroup| is_frozen(cgroup));
        drop(working);
        (result, has_held, begun.elapsed())
    });
    thaw(&std::mem::take(&mut *frozen()));
    let is_new = |cgroup: &PathBuf| cgroup.exists() && !cgroups.contains(cgroup);
    let has_held = !writers.cgroups(Moment::AfterPause)?.iter().any(is_new) && has_held;
    let length = (!cgroups.is_empty()).then_some(length);
    if length.is_some_and(|length| length >= usable(most)) {
        let text =
            format!("the copy was not complete when the task had to be thawed, as `max_pause` is {most:?}");
        return Err(Error::new(Fault::LongPause, text));
    }
    Ok(Paused { result: has_held.then_some(result).transpose()?, length })
}
