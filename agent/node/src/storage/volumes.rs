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
mod conversions;
mod copies;
mod files;
mod holds;
pub mod mirrored;
mod moves;
mod pools;
mod remove;
mod rename;
mod repairs;
mod sizes;
mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::{Duration, Instant},
};

use agent_core::event::Event;
use agent_member::handles::node_handle::NodeHandle;
use host::{lanes::PerKey, private_files, sweeps::Sweeps};
use model::{
    ids::{Generation, JobKey},
    node::IndexVolumes,
    volume::VolumeKey,
};
use oci::bundle::BundleConfig;
use serde::{Deserialize, Serialize};
use sys::os::if_found;
use tokio::{sync::Notify, task::spawn_blocking, time::timeout};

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
    usage: Arc<Mutex<BTreeMap<PathBuf, usage::OwnerUsage>>>,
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
        current_round.take_if(|round| round.elapsed() >= usage::ROUND_INTERVAL);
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
        let _ =
            timeout(usage::ROUND_INTERVAL.saturating_sub(round.elapsed()), volumes.changed.notified()).await;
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
    subdirectories(job_dir).into_iter().filter(|(_, dir)| !mirrored::is_marked(dir)).collect()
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
