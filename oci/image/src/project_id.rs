//! Reads and changes the quota project of a directory, with the kernel's `FS_IOC_FSSETXATTR`.

use std::{io, os::fd::AsRawFd};

use sys::os::done;

const GET_ATTRIBUTES: libc::Ioctl = 0x801c_581f_u32 as libc::Ioctl;
const SET_ATTRIBUTES: libc::Ioctl = 0x401c_5820;
/// `FS_XFLAG_PROJINHERIT`.
const INHERIT: u32 = 0x200;

/// The kernel's `struct fsxattr`.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    cow_extent_size: u32,
    pad: [u8; 8],
}

const _: () = assert!(size_of::<Attributes>() == 28);

/// The project that a directory belongs to.
#[derive(Debug, Clone, Copy)]
pub struct ProjectId {
    pub id: u32,
    /// New entries get the same project. Renaming or linking a file of another project to here fails with `EXDEV`.
    pub is_inherited: bool,
}

impl ProjectId {
    /// Reads the project of an open directory.
    pub fn of(dir: &impl AsRawFd) -> io::Result<ProjectId> {
        let attributes = attributes(dir)?;
        Ok(ProjectId { id: attributes.project, is_inherited: attributes.flags & INHERIT != 0 })
    }

    /// Changes the project of an open directory, but not of its entries.
    pub fn assign(self, dir: &impl AsRawFd) -> io::Result<()> {
        let mut attributes = attributes(dir)?;
        attributes.project = self.id;
        attributes.flags &= !INHERIT;
        if self.is_inherited {
            attributes.flags |= INHERIT;
        }
        // SAFETY: the structure matches the kernel's, and outlives the call.
        done(unsafe { libc::ioctl(dir.as_raw_fd(), SET_ATTRIBUTES, &raw const attributes) })
    }
}

fn attributes(dir: &impl AsRawFd) -> io::Result<Attributes> {
    let mut attributes = Attributes::default();
    // SAFETY: the structure matches the kernel's, and outlives the call.
    done(unsafe { libc::ioctl(dir.as_raw_fd(), GET_ATTRIBUTES, &raw mut attributes) })?;
    Ok(attributes)
}
