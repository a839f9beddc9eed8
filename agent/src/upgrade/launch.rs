//! The start of the installed binary: it counts the starts of a new binary, and hands over to the chosen one (PROTOCOL 262).

use std::{
    env, fs, io,
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    path::Path,
    process::Command,
};

use nix::unistd::{alarm, geteuid};

use super::{binary::version, files::Binaries};
use crate::dir::{self, DirError};

/// A binary on trial that has not got well after so many seconds is ended, also if it hangs.
const TRIAL_TIMEOUT_S: u32 = 60;

/// Replaces this process by the binary that an upgrade has put into the data directory. Returns if this binary is to run.
///
/// # Errors
/// Another agent uses the directory, or another user may have written to it.
pub fn hand_over(data: &Path) -> Result<(), DirError> {
    // The agent says what is wrong with a directory that cannot be used.
    let Ok(data) = data.canonicalize() else { return Ok(()) };
    let binaries = Binaries::of(&data);
    let is_installed = env::current_exe().is_ok_and(|exe| !binaries.holds(&exe));
    if !is_installed || !geteuid().is_root() || !binaries.has_choice() {
        return Ok(());
    }
    // The kernel releases it at the `exec`.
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
                    // Starts that are not counted would never end.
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
            Err(why) => why,
        };
        tracing::warn!("covey {} is given up: {why}", binary.version);
        choice.give_up(why);
    }
}

/// Of the running binary: it changes when the file is replaced. Copies of a machine and restored backups keep it.
pub(super) fn identity() -> String {
    let file = fs::metadata("/proc/self/exe").map(|meta| (meta.len(), meta.mtime())).unwrap_or_default();
    format!("{} {} {}", version(), file.0, file.1)
}

/// Replaces this process, with the same arguments. Returns only if that fails.
pub(crate) fn execute(path: &Path, on_trial: bool) -> io::Error {
    let mut args = env::args_os();
    let mut command = Command::new(path);
    command.arg0(args.next().unwrap_or_default()).args(args);
    // The timer outlasts the `exec`. The new agent cancels it when it is well.
    if on_trial {
        alarm::set(TRIAL_TIMEOUT_S);
    }
    let error = command.exec();
    alarm::cancel();
    error
}
