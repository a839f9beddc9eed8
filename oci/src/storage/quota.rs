//! Project quotas: the file system enforces the disk limit of a run's writable layer, if it is mounted with
//! `prjquota` (ext4 with the features `quota` and `project`, or XFS). See quotactl(2) and the kernel's
//! `FS_IOC_FSSETXATTR`.
//!
//! Everything created in a directory with a project belongs to that project. Writes beyond the limit fail with
//! `EDQUOT`, or with `ENOSPC` on XFS. [`project`] uses the same mechanism for pools and for volumes with a size.

pub mod project;

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::DirBuilderExt as _},
    path::Path,
    sync::atomic::{AtomicU32, Ordering},
};

use oci_image::project_id::ProjectId;
use sys::os::{done, now_ms, tolerate};

use crate::bundle::Bundle;

/// The quotas of one file system.
#[derive(Debug)]
pub struct Quotas {
    /// Any directory on the file system.
    fs: File,
    next: AtomicU32,
}

/// The first project id for writable layers outside of pools. Administrators number their projects from 1.
const FIRST_PROJECT: u32 = 1 << 30;
/// An upper bound on container starts per second, averaged over years.
const PROJECTS_PER_SECOND: u64 = 8;

/// The `quotactl` commands and the quota type.
const GET_STATE: u32 = 0x5805;
const SET: u32 = 0x0080_0008;
const PROJECTS: u32 = 2;
/// The state flag that says project limits are enforced.
const ENFORCED: u16 = 1 << 5;
/// The unit of limits, in bytes.
const BLOCK: u64 = 1024;

/// The kernel's `struct fs_quota_stat`; only the fields in use have names.
#[repr(C, align(8))]
struct State {
    version: i8,
    flags: u16,
    rest: [u8; 124],
}

impl Quotas {
    /// The quotas of the file system of `dir`; `None` if it does not enforce any.
    pub fn detect(dir: &Path) -> Option<Quotas> {
        let on = File::open(dir).ok()?;
        let mut state = State { version: 1, flags: 0, rest: [0; 124] };
        quotactl(&on, GET_STATE, 0, (&raw mut state).cast()).ok()?;
        // Start at a number derived from the time, so that an earlier agent's projects, or what is left of them, are
        // not reused.
        let next = AtomicU32::new((now_ms() / 1000 * PROJECTS_PER_SECOND) as u32);
        (state.flags & ENFORCED != 0).then_some(Quotas { fs: on, next })
    }

    /// A new project id.
    pub fn new_project(&self) -> u32 {
        FIRST_PROJECT | self.next.fetch_add(1, Ordering::Relaxed) & (FIRST_PROJECT - 1)
    }

    /// Limit the writable layer of a bundle, which must be empty, to this many bytes.
    pub fn limit_bundle(&self, bundle: &Bundle, project: u32, bytes: u64) -> io::Result<()> {
        self.set_limit(project, Some(bytes))?;
        // Overlayfs renames files from the work directory to the upper one, which fails between different projects.
        tolerate(libc::EEXIST, fs::DirBuilder::new().mode(0o700).create(bundle.work()))?;
        [bundle.upper(), bundle.work()].iter().try_for_each(|dir| set_project(&File::open(dir)?, project))
    }

    /// Change or remove (`None`) a project's limit.
    pub fn set_limit(&self, project: u32, bytes: Option<u64>) -> io::Result<()> {
        // SAFETY: all zeroes is a valid value.
        let mut limits: libc::dqblk = unsafe { std::mem::zeroed() };
        // 0 means no limit.
        limits.dqb_bhardlimit = bytes.map_or(0, |bytes| (bytes / BLOCK).max(1));
        limits.dqb_valid = libc::QIF_BLIMITS;
        quotactl(&self.fs, SET, project, (&raw mut limits).cast())
    }
}

fn set_project(dir: &File, project: u32) -> io::Result<()> {
    ProjectId { id: project, is_inherited: true }.assign(dir)
}

/// `quotactl_fd`, since Linux 5.14: unlike quotactl(2) it needs no device path.
fn quotactl(on: &File, command: u32, id: u32, about: *mut libc::c_void) -> io::Result<()> {
    let command = command << 8 | PROJECTS;
    // SAFETY: `about` points to the structure that the command expects.
    done(unsafe { libc::syscall(libc::SYS_quotactl_fd, on.as_raw_fd(), command, id, about) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn file_systems_without_quotas_are_detected() {
        assert!(Quotas::detect(Path::new("/proc")).is_none());
        assert!(Quotas::detect(Path::new("/nowhere")).is_none());
        assert_eq!(size_of::<State>(), 128);
    }

    #[test]
    fn each_project_is_new() {
        let next = AtomicU32::new(u32::MAX - 1);
        let quotas = Quotas { fs: File::open("/proc").unwrap(), next };
        let projects: Vec<u32> = (0..4).map(|_| quotas.new_project()).collect();
        assert!(
            projects.iter().all(|project| (FIRST_PROJECT..2 * FIRST_PROJECT).contains(project)),
            "{projects:?}"
        );
        assert!(projects.windows(2).all(|two| two[0] != two[1]));
    }
}
