//! Executes covey's binary in such a way that the new process cannot be used to overwrite it.
//!
//! The processes that build or enter a container are forks of that process. A program in the container can
//! make them execute `/proc/self/exe`, keep the file open, and write to it later (CVE-2019-5736). The binary
//! is therefore executed from a detached read-only mount, which nobody can make writable. This copies
//! nothing, so shims still share their pages with the agent. Linux before 5.12 lacks such mounts, and uses a
//! sealed in-memory copy instead.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::storage::rootfs::DetachedMount;

/// A binary that cannot be written.
#[derive(Debug)]
pub(crate) struct SealedBinary {
    pub(crate) path: PathBuf,
    file: OwnedFd,
}

impl SealedBinary {
    pub(crate) fn open(path: &Path) -> io::Result<SealedBinary> {
        let mounted = DetachedMount::program(path).and_then(DetachedMount::into_file);
        let file = mounted.or_else(|_| copy(path))?;
        Ok(SealedBinary { path: path.to_path_buf(), file: file.into() })
    }

    /// Returns a command that runs the binary. It must be spawned while this value is alive.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(format!("/proc/self/fd/{}", self.file.as_raw_fd()));
        command.arg0(&self.path);
        command
    }
}

fn copy(path: &Path) -> io::Result<File> {
    let flags = MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING;
    let mut copy = File::from(memfd_create(c"covey", flags)?);
    io::copy(&mut File::open(path)?, &mut copy)?;
    let seals =
        SealFlag::F_SEAL_WRITE | SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_SEAL;
    fcntl(&copy, FcntlArg::F_ADD_SEALS(seals))?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[testing::needs(root)]
    #[test]
    fn a_deleted_binary_can_be_sealed_and_run() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("true");
        std::fs::copy("/bin/busybox", &path).unwrap();
        let file = File::open(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        let binary = SealedBinary::open(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd()))).unwrap();
        assert!(binary.command().arg0("true").status().unwrap().success());
    }

    #[testing::needs(root)]
    #[test]
    fn a_sealed_binary_runs_and_root_cannot_write_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("true");
        std::fs::copy("/bin/busybox", path).unwrap();
        let copied = SealedBinary { path: path.clone(), file: copy(path).unwrap().into() };
        for (binary, errno) in [(SealedBinary::open(path).unwrap(), libc::EROFS), (copied, libc::EPERM)] {
            let mut command = binary.command();
            assert_eq!(std::fs::write(command.get_program(), "x").unwrap_err().raw_os_error(), Some(errno));
            assert!(command.status().unwrap().success());
        }
    }
}
