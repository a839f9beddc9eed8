//! Directories whose bytes and inodes the kernel limits. Each is a project if its file system enforces project quotas,
//! and otherwise an ext4 file system in a file. A directory that has such an image keeps it.
//!
//! ```text
//! NAME               the mount point
//! .NAME.ext4         the image; once it exists, the directory's data is in it
//! .NAME.unfinished   the image while it is created, mounted on .NAME.filling
//! .NAME.growing      exists while the file system may be smaller than the image
//! .NAME.copy         a project while it is filled with the files of NAME
//! .NAME.empty        exists until a shim has filled the new volume from its container image
//! ```
//!
//! Containers never see an image or a loop device, so the kernel parses only what it has written itself.

mod loop_device;
pub mod mirrored;
mod repair;

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::{
            fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
            process::CommandExt as _,
        },
    },
    path::{Path, PathBuf},
    process::{Command, Output},
    thread::sleep,
    time::{Duration, Instant},
};

use nix::{
    fcntl::{AT_FDCWD, FallocateFlags, RenameFlags, fallocate, renameat2},
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::{prctl::set_pdeathsig, signal::Signal},
};
use oci_image::disk;
use sys::os::{done, fd_path, if_found, unescaped};

use crate::{
    delete_tree,
    storage::quota::{
        Quotas,
        project::{Project, no_room},
    },
};

pub use self::repair::{check_room_for_repair, failed_below};

/// The smallest image. Its journal takes 4 MiB.
const MIN_BYTES: u64 = 16 << 20;
const COPY_SUFFIX: &str = "copy";
const BLOCK_BYTES: u64 = 4096;
/// A new image reads as zeros, so neither its inode tables nor its journal need to be written.
const FORMAT_OPTIONS: &str = "-q -F -b 4096 -m 0 -i 8192 -I 256 -O ^resize_inode \
                              -E lazy_itable_init=1,lazy_journal_init=1,nodiscard";
/// How long the kernel may take to release an image after it was unmounted.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const EXT4_IOC_RESIZE_FS: libc::Ioctl = 0x4008_6610;

/// When a directory takes space on the file system that contains it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Space {
    /// As files are written. Deleting them returns the space. Such a directory is a pool, and can contain others.
    OnDemand,
    /// In advance.
    Reserved,
}

impl Space {
    /// The free space that is needed to give a limit of `bytes` to a directory whose files take `used` bytes.
    fn needed_to_create(self, bytes: u64, used: u64) -> u64 {
        match self {
            Space::OnDemand => used,
            Space::Reserved => image_bytes(bytes.max(bytes_to_hold(used))),
        }
    }
}

/// A directory that has, or can get, a limit of its own.
#[derive(Debug, Clone)]
pub struct SizedDir {
    path: PathBuf,
    space: Space,
}

impl SizedDir {
    /// The directory at `path`, which need not exist.
    pub fn at(path: impl Into<PathBuf>, space: Space) -> SizedDir {
        SizedDir { path: path.into(), space }
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The path `.NAME.SUFFIX` beside the directory.
    pub fn beside(&self, suffix: &str) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.path.with_file_name(format!(".{name}.{suffix}"))
    }

    /// The file that contains the file system.
    pub fn image(&self) -> PathBuf {
        self.beside("ext4")
    }

    /// The file that tells a shim to fill this volume although its directory exists.
    pub fn empty_marker(&self) -> PathBuf {
        self.beside("empty")
    }

    /// The file that reserves the directory as the mount point of mirrored volumes.
    pub fn mirror_marker(&self) -> PathBuf {
        self.beside("mirror")
    }

    /// Whether the directory's data is in an image.
    pub fn has_image(&self) -> bool {
        self.image().exists()
    }

    /// The directory's project, if it is limited by one.
    pub fn project(&self) -> Option<Project> {
        if self.has_image() { None } else { Project::at(&self.path) }
    }

    /// Whether the directory has a limit of either kind.
    pub fn is_limited(&self) -> bool {
        self.has_image() || self.project().is_some()
    }

    /// Whether the directory has data that cannot be seen, because its image is not mounted.
    pub fn is_offline(&self) -> bool {
        self.has_image() && !self.is_mount_point()
    }

    /// Whether a file system is mounted on the directory.
    pub fn is_mount_point(&self) -> bool {
        match (self.path.metadata(), self.parent().metadata()) {
            (Ok(own), Ok(parent)) => own.dev() != parent.dev(),
            _ => false,
        }
    }

    fn parent(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Limits the directory. It keeps the files that it already has, and the limit
    /// is made larger than `bytes` if they need that. Nothing may use the directory meanwhile.
    pub fn create(&self, bytes: u64) -> io::Result<()> {
        if self.image().try_exists()? || !mounts_below(&self.path)?.is_empty() {
            return Err(io::Error::other(format!(
                "a file system is already mounted in {}",
                self.path.display()
            )));
        }
        self.delete_unfinished()?;
        match Quotas::detect(self.parent()) {
            Some(_) => self.create_project(bytes),
            None => self.create_image(bytes),
        }
    }

    /// Fails if there is no room for the limited copy that [`SizedDir::create`] makes of the directory's files.
    pub fn check_room_for_copy(&self, bytes: u64) -> io::Result<()> {
        self.check_room(self.space.needed_to_create(bytes, disk::used(&[&self.path])))
    }

    fn create_image(&self, bytes: u64) -> io::Result<()> {
        let old = if_found(File::open(&self.path))?;
        if let Err(error) = self.build_image(bytes, old.is_some()) {
            // The next attempt deletes whatever remains.
            let _ = self.delete_unfinished();
            return Err(error);
        }
        fs::create_dir_all(&self.path)?;
        fs::rename(self.beside("unfinished"), self.image())?;
        File::open(self.parent())?.sync_all()?;
        self.mount()?;
        let Some(old) = old else { return Ok(()) };
        // The descriptor still refers to the directory that the mount now hides.
        let hidden = PathBuf::from(fd_path(&old));
        if File::open(&hidden)?.metadata()?.dev() != self.path.metadata()?.dev() {
            delete_tree::empty(&hidden)?;
        }
        Ok(())
    }

    fn build_image(&self, bytes: u64, has_files: bool) -> io::Result<()> {
        let used = disk::used(&[&self.path]);
        let bytes = image_bytes(bytes.max(bytes_to_hold(used)));
        // A job can ask for any size, and formatting takes time, memory and space in proportion to it.
        self.check_room(self.space.needed_to_create(bytes, used))?;
        // Fail before an image exists that this node could never mount.
        loop_device::control()?;
        let path = self.beside("unfinished");
        let image = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        image.set_len(bytes)?;
        make_file_system(&path)?;
        self.extend(&image, bytes)?;
        if has_files {
            let filling = self.beside("filling");
            fs::create_dir(&filling)?;
            mount_ext4(&device_of(&path)?.path, &filling, self.space)?;
            run(tied_program("cp").arg("-a").arg(self.path.join(".")).arg(&filling), 0)?;
            nix::unistd::syncfs(File::open(&filling)?)?;
            umount2(&filling, MntFlags::MNT_DETACH)?;
            fs::remove_dir(&filling)?;
        }
        image.sync_all()
    }

    fn delete_unfinished(&self) -> io::Result<()> {
        let filling = self.beside("filling");
        unmount_below(&filling)?;
        if_found(fs::remove_dir(filling))?;
        delete_tree::delete(&self.beside(COPY_SUFFIX))?;
        if_found(fs::remove_file(self.beside("unfinished"))).map(drop)
    }

    fn check_room(&self, bytes: u64) -> io::Result<()> {
        match disk::room(self.parent()) {
            Some(room) if room < bytes => Err(no_room(bytes, room)),
            _ => Ok(()),
        }
    }

    /// Makes an image at least `bytes` long.
    fn extend(&self, image: &File, bytes: u64) -> io::Result<()> {
        let meta = image.metadata()?;
        match self.space {
            Space::OnDemand => image.set_len(bytes.max(meta.len())),
            Space::Reserved => {
                self.check_room(bytes.saturating_sub(meta.blocks() * 512))?;
                let length = i64::try_from(bytes).map_err(io::Error::other)?;
                Ok(fallocate(image, FallocateFlags::empty(), 0, length)?)
            }
        }
    }

    /// Allocates the holes that `fstrim`, or a copy into a new pool, has left in a reserved image. A write to a hole
    /// fails if the outer file system is full, and that damages the inner one.
    pub fn restore_reservation(&self) -> io::Result<()> {
        let Some(meta) = if_found(self.image().metadata())? else { return Ok(()) };
        if self.space == Space::OnDemand || meta.blocks() * 512 >= meta.len() {
            return Ok(());
        }
        self.extend(&File::options().write(true).open(self.image())?, meta.len())
    }

    /// Mounts the image, if there is one and it is not mounted.
    pub fn mount(&self) -> io::Result<()> {
        if !self.is_offline() {
            return Ok(());
        }
        self.check_room_for_recovery()?;
        let image = self.image();
        fs::create_dir_all(&self.path)?;
        match device_of(&image).and_then(|device| mount_ext4(&device.path, &self.path, self.space)) {
            Err(error) if self.is_offline() => {
                Err(io::Error::other(format!("cannot mount {}: {error}", image.display())))
            }
            // If another thread was faster, the kernel has refused to mount the same device here again.
            _ => Ok(()),
        }
    }

    /// Whether the directory has to grow to have `bytes`. A pool that is a project has no size apart from its limit.
    pub fn is_smaller_than(&self, bytes: u64) -> bool {
        if let Some(project) = self.project() {
            return self.space == Space::Reserved
                && project.size().is_ok_and(|size| size < image_bytes(bytes));
        }
        self.beside("growing").exists()
            || self.image().metadata().is_ok_and(|image| image.len() < image_bytes(bytes))
    }

    /// Grows the directory while it is in use. An image fails with `PermissionDenied` if the process lacks `CAP_SYS_RESOURCE`.
    /// [`SizedDir::finish_growing`] can then do the rest.
    pub fn grow(&self, bytes: u64) -> io::Result<()> {
        if let Some(project) = self.project() {
            return project.resize(&self.path, image_bytes(bytes));
        }
        let root = File::open(&self.path)?;
        if root.metadata()?.dev() == self.parent().metadata()?.dev() {
            return Err(io::Error::other("the file system is not mounted"));
        }
        File::create(self.beside("growing"))?;
        let image = File::options().write(true).open(self.image())?;
        self.extend(&image, image_bytes(bytes))?;
        image.sync_all()?;
        device_of(&self.image())?.update_size()?;
        let blocks: u64 = image.metadata()?.len() / BLOCK_BYTES;
        // SAFETY: the request reads one `u64`, which outlives the call.
        done(unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_RESIZE_FS, &raw const blocks) })?;
        fs::remove_file(self.beside("growing"))
    }

    /// Unmounts the file system, and waits until the kernel has released it. The returned file keeps it from being mounted.
    pub fn release(&self) -> io::Result<File> {
        unmount_below(&self.path)?;
        // Other mount namespaces may have copies of the mount, which the kernel detaches when the mount point is replaced.
        let replacement = self.beside("filling");
        fs::create_dir_all(&replacement)?;
        if fs::rename(&replacement, &self.path).is_err() {
            fs::remove_dir(&replacement)?;
        }
        let image = File::open(self.image())?;
        wait_for_image(|| Ok(image.try_lock().ok()))?;
        Ok(image)
    }

    /// Unmounts the file system, grows it to the size of its image, and mounts it again. Nothing may use it meanwhile.
    pub fn finish_growing(&self) -> io::Result<()> {
        let path = self.image();
        let resize = || -> io::Result<()> {
            let image = self.release_for_check()?;
            run(locking_program("e2fsck", &image)?.args(["-f", "-p"]).arg(&path), 1)?;
            let bytes = image.metadata()?.len();
            run(locking_program("resize2fs", &image)?.arg(&path), 0)?;
            // resize2fs truncates the image if the last block group would be too small.
            File::options().write(true).open(&path)?.set_len(bytes)?;
            fs::remove_file(self.beside("growing"))
        };
        let resized = resize();
        self.mount().and(resized)
    }

    /// Deletes the image with all its data. The caller must have unmounted it.
    pub fn delete_image(&self) -> io::Result<()> {
        self.delete_unfinished()?;
        for file in [self.image(), self.beside("growing"), self.empty_marker()] {
            if_found(fs::remove_file(file))?;
        }
        Ok(())
    }
}

fn mount_ext4(device: &Path, target: &Path, space: Space) -> io::Result<()> {
    let options = match space {
        Space::OnDemand => "errors=remount-ro,noinit_itable,discard",
        Space::Reserved => "errors=remount-ro,noinit_itable",
    };
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some(device), target, Some("ext4"), flags, Some(options))?;
    // Databases refuse to initialize a directory that is not empty. If it has recovered files, it stays.
    let _ = fs::remove_dir(target.join("lost+found"));
    Ok(())
}

/// Detaches everything that is mounted on or below `dir`. A loop device is released when its last user has ended.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    unmount_matching(dir, |_| true)
}

/// Like [`unmount_below`], but leaves alone what an operator has mounted.
pub fn unmount_images_below(dir: &Path) -> io::Result<()> {
    unmount_matching(dir, |point| SizedDir::at(point, Space::Reserved).has_image())
}

fn unmount_matching(dir: &Path, is_wanted: impl Fn(&Path) -> bool) -> io::Result<()> {
    for point in mounts_below(dir)? {
        if is_wanted(&point) {
            umount2(point.as_path(), MntFlags::MNT_DETACH)?;
        }
    }
    Ok(())
}

/// The mount points on or below `dir`, each before those above it.
fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(dir) = if_found(dir.canonicalize())? else { return Ok(Vec::new()) };
    let mounts = fs::read("/proc/thread-self/mountinfo")?;
    let mounts = String::from_utf8_lossy(&mounts);
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(unescaped);
    let mut points: Vec<PathBuf> = points.filter(|point| point.starts_with(&dir)).collect();
    points.sort();
    points.dedup();
    points.reverse();
    Ok(points)
}

/// The size that files of `used` bytes need, with room for a file system's own data.
pub fn bytes_to_hold(used: u64) -> u64 {
    used + used / 6 + MIN_BYTES / 2
}

fn image_bytes(bytes: u64) -> u64 {
    bytes.max(MIN_BYTES) / BLOCK_BYTES * BLOCK_BYTES
}

/// Returns the loop device of an image, and attaches one if there is none.
///
/// Two devices on one image would corrupt it, and another mount namespace may still use an earlier device. A device
/// keeps its file open, and with it the file's lock, so whoever gets the lock knows that there is no device.
fn device_of(path: &Path) -> io::Result<loop_device::LoopDevice> {
    let image = File::options().read(true).write(true).open(path)?;
    wait_for_image(|| {
        if image.try_lock().is_err() {
            return loop_device::find(&image);
        }
        // This returns at once unless the kernel has recorded an error. The exit code 1 means "repaired".
        if !repair::needs_replay(path) {
            run(locking_program("e2fsck", &image)?.arg("-p").arg(path), 1)?;
        }
        loop_device::attach(&image)
    })
}

fn wait_for_image<T>(attempt: impl Fn() -> io::Result<Option<T>>) -> io::Result<T> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match attempt()? {
            Some(result) => return Ok(result),
            None if Instant::now() < deadline => sleep(POLL_INTERVAL),
            None => return Err(io::Error::other("the image is still in use")),
        }
    }
}

/// A system program. The agent's own `PATH` may lack the `sbin` directories.
fn program(name: &str) -> Command {
    let mut path = std::ffi::OsString::from("/usr/sbin:/usr/bin:/sbin:/bin");
    if let Some(inherited) = std::env::var_os("PATH").filter(|inherited| !inherited.is_empty()) {
        path.push(":");
        path.push(inherited);
    }
    let mut command = Command::new(name);
    command.env("PATH", path);
    command
}

/// A program that is killed if the agent dies. Otherwise it would write into the copy that the next agent builds
/// under the same path.
fn tied_program(name: &str) -> Command {
    let mut command = program(name);
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(|| set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from)) };
    command
}

/// A program that changes a locked image, and must not be interrupted. It shares the lock through its standard input,
/// so that the next agent cannot mount the image while the program still runs.
fn locking_program(name: &str, image: &File) -> io::Result<Command> {
    let mut command = program(name);
    command.stdin(image.try_clone()?);
    Ok(command)
}

/// Runs a program, and fails if its exit code is above `max_code`.
fn run(command: &mut Command, max_code: i32) -> io::Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let Some(Output { status, stderr, .. }) = if_found(command.output())? else {
        let package = if name == "cp" || name == "sync" { "coreutils" } else { "e2fsprogs" };
        return Err(io::Error::other(format!("this node has no `{name}`; install the package {package}")));
    };
    if status.code().is_some_and(|code| code <= max_code) {
        return Ok(());
    }
    let message: String = String::from_utf8_lossy(&stderr).trim().chars().take(300).collect();
    Err(io::Error::other(format!("`{name}` failed ({status}): {message}")))
}

/// Formats a disk image. If that fails because of the program itself, the error says how to repair it.
fn make_file_system(image: &Path) -> io::Result<()> {
    run(tied_program("mkfs.ext4").args(FORMAT_OPTIONS.split_whitespace()).arg(image), 0)
        .map_err(|error| check_mkfs().err().unwrap_or(error))
}

fn check_mkfs() -> io::Result<()> {
    let why = match program("mkfs.ext4").arg("-V").output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => output.status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!(
        "`mkfs.ext4` does not work ({why}); install or reinstall the package e2fsprogs"
    )))
}

// Limits a directory by making it a project of the file system that contains it.

impl SizedDir {
    fn create_project(&self, bytes: u64) -> io::Result<()> {
        match if_found(fs::read_dir(&self.path))?.map(|mut entries| entries.next().is_some()) {
            Some(true) => self.copy_into_project(bytes)?,
            Some(false) => drop(self.start_project(&self.path, bytes)?),
            None => drop(self.new_project(&self.path, bytes)?),
        }
        File::open(&self.path)?.sync_all()
    }

    fn start_project(&self, dir: &Path, bytes: u64) -> io::Result<Project> {
        match self.space {
            Space::OnDemand => Project::create_pool(dir, image_bytes(bytes)),
            Space::Reserved => Project::create_sized(dir, image_bytes(bytes)),
        }
    }

    fn new_project(&self, dir: &Path, bytes: u64) -> io::Result<Project> {
        fs::DirBuilder::new().mode(0o700).create(dir)?;
        self.start_project(dir, bytes).inspect_err(|_| {
            // If the empty directory stays, the next attempt uses it.
            let _ = fs::remove_dir(dir);
        })
    }

    /// Existing files are copied, because the project of a symbolic link or a socket cannot be changed, and a task
    /// could not rename a file of another project. After a crash, the directory has either the old files or all copies.
    fn copy_into_project(&self, bytes: u64) -> io::Result<()> {
        let used = disk::used(&[&self.path]);
        self.check_room(used)?;
        let copy = self.beside(COPY_SUFFIX);
        let project = self.new_project(&copy, bytes.max(bytes_to_hold(used)))?;
        let replace = || -> io::Result<()> {
            run(tied_program("cp").arg("-a").arg(self.path.join(".")).arg(&copy), 0)?;
            nix::unistd::syncfs(File::open(&copy)?)?;
            project.yield_directory(self.parent())?;
            renameat2(AT_FDCWD, &copy, AT_FDCWD, &self.path, RenameFlags::RENAME_EXCHANGE)?;
            project.claim_directory()?;
            File::open(self.parent())?.sync_all()
        };
        let replaced = replace();
        replaced.and(delete_tree::delete(&copy))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn an_image_stays_locked_while_an_orphaned_program_changes_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let image = File::open(file.path()).unwrap();
        image.lock().unwrap();
        let mut child = locking_program("sleep", &image).unwrap().arg("600").spawn().unwrap();
        drop(image);
        let is_locked = file.as_file().try_lock().is_err();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(is_locked);
    }

    #[test]
    fn a_copy_does_not_outlive_the_thread_that_started_it() {
        let starter = std::thread::spawn(|| tied_program("sleep").arg("600").spawn());
        let mut child = starter.join().unwrap().unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
    }

    #[test]
    fn a_size_that_cannot_fit_is_refused_before_an_image_is_formatted() {
        let dir = tempfile::tempdir().unwrap();
        let volume = SizedDir::at(dir.path().join("data"), Space::Reserved);
        assert_eq!(volume.build_image(1 << 60, false).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(!volume.beside("unfinished").exists());
    }

    #[test]
    fn a_reserved_image_with_holes_gets_its_space_back() {
        const BYTES: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let volume = SizedDir::at(dir.path().join("data"), Space::Reserved);
        fs::write(volume.image(), "kept").unwrap();
        File::options().write(true).open(volume.image()).unwrap().set_len(BYTES).unwrap();
        volume.restore_reservation().unwrap();
        assert!(volume.image().metadata().unwrap().blocks() * 512 >= BYTES);
        assert!(fs::read(volume.image()).unwrap().starts_with(b"kept"));
    }
}
