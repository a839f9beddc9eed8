//! The FUSE file system, whose root is the one file below the loop device.
//!
//! It does not implement `fallocate`, so discards fail and the disk image stays allocated in full.

use std::{
    fs::File,
    io, mem,
    os::fd::AsRawFd as _,
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags, KernelConfig,
    LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session,
    SessionACL, WriteFlags,
};
use nix::mount::MsFlags;
use parking_lot::MutexGuard;

use super::Shell;
use crate::{disk::disk_error, exit, files, orders::End};

/// The largest read or write, which bounds the buffers.
const MAX_REQUEST_BYTES: u32 = 256 << 10;
/// A second thread serves reads during a flush.
const THREADS: usize = 2;

/// Mounts the file system on the file `path`, and returns the device that receives its requests.
pub(crate) fn mount(path: &Path) -> io::Result<File> {
    files::create(path)?;
    let device = File::options().read(true).write(true).open(files::FUSE_DEVICE)?;
    let options = format!(
        "fd={},rootmode=100600,user_id=0,group_id=0,allow_other,default_permissions,max_read={MAX_REQUEST_BYTES}",
        device.as_raw_fd()
    );
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_NOATIME;
    nix::mount::mount(Some("covey-mirror"), path, Some("fuse"), flags, Some(options.as_str()))?;
    Ok(device)
}

pub(super) fn start(shell: &Arc<Shell>, device: File) -> io::Result<()> {
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
    let session = Session::from_fd(Served(shell.clone()), device.into(), SessionACL::All, config)?;
    shell.notifier.get_or_init(|| session.notifier());
    shell.announce_size();
    exit::spawn_essential(move || match session.run() {
        Ok(()) => End::Failed("the served file was unmounted".into()),
        Err(error) => End::Failed(format!("cannot read from FUSE: {error}")),
    })
}

impl Shell {
    /// Older loop drivers use the size that the kernel has cached, and a `stat` does not refresh it during writes.
    /// Storing the last byte in the kernel's cache does. Its value is never used, because all I/O is direct.
    pub(super) fn announce_size(&self) {
        if let Some(notifier) = self.notifier.get() {
            // This fails if the file is unmounted, which ends the process.
            let _ = notifier.store(INodeNo::ROOT, self.disk.bytes().saturating_sub(1), &[0]);
        }
    }
}

struct Served(Arc<Shell>);

impl Filesystem for Served {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // With this capability, the parts of one large request could arrive out of order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        config.set_max_write(MAX_REQUEST_BYTES).map(drop).map_err(|_| io::ErrorKind::InvalidInput.into())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.0.disk.bytes(),
            // The disk image accounts for the space.
            blocks: 0,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&Duration::ZERO, &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        self.0.state.lock().users += 1;
        // The file system above has the cache. FUSE's "flush" is a `close`, which should not wait for this process.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH);
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.state.lock().users -= 1;
        self.0.progress.notify_all();
        reply.ok();
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let disk = &self.0.disk;
        let mut data = vec![0; disk.bytes().saturating_sub(offset).min(size.into()) as usize];
        if let Err(error) = disk.read(offset, &mut data) {
            let mut state = self.0.state.lock();
            state.core.disk_failed(disk_error(error));
            self.0.settle(&mut state);
            return reply.error(Errno::EIO);
        }
        reply.data(&data);
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let shell = &self.0;
        if !shell.disk.contains(offset, data.len()) {
            return reply.error(Errno::ENOSPC);
        }
        let mut state = shell.state.lock();
        shell.progress.wait_while(&mut state, |state| !state.core.has_room());
        let written = state.core.write(offset, data);
        shell.settle(&mut state);
        drop(state);
        match written {
            Ok(()) => reply.written(data.len() as u32),
            Err(_) => reply.error(Errno::EIO),
        }
        shell.disk.trim_cache();
    }

    /// A flush of the loop device. After one `ENOSYS`, the kernel would acknowledge all flushes by itself.
    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let shell = &self.0;
        let mut state = shell.state.lock();
        state.last_flush.0 += 1;
        let id = state.last_flush;
        state.flushes.insert(id, reply);
        state.core.flush(id);
        shell.settle(&mut state);
        // The core asks for a sync only after a flush or another sync.
        while mem::take(&mut state.needs_sync) {
            let result = MutexGuard::unlocked(&mut state, || shell.disk.flush());
            state.core.synced(result.map_err(disk_error));
            shell.settle(&mut state);
        }
    }
}
