//! The volumes of this node: directories that belong to an index of a job, and outlive its containers.
//!
//! ```text
//! DIR/volumes/OWNER/JOB/INDEX/NAME      the volume, with the container's user ids; created by the first run that mounts it
//!                            /.NAME.new while it is created; .NAME.gone while it is deleted
//!                            /.used     the generation of the newest copy that mounted a volume
//! ```
//! The path has the job's name, not its uid, so that a job that is stopped and run again finds its data. Only a user's command
//! deletes a volume. A tenant's directory has a limit of its own (`pools`), and so has a volume with a size (`sizes`).
//! With `copies = 2`, the directory of the index is a mount point (`mirrored`).

pub mod anonymous;
mod copies;
mod holds;
pub mod mirrored;
mod moves;
mod pools;
mod remove;
mod rename;
mod repairs;
mod sizes;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Component, Path, PathBuf},
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::{Duration, Instant},
};

use agent_core::event::Event;
use agent_member::handles::node_handle::NodeHandle;
use api::documents::volumes::{VolumeFile, VolumeFiles};
use host::{clock, lanes::PerKey, private_files, sweeps::Sweeps, sync::locked};
use model::{
    ids::{Generation, JobKey},
    node::IndexVolumes,
    volume::VolumeKey,
};
use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
};
use oci::{
    bundle::BundleConfig,
    container::{delete_tree, empty_tree},
    storage::sized_dir::{SizedDir, Space},
};
use serde::{Deserialize, Serialize};
use sys::os::{fd_path, if_found};
use tokio::{sync::Notify, task::spawn_blocking, time::timeout};

use self::mirrored::{is_marked, volume_names};
use super::read_json;

pub use self::copies::relative_path;
pub use self::holds::Hold;
pub use self::rename::Renamer;
pub(crate) use self::repairs::FailedDir;

/// Volumes by `OWNER/NAME` and index, as they appear in the node's report.
type VolumesByJob = BTreeMap<String, BTreeMap<u32, IndexVolumes>>;

/// How long a regular report waits for new sizes. A slower measurement requests another report.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(250);

/// The maximum number of named volumes per owner on a node. They all appear in the node's report, which must
/// fit in one message.
pub(crate) const MAX_VOLUMES_PER_OWNER: usize = 1_000;

const LAST_USE_FILE: &str = ".used";

/// Access to the directory with all volumes. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Volumes {
    root: PathBuf,
    changed: Arc<Notify>,
    pool_created: Arc<Notify>,
    /// Held while a run starts to use volumes, and while volumes are removed. Each owner has a lock.
    starts: Arc<PerKey<tokio::sync::Mutex<()>>>,
    /// The last measurement of each owner's directory.
    usage: Arc<Mutex<BTreeMap<PathBuf, OwnerUsage>>>,
    locks: Arc<holds::Locks>,
    /// The last list has remembered volumes, because a pool could not be read.
    is_list_stale: Arc<AtomicBool>,
    /// The volumes that did not get their size at their last start, by path.
    size_failures: Arc<Mutex<BTreeMap<PathBuf, sizes::SizeFailure>>>,
    /// Why pools could not grow to their ceiling, by path.
    growth_failures: Arc<Mutex<BTreeMap<PathBuf, String>>>,
    repairs: Arc<repairs::Repairs>,
    mirrored: Arc<mirrored::Registry>,
}

/// The content of `.used`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LastUse {
    generation: Generation,
}

impl Volumes {
    /// Manages the volumes under `root`, which is created on demand.
    pub fn new(root: PathBuf) -> Volumes {
        Volumes { root, ..Volumes::default() }
    }

    fn job_dir(&self, job: &JobKey) -> PathBuf {
        self.root.join(encode_component(&job.owner)).join(encode_component(&job.name))
    }

    /// The path of a volume, which may not exist yet.
    pub fn path(&self, job: &JobKey, index: u32, name: &str) -> PathBuf {
        self.index_dir(job, index).join(name)
    }

    /// Returns whether the volume exists or its owner may create another one on this node. Performs blocking
    /// I/O.
    pub(crate) fn has_room_for(&self, job: &JobKey, index: u32, name: &str) -> bool {
        if self.path(job, index, name).exists() {
            return true;
        }
        let jobs = subdirectories(&self.root.join(encode_component(&job.owner)));
        let indexes = jobs.iter().flat_map(|(_, dir)| plain_indexes(dir));
        let plain = indexes.flat_map(|(_, dir)| subdirectories(&dir)).count();
        let mirrors = self.mirror_listings().into_iter().filter(|(key, _)| key.job.owner == job.owner);
        let mirrored: usize = mirrors.map(|(_, listing)| listing.names.len()).sum();
        plain + mirrored < MAX_VOLUMES_PER_OWNER
    }

    /// Records that a copy of this generation is about to mount volumes. Performs blocking I/O, so do not
    /// call it from async code.
    pub fn mark_used(&self, job: &JobKey, index: u32, generation: Generation) -> io::Result<()> {
        let _hold = self.hold_pool(&job.owner)?;
        let _starts = self.starts.get(&job.owner, Default::default).blocking_lock_owned();
        if self.mark_mirror_used(&VolumeKey { job: job.clone(), index }, generation) {
            return Ok(());
        }
        let dir = self.index_dir(job, index);
        private_files::create_directory(&dir)?;
        // While this marker exists, a cancelled move may discard the volumes. So no task may start before it is gone.
        if_found(fs::remove_file(dir.join(moves::ARRIVED_FILE)))?;
        // A move or a restore may have given the volumes a generation that the placer's counter has not reached yet.
        let before = read_json::<LastUse>(&dir.join(LAST_USE_FILE));
        let generation = before.map_or(generation, |before| before.generation.max(generation));
        write_json(&dir.join(LAST_USE_FILE), &LastUse { generation })
    }

    /// Deletes the generations of the cell that this node has left. In another cell, they could make these volumes look newer than
    /// those of a job with the same name.
    pub fn forget_generations(&self) -> io::Result<()> {
        let indexes = self.jobs().into_iter().flat_map(|(_, dir)| plain_indexes(&dir));
        indexes
            .map(|(_, dir)| dir.join(LAST_USE_FILE))
            .filter(|file| file.exists())
            .try_for_each(fs::remove_file)
    }

    /// Requests a report, since there may be new volumes.
    pub fn request_report(&self) {
        self.changed.notify_one();
    }

    /// Lists the plain volumes that can be seen in an owner's directory.
    fn list_owner(&self, owner: &str) -> VolumesByJob {
        let mut all = VolumesByJob::new();
        for (name, dir) in subdirectories(&self.root.join(encode_component(owner))) {
            let Some(name) = decode_component(&name) else { continue };
            let job = JobKey { owner: owner.to_owned(), name };
            for (name, dir) in plain_indexes(&dir) {
                let Ok(index) = name.parse::<u32>() else { continue };
                // Read first, because a move deletes the volumes before its record.
                let moving = self.is_moving(&job, index);
                let names: BTreeSet<String> =
                    subdirectories(&dir).into_iter().map(|(name, _)| name).collect();
                if names.is_empty() {
                    continue;
                }
                let used: Option<LastUse> = read_json(&dir.join(LAST_USE_FILE));
                let generation = used.map(|used| used.generation).unwrap_or_default();
                let bytes = self.measured_bytes(&dir).unwrap_or_default();
                let held = IndexVolumes { generation, names, bytes, moving, mirror: None };
                all.entry(job.to_string()).or_default().insert(index, held);
            }
        }
        all
    }

    fn jobs(&self) -> Vec<(JobKey, PathBuf)> {
        let of_owner = |(owner, dir): (String, PathBuf)| {
            let key = move |name: &str| {
                Some(JobKey { owner: decode_component(&owner)?, name: decode_component(name)? })
            };
            subdirectories(&dir).into_iter().filter_map(move |(name, dir)| Some((key(&name)?, dir)))
        };
        subdirectories(&self.root).into_iter().flat_map(of_owner).collect()
    }
}

/// Reports the volumes to the node's core after each change, and regularly with new sizes. Runs as long as the
/// agent.
pub async fn report(volumes: Volumes, node: NodeHandle) {
    let sweeps = Sweeps::default();
    let mut current_round: Option<Instant> = None;
    loop {
        current_round.take_if(|round| round.elapsed() >= ROUND_INTERVAL);
        // Between rounds, a task may be waiting for the report.
        let is_new_round = current_round.is_none();
        let wait = if is_new_round { MEASURE_TIMEOUT } else { Duration::ZERO };
        let round = *current_round.get_or_insert_with(Instant::now);
        let here = volumes.clone();
        let sweeps = sweeps.clone();
        let look = spawn_blocking(move || {
            here.refresh_mirror_listings(&sweeps, is_new_round);
            here.measure(&sweeps, round, wait);
            here.list()
        });
        if let Ok(all) = look.await {
            node.tell(Event::VolumesChanged(all));
        }
        // Both a notification and a timeout lead to the next report.
        let _ = timeout(ROUND_INTERVAL.saturating_sub(round.elapsed()), volumes.changed.notified()).await;
    }
}

/// The bytes of the files in an index's volumes, without the images that contain those files.
fn used_by_index(dir: &Path) -> u64 {
    let images = holds::sized_in(dir).into_iter().filter_map(|volume| volume.image().metadata().ok());
    let reserved: u64 = images.map(|image| image.blocks() * 512).sum();
    oci_image::disk::used(&[dir]).saturating_sub(reserved)
}

/// The host paths that containers have mounted.
fn mounted_sources(bundles: &Path) -> BTreeSet<PathBuf> {
    let sources = |config: BundleConfig| config.binds.into_iter().map(|bind| bind.source);
    oci::bundle::bundles_in(bundles).filter_map(|bundle| bundle.config().ok()).flat_map(sources).collect()
}

/// The directories of a job's indexes, without mirrors, where any access can wait for another node.
fn plain_indexes(job_dir: &Path) -> Vec<(String, PathBuf)> {
    subdirectories(job_dir).into_iter().filter(|(_, dir)| !is_marked(dir)).collect()
}

/// Whether a name belongs to covey or to `e2fsck`, and not to an owner, a job or a volume.
fn is_reserved(name: &str) -> bool {
    name.starts_with('.') || name == "lost+found"
}

/// The subdirectories of a directory, sorted, without reserved names.
fn subdirectories(dir: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let named = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let named = named.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())));
    let mut named: Vec<_> = named.filter(|(name, _)| !is_reserved(name)).collect();
    named.sort();
    named
}

/// Writes a file atomically.
fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    private_files::replace(path, &serde_json::to_vec(value)?, private_files::Flush::Yes)
}

/// Encodes a name as one path component. Names of jobs need no encoding, but owners can be any text.
fn encode_component(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => out.push(char::from(byte)),
            other => {
                // Writing to a `String` cannot fail.
                let _ = write!(out, "%{other:02x}");
            }
        }
    }
    out
}

/// Decodes what `encode_component` has encoded.
fn decode_component(component: &str) -> Option<String> {
    let mut parts = component.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).ok()
}

// Measures how much the volumes contain. Each owner's volumes have their own thread and their own interval.

/// The interval between rounds of measurements.
const ROUND_INTERVAL: Duration = Duration::from_secs(20);
/// An owner skips rounds for about this many times the duration of their last measurement.
const PAUSE_FACTOR: u32 = 1_000;
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// The last measurement of an owner's volumes.
#[derive(Debug, Clone, Default)]
struct OwnerUsage {
    /// The bytes in each index directory.
    bytes: BTreeMap<PathBuf, u64>,
    /// Rounds that begin up to this time measure only new volumes, such as those that were moved here or renamed.
    valid_until: Option<Instant>,
}

impl Volumes {
    /// Measures what is due in the round that began at `round`, and blocks for at most `timeout`.
    fn measure(&self, sweeps: &Sweeps, round: Instant, timeout: Duration) {
        let owners: BTreeMap<PathBuf, PathBuf> =
            subdirectories(&self.root).into_iter().map(|(_, dir)| (dir.clone(), dir)).collect();
        locked(&self.usage).retain(|dir, _| owners.contains_key(dir));
        let volumes = self.clone();
        sweeps.run(owners, timeout, move |dir| volumes.measure_owner(dir, round));
    }

    fn measure_owner(&self, owner_dir: PathBuf, round: Instant) {
        let last = locked(&self.usage).get(&owner_dir).cloned().unwrap_or_default();
        let valid_until = last.valid_until.filter(|until| round <= *until);
        let begun = Instant::now();
        let mut bytes = BTreeMap::new();
        for (_, job_dir) in subdirectories(&owner_dir) {
            for (_, dir) in plain_indexes(&job_dir) {
                let known = last.bytes.get(&dir).copied().filter(|_| valid_until.is_some());
                let used = known.unwrap_or_else(|| used_by_index(&dir));
                bytes.insert(dir, used);
            }
        }
        let pause = (begun.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE).saturating_sub(ROUND_INTERVAL);
        let valid_until = valid_until.or(Some(Instant::now() + pause));
        let has_changed = bytes != last.bytes;
        locked(&self.usage).insert(owner_dir, OwnerUsage { bytes, valid_until });
        if has_changed {
            self.request_report();
        }
    }

    /// The last measured size of an index directory, in bytes.
    fn measured_bytes(&self, index_dir: &Path) -> Option<u64> {
        let owner_dir = index_dir.parent()?.parent()?;
        locked(&self.usage).get(owner_dir)?.bytes.get(index_dir).copied()
    }
}

// The plain side of a conversion from or to mirrored volumes (PROTOCOL mirror-conversion). These operations perform
// blocking I/O, and the caller must hold the pool.
//
// ```text
// DIR/volumes/OWNER/JOB/.INDEX.plain   the complete volumes that replace a mirror once the ledger has removed it
// ```

impl Volumes {
    /// Mounts the volumes of an index, and returns the paths that a conversion copies.
    pub(crate) fn paths_to_convert(&self, key: &VolumeKey) -> io::Result<Vec<PathBuf>> {
        let dir = self.index_dir(&key.job, key.index);
        let mut paths = Vec::new();
        for name in volume_names(&dir)? {
            let volume = SizedDir::at(dir.join(name), Space::Reserved);
            self.mount(&volume)?;
            volume.check_not_failed()?;
            paths.push(volume.path().to_owned());
            // A volume that was only partly filled from its container image must be filled again.
            paths.extend(volume.empty_marker().try_exists()?.then(|| volume.empty_marker()));
        }
        Ok(paths)
    }

    /// Waits for the plain starts that have not seen the registration of a mirror. Afterwards, they have bundles.
    pub(crate) fn wait_for_plain_starts(&self, key: &VolumeKey) -> io::Result<()> {
        if_found(File::open(self.index_dir(&key.job, key.index)))?.map_or(Ok(()), |dir| dir.lock())
    }

    /// Durably deletes the plain volumes whose files are in a mirror now.
    pub(crate) fn delete_converted(&self, key: &VolumeKey) -> io::Result<()> {
        let dir = self.index_dir(&key.job, key.index);
        if is_marked(&dir) {
            return Ok(());
        }
        self.remove_held(&key.job, key.index, None)?;
        // An interrupted removal may have left the disk image of a volume with a size.
        delete_tree(&dir)?;
        self.request_report();
        if_found(File::open(self.job_dir(&key.job)))?.map_or(Ok(()), |dir| dir.sync_all())
    }

    fn staging_dir(&self, key: &VolumeKey) -> PathBuf {
        SizedDir::at(self.index_dir(&key.job, key.index), Space::Reserved).beside("plain")
    }

    /// Moves flushed volumes out of a scratch directory, which the next agent would delete.
    pub(crate) fn stage(&self, key: &VolumeKey, files: &Path, generation: Generation) -> io::Result<()> {
        write_json(&files.join(LAST_USE_FILE), &LastUse { generation })?;
        File::open(files)?.sync_all()?;
        private_files::create_directory(&self.job_dir(&key.job))?;
        self.delete_staged(key)?;
        let staged = self.staging_dir(key);
        fs::rename(files, &staged)?;
        staged.ancestors().skip(1).take(3).try_for_each(|parent| File::open(parent)?.sync_all())
    }

    /// Durably replaces the mount point with the staged volumes, unless that is done already.
    pub(crate) fn install_staged(&self, key: &VolumeKey) -> io::Result<()> {
        let staged = self.staging_dir(key);
        if staged.try_exists()? {
            self.remove_mount_point(key)?;
            let dir = self.index_dir(&key.job, key.index);
            if volume_names(&dir)?.is_empty() {
                delete_tree(&dir)?;
            }
            fs::rename(staged, dir)?;
        }
        self.request_report();
        File::open(self.job_dir(&key.job))?.sync_all()
    }

    pub(crate) fn delete_staged(&self, key: &VolumeKey) -> io::Result<()> {
        delete_tree(&self.staging_dir(key))
    }
}

// Lists and deletes files in a volume, for `covey volume files` and `covey volume rm-files`. These
// operations perform blocking I/O.
//
// A task may modify the volume concurrently, so each directory is resolved by the kernel beneath the
// volume's root, with symbolic links rejected.

/// The maximum number of entries in a listing. The largest are kept.
const MAX_LISTED: usize = 200;
/// A directory is moved here, where no task can reach it, before it is deleted.
const TRASH: &str = ".files.gone";

impl Volumes {
    /// The entries of a directory in a volume, largest first.
    pub fn list_files(&self, job: &JobKey, index: u32, volume: &str, path: &str) -> io::Result<VolumeFiles> {
        let _hold = self.hold(job, index)?;
        let path = relative(path)?;
        let dir = open_directory(&self.open_volume(job, index, volume)?, &path)?;
        let mut listed = VolumeFiles::default();
        let keep_largest = |listed: &mut VolumeFiles| {
            listed.items.sort_by_cached_key(|file| (Reverse(file.bytes), file.path.clone()));
            listed.omitted += listed.items.len().saturating_sub(MAX_LISTED) as u64;
            listed.items.truncate(MAX_LISTED);
        };
        for entry in fs::read_dir(fd_path(&dir))? {
            let entry = entry?;
            // The task may have deleted the entry meanwhile.
            listed.items.extend(describe(&entry.path(), &path.join(entry.file_name())).ok());
            if listed.items.len() >= 2 * MAX_LISTED {
                keep_largest(&mut listed);
            }
        }
        keep_largest(&mut listed);
        Ok(listed)
    }

    /// Deletes files and whole directories in a volume. Nothing is deleted if any path is invalid.
    pub fn delete_files(
        &self,
        job: &JobKey,
        index: u32,
        volume: &str,
        paths: &[String],
    ) -> io::Result<VolumeFiles> {
        let _hold = self.hold(job, index)?;
        let volume = self.open_volume(job, index, volume)?;
        let find = |path: &str| {
            let path = relative(path)?;
            let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
                return Err(io::Error::new(
                    ErrorKind::InvalidInput,
                    "this is the whole volume; `covey volume rm` deletes that",
                ));
            };
            let parent = open_directory(&volume, parent)?;
            let file = describe(&Path::new(&fd_path(&parent)).join(name), &path)?;
            Ok(Found { name: name.into(), parent, file })
        };
        let named = |path: &str, why: io::Error| io::Error::new(why.kind(), format!("{path}: {why}"));
        let found = paths.iter().map(|path| find(path).map_err(|why| named(path, why)));
        let trash = self.index_dir(job, index).join(TRASH);
        let mut deleted = VolumeFiles::default();
        for Found { parent, name, file } in found.collect::<io::Result<Vec<_>>>()? {
            match delete(&Path::new(&fd_path(&parent)).join(name), &trash) {
                // This path was inside one that has already been deleted.
                Err(why) if why.kind() == ErrorKind::NotFound => {}
                Err(why) => return Err(named(&file.path, why)),
                Ok(()) => deleted.items.push(file),
            }
        }
        Ok(deleted)
    }

    fn open_volume(&self, job: &JobKey, index: u32, volume: &str) -> io::Result<File> {
        let all = subdirectories(&self.index_dir(job, index));
        match all.iter().find(|(name, _)| name == volume) {
            Some((_, dir)) => File::open(dir),
            None => {
                let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
                let message =
                    format!("{job}/{index} has no volume {volume}; its volumes are: {}", names.join(", "));
                Err(io::Error::new(ErrorKind::NotFound, message))
            }
        }
    }
}

/// An entry that is to be deleted.
struct Found {
    parent: File,
    name: PathBuf,
    file: VolumeFile,
}

/// Converts `path` to a path relative to the volume. A leading slash refers to the volume's root.
fn relative(path: &str) -> io::Result<PathBuf> {
    let name = |part| match part {
        Component::Normal(name) => Some(Ok(name)),
        Component::RootDir | Component::CurDir => None,
        _ => Some(Err(io::Error::new(ErrorKind::InvalidInput, "a path must not contain `..`"))),
    };
    Path::new(path).components().filter_map(name).collect()
}

fn open_directory(volume: &File, path: &Path) -> io::Result<File> {
    let rules =
        ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC).resolve(rules);
    match openat2(volume, &Path::new(".").join(path), how) {
        Ok(fd) => Ok(fd.into()),
        Err(Errno::EXDEV) => Err(io::Error::new(ErrorKind::InvalidInput, "the path contains a mount point")),
        Err(Errno::ELOOP) => {
            Err(io::Error::new(ErrorKind::InvalidInput, "the path contains a symbolic link"))
        }
        Err(why) => Err(why.into()),
    }
}

/// Describes the entry at `at`. `shown` is its path within the volume.
fn describe(at: &Path, shown: &Path) -> io::Result<VolumeFile> {
    let meta = at.symlink_metadata()?;
    let content = if meta.is_dir() { oci_image::disk::used(&[at]) } else { 0 };
    Ok(VolumeFile {
        path: shown.to_string_lossy().into_owned(),
        directory: meta.is_dir(),
        bytes: meta.blocks() * 512 + content,
        modified: clock::rfc3339(u64::try_from(meta.mtime()).unwrap_or(0).saturating_mul(1000)),
    })
}

fn delete(path: &Path, trash: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(why) if why.kind() == ErrorKind::IsADirectory => {}
        removed => return removed,
    }
    // The task may have replaced the directory by a link just before the rename.
    let empty_trash = || match trash.symlink_metadata() {
        Ok(meta) if meta.is_dir() => delete_tree(trash),
        Ok(_) => fs::remove_file(trash),
        Err(_) => Ok(()),
    };
    empty_trash()?;
    match fs::rename(path, trash) {
        // A volume with a size is a file system of its own, so the directory is emptied through a descriptor.
        Err(why) if why.kind() == ErrorKind::CrossesDevices => {
            let dir =
                File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)?;
            empty_tree(Path::new(&fd_path(&dir)))?;
            fs::remove_dir(path)
        }
        renamed => renamed.and_then(|()| empty_trash()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn job(owner: &str) -> JobKey {
        JobKey { owner: owner.into(), name: "db".into() }
    }

    #[test]
    fn no_owner_leads_out_of_the_directory() {
        let volumes = Volumes::new("/d".into());
        let of = |owner: &str| volumes.path(&job(owner), 3, "data").display().to_string();
        assert_eq!(of("ann"), "/d/ann/db/3/data");
        assert_eq!(of("../x@y"), "/d/%2e%2e%2fx%40y/db/3/data");
        assert_eq!(decode_component("%2e%2e%2fx%40y").as_deref(), Some("../x@y"));
    }

    #[test]
    fn an_owner_with_the_most_volumes_gets_no_further_one() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().into());
        for index in 0..MAX_VOLUMES_PER_OWNER as u32 {
            fs::create_dir_all(volumes.path(&job("eve"), index, "data")).unwrap();
        }
        let asked = [("eve", "data"), ("eve", "more"), ("ann", "more")];
        assert_eq!(
            asked.map(|(owner, name)| volumes.has_room_for(&job(owner), 0, name)),
            [true, false, true]
        );
    }

    #[test]
    fn what_is_whole_is_listed_with_the_newest_copy_that_used_it() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().join("volumes"));
        assert_eq!(volumes.list(), VolumesByJob::new());
        let generation = Generation { cell: 1, activation: 7, seq: 3 };
        let used = |index| volumes.mark_used(&job("a.b"), index, generation).unwrap();
        used(0);
        used(12);
        assert_eq!(volumes.list(), VolumesByJob::new(), "nothing was mounted yet");
        fs::create_dir(volumes.path(&job("a.b"), 12, "data")).unwrap();
        fs::create_dir(volumes.path(&job("a.b"), 12, ".more.new")).unwrap();
        fs::write(volumes.path(&job("a.b"), 12, "data").join("x"), [1; 10_000]).unwrap();
        volumes.measure(&Sweeps::default(), Instant::now(), Duration::MAX);
        let all = volumes.list();
        let held = &all["a.b/db"][&12];
        assert_eq!((all["a.b/db"].len(), held.generation), (1, generation));
        assert_eq!(held.names, BTreeSet::from(["data".to_string()]));
        assert!(held.bytes >= 10_000, "{held:?}");
        // Later releases must be able to read this format.
        let golden = r#"{"generation":[1,7,3]}"#;
        assert_eq!(fs::read_to_string(dir.path().join("volumes/a%2eb/db/12/.used")).unwrap(), golden);
    }
}

#[cfg(test)]
mod conversions_tests {
    #![allow(clippy::unwrap_used)]
    use model::mirror::MirrorId;

    use super::*;

    #[test]
    fn staged_volumes_survive_a_restart_and_are_installed_once() {
        let dir = tempfile::tempdir().unwrap();
        let key = VolumeKey::reported("ann/db", 0).unwrap();
        let volumes = Volumes::new(dir.path().join("volumes"));
        drop(volumes.mirror_mount_point(&key, MirrorId(1), None, dir.path()).unwrap());
        let files = volumes.work_dir("files");
        fs::create_dir_all(files.join("data")).unwrap();
        volumes.stage(&key, &files, Generation::default()).unwrap();

        let restarted = Volumes::new(dir.path().join("volumes"));
        restarted.delete_work().unwrap();
        assert!(restarted.list().is_empty());
        restarted.install_staged(&key).unwrap();
        restarted.install_staged(&key).unwrap();
        assert!(restarted.list()["ann/db"][&0].names.contains("data"));
        assert!(restarted.hold(&key.job, 0).is_ok());
    }
}

#[cfg(test)]
mod files_tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn files_are_listed_and_deleted_only_inside_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().join("volumes"));
        let job = JobKey { owner: "ann".into(), name: "db".into() };
        let data = volumes.path(&job, 0, "data");
        fs::create_dir_all(data.join("dumps/old")).unwrap();
        fs::write(data.join("dumps/old/large"), [1; 100_000]).unwrap();
        fs::write(data.join("small"), "x").unwrap();
        fs::write(dir.path().join("outside"), "safe").unwrap();
        symlink(dir.path(), data.join("link")).unwrap();
        let list = |path| {
            let listed = volumes.list_files(&job, 0, "data", path)?;
            io::Result::Ok(listed.items.into_iter().map(|file| file.path).collect::<Vec<_>>())
        };
        let delete = |volume, paths: &[&str]| {
            volumes.delete_files(&job, 0, volume, &paths.iter().map(ToString::to_string).collect::<Vec<_>>())
        };

        assert_eq!(list("").unwrap(), ["dumps", "small", "link"]);
        assert_eq!(list("/dumps").unwrap(), ["dumps/old"]);
        assert!(list("link").is_err() && list("..").is_err());
        for wrong in ["link/outside", "../../../../../outside", "", "/", ".", "missing"] {
            assert!(delete("data", &["small", wrong]).is_err(), "{wrong}");
        }
        assert!(delete("..", &["0"]).is_err());
        assert!(delete("data", &["dumps", "link"]).unwrap().items[0].bytes >= 100_000);
        assert_eq!(list("").unwrap(), ["small"]);
        assert!(dir.path().join("outside").exists() && !data.with_file_name(TRASH).exists());
    }
}
