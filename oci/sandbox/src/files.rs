//! Restricts paths with Landlock. Dropping capabilities is not enough, because root owns most files of a node.

use std::{
    ffi::CString,
    io,
    os::{
        fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd},
        unix::ffi::OsStrExt as _,
    },
    path::Path,
};

use crate::checked;

const ASK_VERSION: usize = 1;
const RULE_PATH_BENEATH: usize = 1;
/// Version 1 forbids every move between directories, so it is not used. Linux 5.19 has version 2.
const MIN_VERSION: libc::c_long = 2;
const READ_FILE: u64 = 1 << 2;
const READ_DIRECTORY: u64 = 1 << 3;
/// All rights of version 2. Version 3 adds `TRUNCATE`.
const BASIC_RIGHTS: u64 = (1 << 14) - 1;
const TRUNCATE: u64 = 1 << 14;
/// In a static binary, some crates read these devices instead of calling `getrandom`.
const RANDOM_DEVICES: [&str; 2] = ["/dev/random", "/dev/urandom"];

/// The directories below which a process may open, create and delete files. Missing directories are ignored.
/// A kernel without Landlock enforces nothing.
#[derive(Debug, Clone, Copy)]
pub struct Paths<'a> {
    pub readable: &'a [&'a Path],
    /// These directories are readable too.
    pub writable: &'a [&'a Path],
}

#[repr(C, packed)]
struct PathBeneath {
    rights: u64,
    parent: RawFd,
}

/// The kernel's version of Landlock, if it is usable.
pub(crate) fn version() -> Option<libc::c_long> {
    // SAFETY: with this flag, the kernel expects a null pointer.
    let version = unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, 0_usize, 0_usize, ASK_VERSION) };
    (version >= MIN_VERSION).then_some(version)
}

impl Paths<'_> {
    pub(crate) fn enforce(&self) -> io::Result<()> {
        let Some(version) = version() else { return Ok(()) };
        let all = if version > MIN_VERSION { BASIC_RIGHTS | TRUNCATE } else { BASIC_RIGHTS };
        // SAFETY: the kernel reads `all`, which has the given size.
        let ruleset = checked(unsafe {
            libc::syscall(libc::SYS_landlock_create_ruleset, &raw const all, size_of::<u64>(), 0_usize)
        })?;
        // SAFETY: the descriptor is new and has no other owner.
        let ruleset = unsafe { OwnedFd::from_raw_fd(ruleset as RawFd) };
        for device in RANDOM_DEVICES {
            allow(&ruleset, Path::new(device), READ_FILE)?;
        }
        for dir in self.readable {
            allow(&ruleset, dir, READ_FILE | READ_DIRECTORY)?;
        }
        for dir in self.writable {
            allow(&ruleset, dir, all)?;
        }
        // SAFETY: the call takes no pointers.
        checked(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0_usize) })
            .map(drop)
    }
}

fn allow(ruleset: &OwnedFd, path: &Path, rights: u64) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: `path` is NUL-terminated.
    let fd = unsafe { libc::open(path.as_ptr(), libc::O_PATH | libc::O_CLOEXEC) };
    if let Err(error) = checked(fd.into()) {
        return if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) };
    }
    // SAFETY: the descriptor is new and has no other owner.
    let parent = unsafe { OwnedFd::from_raw_fd(fd) };
    let rule = PathBeneath { rights, parent: parent.as_raw_fd() };
    // SAFETY: the kernel reads one rule of this type.
    let added = unsafe {
        libc::syscall(
            libc::SYS_landlock_add_rule,
            ruleset.as_raw_fd(),
            RULE_PATH_BENEATH,
            &raw const rule,
            0_usize,
        )
    };
    checked(added).map(drop)
}
