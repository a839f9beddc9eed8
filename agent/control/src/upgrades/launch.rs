//! Startup of the installed binary, which counts the start attempts of a new binary and hands over to the
//! chosen one (PROTOCOL binary-trial).

use std::{
    env, fs, io,
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    path::Path,
    process::Command,
};

use agent_member::dir::{self, DirError};
use nix::unistd::{alarm, geteuid};

use super::{binary::version, files::Binaries};

/// A binary on trial is killed if it has not become healthy within this many seconds, even if it hangs.
const TRIAL_TIMEOUT_S: u32 = 60;

/// Replaces this process with the binary that an upgrade stored in the data directory. Returns if the current
/// binary should run instead.
///
/// # Errors
/// Fails if another agent is using the directory, or if another user could have written to it.
pub fn hand_over(data: &Path) -> Result<(), DirError> {
    // The agent reports an unusable directory later.
    let Ok(data) = data.canonicalize() else { return Ok(()) };
    let binaries = Binaries::new(&data);
    let is_installed = env::current_exe().is_ok_and(|exe| !binaries.holds(&exe));
    if !is_installed || !geteuid().is_root() || !binaries.has_choice() {
        return Ok(());
    }
    // The kernel releases the lock on `exec`.
    let _lock = dir::lock_private(&data)?;
    let before = binaries.choice()?;
    let mut choice = before.clone();
    choice.start(version(), &identity());
    let mut stored = before;
    loop {
        if choice != stored {
            if let Some((_, why)) = choice.failed.as_ref().filter(|_| choice.failed != stored.failed) {
                tracing::warn!("the upgrade has failed on this node: {why}");
            }
            match binaries.choose(&choice) {
                Ok(()) => stored = choice.clone(),
                Err(error) => {
                    // Abandon the trial. If its starts cannot be counted, it could be retried forever.
                    tracing::warn!("{error}");
                    choice.trial = None;
                }
            }
        }
        let Some(binary) = choice.chosen() else { return Ok(()) };
        let why = match binaries.verified(&binary.digest) {
            Ok((path, _)) => {
                tracing::info!("handing over to covey {} in {}", binary.version, path.display());
                format!("the binary cannot be run: {}", execute(&path, choice.trial.is_some()))
            }
            Err(why) => why.to_string(),
        };
        tracing::warn!("giving up on covey {}: {why}", binary.version);
        choice.give_up(why);
    }
}

/// Returns an identifier of the running binary that changes when the file is replaced. Cloning a machine or
/// restoring a backup preserves it.
pub(super) fn identity() -> String {
    let file = fs::metadata("/proc/self/exe").map(|meta| (meta.len(), meta.mtime())).unwrap_or_default();
    format!("{} {} {}", version(), file.0, file.1)
}

/// Replaces this process, with the same arguments. Returns only if that fails.
pub fn execute(path: &Path, on_trial: bool) -> io::Error {
    let mut args = env::args_os();
    let mut command = Command::new(path);
    command.arg0(args.next().unwrap_or_default()).args(args);
    // The alarm survives the `exec`. The new agent cancels it once it is healthy.
    if on_trial {
        alarm::set(TRIAL_TIMEOUT_S);
    }
    let error = command.exec();
    alarm::cancel();
    error
}
