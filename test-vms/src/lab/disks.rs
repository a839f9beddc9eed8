//! Disks that go back in time or fail: what a hypervisor's snapshots and a file system's errors do to a host.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use super::{Error, Lab, Result};
use crate::error::output_of;

/// The files in a host's directory.
const DISK: &str = "disk";
const SNAPSHOT: &str = "snapshot";

/// Blocks all writes to the file system at `$0` until the input ends, so also if the lab's process is killed. A disk that has
/// failed cannot be frozen, and does not need to be.
const FREEZE: &str =
    r#"trap '' PIPE; { fsfreeze -f "$0" || ! touch "$0"; } && echo frozen && cat; fsfreeze -u "$0""#;

/// `findmnt` fails unless `$0` is a mount point, so the error cannot reach this machine's own disk.
const FAIL: &str = r#"
    device=$(findmnt --noheadings --first-only --output SOURCE --mountpoint "$0")
    touch "$0" 2>/dev/null || exit 0
    mount -o remount,errors=remount-ro "$0"
    echo covey-lab > "/sys/fs/ext4/${device##*/}/trigger_fs_error""#;

impl Lab {
    /// Saves a copy of a host's disk for [`Lab::revert`], which replaces any earlier copy. A running host's writes wait meanwhile.
    ///
    /// # Errors
    /// Fails if there is no such host, or the disk cannot be copied.
    pub fn snapshot(&self, host: &str) -> Result<()> {
        let (_lock, state) = self.lock_state()?;
        let is_running = self.host_state(&state, host)?.power;
        let _frozen = is_running.then(|| self.freeze(host)).transpose()?;
        copy_disk(&self.dir(host).join(DISK), &self.dir(host).join(SNAPSHOT))
    }

    /// Powers a host off if it runs, and puts its disk back to the last [`Lab::snapshot`]. The snapshot can be used again.
    ///
    /// # Errors
    /// Fails if there is no such host, or it has no snapshot.
    pub fn revert(&self, host: &str) -> Result<()> {
        let is_running = self.host_state(&self.state()?, host)?.power;
        let snapshot = self.dir(host).join(SNAPSHOT);
        if !snapshot.exists() {
            return Err(Error::NoSnapshot(host.to_owned()));
        }
        if is_running {
            self.crash(host)?;
        }
        let (_lock, state) = self.lock_state()?;
        if self.host_state(&state, host)?.power {
            return Err(Error::PoweredOn(host.to_owned()));
        }
        copy_disk(&snapshot, &self.dir(host).join(DISK))
    }

    /// Makes a host's disk read-only until its next boot, as ext4 does after an error.
    ///
    /// # Errors
    /// Fails if there is no such host, or it is powered off.
    pub fn fail_disk(&self, host: &str) -> Result<()> {
        let mut shell = self.exec_unlimited(host, "sh")?;
        shell.args(["-ec", FAIL]).arg(self.mount_point(host)).stdin(Stdio::null());
        output_of(&mut shell)
            .map(drop)
            .map_err(Error::context(format!("make the disk of host `{host}` fail")))
    }

    /// Where a host sees its disk.
    fn mount_point(&self, host: &str) -> PathBuf {
        if self.has_own_files(host) { PathBuf::from("/var/lib/covey") } else { self.dir(host).join("data") }
    }

    fn freeze(&self, host: &str) -> Result<Frozen> {
        let failed = || Error::context(format!("freeze the disk of host `{host}`"));
        let mut shell = self.exec_unlimited(host, "sh")?;
        // In its own process group, the shell survives a Ctrl-C.
        shell.args(["-c", FREEZE]).arg(self.mount_point(host)).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut frozen = Frozen(shell.spawn().map_err(failed())?);
        let mut line = String::new();
        if let Some(output) = &mut frozen.0.stdout {
            BufReader::new(output).read_line(&mut line).map_err(failed())?;
        }
        if line != "frozen\n" {
            return Err(Error::Missing(format!(
                "cannot freeze the disk of host `{host}`: fsfreeze failed; check that nothing else has frozen it"
            )));
        }
        Ok(frozen)
    }
}

/// A file system that accepts no writes until this is dropped.
struct Frozen(Child);

impl Drop for Frozen {
    fn drop(&mut self) {
        // `wait` closes the shell's input first. Its exit status says nothing about the copy.
        let _ = self.0.wait();
    }
}

/// Replaces `to` only once the copy is complete.
fn copy_disk(from: &Path, to: &Path) -> Result<()> {
    let new = to.with_extension("new");
    output_of(Command::new("cp").arg("--sparse=always").arg(from).arg(&new))?;
    fs::rename(&new, to).map_err(Error::file("replace", to))
}
