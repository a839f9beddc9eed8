//! Loop devices, which present a file as a disk. See loop(4). A flush of the device is an `fsync` of the file.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    },
    path::{Path, PathBuf},
};

use sys::os::done;

const LOOP_GET_STATUS64: libc::Ioctl = 0x4c05;
const LOOP_SET_CAPACITY: libc::Ioctl = 0x4c07;
const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
/// The kernel releases the device when it is neither open nor mounted.
const AUTOCLEAR: u32 = 4;
/// Avoids caching each page twice. The kernel ignores it where the file system has no direct I/O.
const DIRECT_IO: u32 = 16;

/// The kernel's `struct loop_info64`; only the fields in use have names.
#[repr(C)]
#[derive(Default)]
struct Info {
    device: u64,
    inode: u64,
    unused: [u32; 9],
    flags: u32,
    rest: [u64; 22],
}

/// The kernel's `struct loop_config`.
#[repr(C)]
#[derive(Default)]
struct Config {
    fd: i32,
    block_size: u32,
    info: Info,
    reserved: [u64; 8],
}

const _: () = assert!(size_of::<Info>() == 232 && size_of::<Config>() == 304);

/// An open loop device. It stays attached to its file at least until this is dropped.
pub(super) struct LoopDevice {
    pub(super) path: PathBuf,
    file: File,
}

impl LoopDevice {
    /// Opens a device that is attached already.
    pub(super) fn open(path: PathBuf) -> io::Result<LoopDevice> {
        Ok(LoopDevice { file: File::open(&path)?, path })
    }

    /// Makes the device as large as its file is now.
    pub(super) fn update_size(&self) -> io::Result<()> {
        // SAFETY: the request has no argument.
        done(unsafe { libc::ioctl(self.file.as_raw_fd(), LOOP_SET_CAPACITY, 0) })
    }
}

/// Opens the device that allocates loop devices.
pub(super) fn control() -> io::Result<File> {
    File::open("/dev/loop-control").map_err(|error| {
        io::Error::other(format!(
            "this node has no loop devices (/dev/loop-control: {error}); run `modprobe loop`"
        ))
    })
}

/// Attaches a free device to `image`. Returns `None` if another process took that device first.
pub(super) fn attach(image: &File) -> io::Result<Option<LoopDevice>> {
    let control = control()?;
    // SAFETY: the request has no argument.
    let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE, 0) };
    done(number)?;
    let path = PathBuf::from(format!("/dev/loop{number}"));
    let info = Info { flags: AUTOCLEAR | DIRECT_IO, ..Info::default() };
    let config = Config { fd: image.as_raw_fd(), info, ..Config::default() };
    let attached = File::options().read(true).write(true).open(&path).and_then(|file| {
        // SAFETY: the structure matches the kernel's, and outlives the call.
        done(unsafe { libc::ioctl(file.as_raw_fd(), LOOP_CONFIGURE, &raw const config) })?;
        Ok(file)
    });
    match attached {
        Ok(file) => Ok(Some(LoopDevice { path, file })),
        Err(error) if matches!(error.raw_os_error(), Some(libc::EBUSY | libc::ENXIO)) => Ok(None),
        Err(error) => Err(io::Error::other(format!("cannot use {}: {error}", path.display()))),
    }
}

/// Finds the device that is attached to `image`.
pub(super) fn find(image: &File) -> io::Result<Option<LoopDevice>> {
    let image_path = fs::read_link(format!("/proc/self/fd/{}", image.as_raw_fd()))?;
    let image = image.metadata()?;
    for entry in fs::read_dir("/sys/block")?.flatten() {
        // The request below calls `stat` on the device's file, which would wait for an unrelated mirror that hangs.
        let backing = fs::read(entry.path().join("loop/backing_file")).unwrap_or_default();
        if !may_be_same_file(&image_path, Path::new(OsStr::from_bytes(backing.trim_ascii_end()))) {
            continue;
        }
        let path = Path::new("/dev").join(entry.file_name());
        let Ok(file) = File::open(&path) else { continue };
        let mut info = Info::default();
        // SAFETY: the structure matches the kernel's, and outlives the call.
        let status = done(unsafe { libc::ioctl(file.as_raw_fd(), LOOP_GET_STATUS64, &raw mut info) });
        if status.is_ok() && info.device == image.dev() && info.inode == image.ino() {
            return Ok(Some(LoopDevice { path, file }));
        }
    }
    Ok(None)
}

/// Compares the ends of two paths. The kernel omits the start of a path whose mount has been detached.
fn may_be_same_file(image: &Path, backing: &Path) -> bool {
    let mut names =
        image.ancestors().zip(backing.ancestors()).map_while(|(a, b)| a.file_name().zip(b.file_name()));
    backing.file_name().is_some() && names.all(|(a, b)| a == b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_devices_of_other_files_are_not_queried() {
        let backings = ["/data/1/served", "/1/served", "/data/2/served", "/", ""];
        let queried =
            backings.map(|backing| may_be_same_file(Path::new("/data/1/served"), Path::new(backing)));
        assert_eq!(queried, [true, true, false, false, false]);
    }
}
