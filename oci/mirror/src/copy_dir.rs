//! The agent's side: the files of a copy, and the calls to its process.

use std::{
    env,
    fs::{self, DirBuilder, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::{
            fs::{DirBuilderExt as _, OpenOptionsExt as _},
            net::UnixStream,
        },
    },
    path::{self, Path, PathBuf},
    time::Duration,
};

use mirror_core::{Stored, VerificationMode};
use model::mirror::Progress;
use nix::mount::{MntFlags, umount2};
use sys::{
    helper::{self, Helper},
    os::Context as _,
};

use crate::{
    DROP_UNFLUSHED_VARIABLE, SUBCOMMAND, disk,
    files::{self, Store},
    lock, mark,
    orders::{Call, End, Orders, Response, Role, Status},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A stop waits for the loop device and for a flush.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const ABORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The directory of one copy. All methods block. Dropping this leaves the process running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyDir {
    dir: PathBuf,
}

impl CopyDir {
    /// Refers to a directory, which need not exist.
    pub fn at(dir: impl Into<PathBuf>) -> CopyDir {
        CopyDir { dir: dir.into() }
    }

    /// The directory. The agent may keep files of its own in it.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// The disk image. Nothing else may write to it after [`CopyDir::mark_consistent`] or a start.
    pub fn image(&self) -> PathBuf {
        self.dir.join(files::IMAGE)
    }

    /// The FUSE file that a primary serves, for the loop device. It is a mount point.
    pub fn served_file(&self) -> PathBuf {
        self.dir.join(files::SERVED)
    }

    /// Creates the directory and an inconsistent disk image of zeros. **This replaces an existing disk image**, but
    /// keeps its epoch.
    pub fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.require_no_process()?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let epoch = self.stored().unwrap_or_default().epoch;
        Store::create(&self.dir, Stored { epoch, ..Stored::default() })?;
        let image = File::options().write(true).create(true).truncate(true).mode(0o600).open(self.image())?;
        if let Err(error) = disk::allocate(&image, bytes) {
            fs::remove_file(self.image())?;
            return Err(error);
        }
        image.sync_all()?;
        // The directory of all copies may be new too.
        path::absolute(&self.dir)?.ancestors().take(3).try_for_each(|dir| File::open(dir)?.sync_all())
    }

    /// Flushes the disk image, and records that it holds a file system.
    pub fn mark_consistent(&self) -> io::Result<()> {
        self.require_no_process()?;
        let image = File::options().write(true).open(self.image())?;
        // `mkfs` may have punched holes.
        disk::allocate(&image, image.metadata()?.len())?;
        image.sync_all()?;
        // The progress still has the epoch of a state that was damaged.
        let epoch =
            self.stored().unwrap_or_default().epoch.max(self.progress()?.unwrap_or_default().reached.epoch);
        Store::open(&self.dir)?.write(Stored { epoch, consistent: true, baseline: None })
    }

    /// The durable state. Fails with `NotFound` if the copy was never allocated.
    pub fn stored(&self) -> io::Result<Stored> {
        files::stored(&self.dir)
    }

    /// How far the copy has got, or `None` if it stores no progress. Fails with `NotFound` if the disk image is missing.
    pub fn progress(&self) -> io::Result<Option<Progress>> {
        mark::read(&self.image())
    }

    /// The size of the disk image. Fails with `NotFound` if it is missing.
    pub fn bytes(&self) -> io::Result<u64> {
        Ok(self.image().metadata()?.len())
    }

    /// Why the last process ended. `None` if it runs, was killed, or never ran.
    pub fn last_end(&self) -> Option<End> {
        files::last_end(&self.dir)
    }

    /// Whether the copy has a process.
    pub fn is_running(&self) -> bool {
        self.pid().is_some()
    }

    /// The pid of the process.
    pub fn pid(&self) -> Option<i32> {
        helper::holder(&File::open(self.dir.join(files::LOCK)).ok()?)
    }

    /// Starts the process, and returns when it is ready. `exe` is a covey binary. The process moves into `cgroups`,
    /// so that it is independent of the agent. If the disk is the cause of a failure, [`CopyDir::last_end`] says so.
    pub fn start(&self, exe: &Path, role: Role, cgroups: &[PathBuf]) -> io::Result<Status> {
        self.require_no_process()?;
        self.detach();
        let mut command = helper::command(exe, SUBCOMMAND);
        command.arg(self.dir.canonicalize()?).arg(serde_json::to_string(&role)?).args(cgroups);
        command.envs(env::var_os(DROP_UNFLUSHED_VARIABLE).map(|value| (DROP_UNFLUSHED_VARIABLE, value)));
        if let Err(error) = helper::launch(&mut command) {
            if !self.is_running() {
                self.detach();
            }
            return Err(error.into());
        }
        self.status()
    }

    /// The state of the process.
    pub fn status(&self) -> io::Result<Status> {
        self.call(&Call::Status, CALL_TIMEOUT)
    }

    /// Passes orders to the process. A primary that they depose ends, and the call fails.
    pub fn update(&self, orders: &Orders) -> io::Result<Status> {
        self.call(&Call::Update(*orders), CALL_TIMEOUT)
    }

    /// Waits until the status differs from `known`, for at most a second. Fails at once if the process ends.
    /// Other threads may make calls meanwhile.
    pub fn wait(&self, known: &Status) -> io::Result<Status> {
        self.call(&Call::Wait(known.clone()), CALL_TIMEOUT)
    }

    /// Makes a primary compare the copies, unless it is doing so. Fails if the secondary is not in sync.
    pub fn verify(&self, mode: VerificationMode) -> io::Result<Status> {
        let repair = mode == VerificationMode::Repair;
        let in_background = mode == VerificationMode::Background;
        self.call(&Call::Verify { repair, in_background }, CALL_TIMEOUT)
    }

    /// Flushes and ends the process, if there is one. A primary first waits a few seconds until nothing has the served
    /// file open, so unmount the file system and close the loop device before. After an error the process still runs.
    pub fn stop(&self) -> io::Result<()> {
        if let Some(process) = Helper::find(&self.dir.join(files::LOCK)) {
            if let Err(error) = self.call(&Call::Stop, STOP_TIMEOUT)
                && self.is_running()
                && self.last_end().is_none()
            {
                return Err(error);
            }
            lock::kill(&process)?;
        }
        self.detach();
        Ok(())
    }

    /// Ends the process at once, if there is one, and detaches the served file. All waiting and later requests of
    /// the loop device fail. Call this also after a process has ended by itself.
    pub fn abort(&self) -> io::Result<()> {
        if let Some(process) = Helper::find(&self.dir.join(files::LOCK)) {
            // The call only records the reason, and the process does not respond.
            let _ = self.call(&Call::Abort, ABORT_TIMEOUT);
            lock::kill(&process)?;
        }
        self.detach();
        Ok(())
    }

    /// Aborts the process and deletes the directory.
    pub fn remove(&self) -> io::Result<()> {
        self.abort()?;
        match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn require_no_process(&self) -> io::Result<()> {
        match self.pid() {
            Some(pid) => Err(io::Error::other(format!("the mirror process {pid} still uses the copy"))),
            None => Ok(()),
        }
    }

    fn detach(&self) {
        while umount2(&self.served_file(), MntFlags::MNT_DETACH).is_ok() {}
    }

    fn call(&self, call: &Call, timeout: Duration) -> io::Result<Status> {
        // The full path may be longer than a socket address.
        let dir = File::open(&self.dir)?;
        let stream = UnixStream::connect(format!("/proc/self/fd/{}/{}", dir.as_raw_fd(), files::SOCKET))?;
        stream.set_read_timeout(Some(timeout))?;
        files::write_line(&stream, call)?;
        let response: Response = files::read_line(&stream).context("the mirror process did not respond")?;
        response.map_err(io::Error::other)
    }
}

/// Why this machine cannot run a primary's process.
pub fn obstacle() -> Option<String> {
    let error = File::options().read(true).write(true).open(files::FUSE_DEVICE).err()?;
    Some(format!("this node has no FUSE ({}: {error}); run `modprobe fuse`", files::FUSE_DEVICE))
}
