//! The cgroups of a node and of its runs: creating them, setting limits, killing and removing. Begin with [`Tree`] (a
//! node's cgroups) and [`Placement`] (one run's).
//!
//! libcontainer does not manage cgroups here (see `shim::mounts`). This module supports v1, hybrid and v2 hosts,
//! whose hierarchies may each start at another directory. It sets limits after the container is built and before it
//! starts, so that building it is neither counted nor throttled.

mod apply;
mod block_io;
mod change;
mod devices;
mod exec_cgroup;
mod group;
mod hierarchies;
mod memory_monitor;
mod memory_protection;
mod memory_usage;
mod oom;
mod other_nodes;
mod parent;
mod preemptible_limit;
mod pressure_trigger;
mod processes;
pub mod stats;
mod tree;
mod weights;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write as _},
    ops::RangeInclusive,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use sys::{os::if_found, pidfd};

use self::other_nodes::pids_below;

pub use devices::{Device, DeviceAccess};
pub(crate) use exec_cgroup::ExecCgroup;

pub use block_io::{Disk, IoLimits};
pub use memory_monitor::{MemoryMonitor, MemorySample};
pub use memory_protection::MemoryProtection;
pub use memory_usage::MemoryUsage;
pub use oom::{KernelLog, OutOfMemory};
pub use other_nodes::OtherNode;
pub use preemptible_limit::PreemptibleLimit;
pub use pressure_trigger::{PressureTrigger, TriggerEvent};
pub use processes::{ProcessCount, machine_process_limit};
pub use tree::{Capacity, Tree, Warning};

/// The key of the v2 hierarchy in [`Placement::trees`].
pub const UNIFIED: &str = "unified";

/// The directory of the preemptible bands (batch and free) in a node's tree.
pub const PREEMPTIBLE: &str = "spare";

/// The name of the v1 devices controller.
const DEVICES: &str = "devices";

/// How long killed processes may take to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// A cgroup operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {op} cgroup {path}: {source}")]
    Io {
        /// The operation for the error message, such as make, join or write.
        op: &'static str,
        /// The directory or file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The memory limit is below what the container uses before it has even started.
    #[error("a memory limit of {limit} bytes is less than starting a container takes ({path}): {source}")]
    MemoryTooSmall {
        /// The limit.
        limit: u64,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The new memory limit is below the usage of a running container, and not enough could be reclaimed.
    #[error(
        "memory cannot be lowered to {} MiB: {} MiB are in use and cannot be reclaimed",
        limit >> 20, used.div_ceil(1 << 20)
    )]
    MemoryInUse {
        /// The limit.
        limit: u64,
        /// Bytes in use.
        used: u64,
    },
    /// Processes are still running after SIGKILL: they hang in the kernel, for example on a lost disk or network file
    /// system.
    #[error("processes in cgroup {path} are still running after SIGKILL: {pids:?}")]
    Unkillable {
        /// The directory.
        path: PathBuf,
        /// Some of the remaining processes.
        pids: Vec<i32>,
    },
}

impl Error {
    fn io(op: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { op, path: path.into(), source }
    }
}

/// The priority band of a run: a cgroup with a weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Band {
    /// Tasks that monitor the other bands.
    Monitoring,
    /// Services for users.
    Production,
    /// Batch work, preemptible.
    Batch,
    /// Preemptible work that uses leftover resources.
    Free,
}

impl Band {
    /// All bands, the highest priority first.
    pub const ALL: [Band; 4] = [Band::Monitoring, Band::Production, Band::Batch, Band::Free];

    /// The directory's name.
    pub fn name(self) -> &'static str {
        match self {
            Band::Monitoring => "monitoring",
            Band::Production => "production",
            Band::Batch => "batch",
            Band::Free => "free",
        }
    }

    /// Whether runs of this band are never evicted in favour of others.
    pub fn is_prod(self) -> bool {
        matches!(self, Band::Monitoring | Band::Production)
    }

    /// The band's directory in a node's tree.
    pub(crate) fn dir(self, tree: &Path) -> PathBuf {
        if self.is_prod() { tree.join(self.name()) } else { tree.join(PREEMPTIBLE).join(self.name()) }
    }

    /// Returns the band's CPU weight among its siblings, on the cgroup v2 scale (the kernel's default is
    /// 100). An idle cgroup (`cpu.idle`) has a weight of 0.3, so these weights leave it one percent when
    /// production is busy.
    fn weight(self) -> u64 {
        match self {
            Band::Monitoring => 40,
            Band::Production => 20,
            Band::Batch => 100,
            Band::Free => 2,
        }
    }
}

/// Resource limits of a container; `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The CPU quota, in thousandths of a CPU.
    pub cpu_milli: Option<u64>,
    /// Memory in bytes, without swap.
    pub memory_bytes: Option<u64>,
    /// Determines the weight among the runs of the band. Defaults to the quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_request_milli: Option<u64>,
    /// The memory of a production run that the kernel reclaims last. Defaults to the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_request_bytes: Option<u64>,
    /// Processes and threads. `None` keeps the limit that [`Placement::limit_processes`] has set, if any.
    pub pids: Option<u64>,
    /// Block IO.
    #[serde(default, skip_serializing_if = "IoLimits::is_unlimited")]
    pub io: IoLimits,
    /// Whether the run is in the idle CPU class, and only gets CPU time that no other run in its band needs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub yields: bool,
}

/// Where the cgroups of one run are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The absolute path of the directory that holds the bands in each hierarchy, keyed by v1 controller or
    /// [`UNIFIED`].
    pub trees: BTreeMap<String, PathBuf>,
    /// The run's band.
    pub band: Band,
    /// The run's name, or `GROUP/RUN` if it is in a group.
    pub run: String,
}

/// A run's directory for one controller, by the version of its hierarchy.
enum Hierarchy {
    V1(PathBuf),
    V2(PathBuf),
}

impl Placement {
    /// The run's directory in one hierarchy, by its key in `trees`.
    pub(crate) fn dir(&self, hierarchy: &str) -> Option<PathBuf> {
        Some(self.trees.get(hierarchy)?.join(self.band.name()).join(&self.run))
    }

    /// The run's directories. Controllers that are mounted together share one.
    pub fn dirs(&self) -> BTreeSet<PathBuf> {
        self.trees.keys().filter_map(|hierarchy| self.dir(hierarchy)).collect()
    }

    /// Freeze or thaw all processes of the run. Returns false where it is not possible: only v2 supports it here.
    pub fn freeze(&self, freeze: bool) -> bool {
        let Some(dir) = self.dir(UNIFIED) else { return false };
        fs::write(dir.join("cgroup.freeze"), if freeze { "1" } else { "0" }).is_ok()
    }

    /// The run's directory for `controller`: in its v1 hierarchy, or else in the unified one if the controller is
    /// enabled there.
    fn controller_dir(&self, controller: &str) -> Option<Hierarchy> {
        if let Some(dir) = self.dir(controller) {
            return Some(Hierarchy::V1(dir));
        }
        let dir = self.dir(UNIFIED)?;
        let enabled = fs::read_to_string(dir.join("cgroup.controllers")).ok()?;
        enabled.split_whitespace().any(|c| c == controller).then_some(Hierarchy::V2(dir))
    }

    /// Create the run's cgroups, empty and without limits.
    pub fn create(&self) -> Result<(), Error> {
        self.dirs().iter().try_for_each(|dir| create(dir))
    }

    /// Creates the run's cgroups and allows these devices in addition to the defaults. The placement must
    /// come from [`Tree::placement_with_devices`].
    pub fn allow_devices(&self, more: &[Device]) -> Result<(), Error> {
        self.create()?;
        // On a host without a working mechanism, devices are not restricted in the first place.
        devices::by_any_mechanism(|hierarchy, restrict| Some(restrict(&self.dir(hierarchy)?, more)))
    }

    /// Like [`Placement::allow_devices`], but allows every device.
    pub fn allow_all_devices(&self) -> Result<(), Error> {
        self.create()?;
        devices::by_any_mechanism(|hierarchy, _| {
            let dir = self.dir(hierarchy)?;
            // The v1 cgroup is outside the bands, so it inherits no restriction.
            Some(if hierarchy == UNIFIED { devices::allow_all_v2(&dir) } else { Ok(()) })
        })
    }

    /// Open the run's cgroup in the unified hierarchy, if it has one.
    pub(crate) fn unified_procs(&self) -> Result<CgroupProcs, Error> {
        CgroupProcs::open(&self.dir(UNIFIED), "cgroup.procs")
    }

    /// Opens the run's v1 cgroups for a single-threaded process to join. On current kernels, a thread can
    /// move itself through `tasks` without blocking. After an idle period, any other kind of move waits about
    /// ten milliseconds for an RCU grace period.
    pub(crate) fn v1_tasks(&self) -> Result<CgroupProcs, Error> {
        let unified = self.dir(UNIFIED);
        CgroupProcs::open(self.dirs().iter().filter(|dir| Some(*dir) != unified.as_ref()), "tasks")
    }

    /// The run's cgroup in the unified hierarchy, for `CLONE_INTO_CGROUP`.
    pub(crate) fn clone_into_cgroup_fd(&self) -> Option<File> {
        File::open(self.dir(UNIFIED)?).ok()
    }

    /// Move the calling process to the cgroup of the node's shims.
    pub(crate) fn join_shims(&self) -> Result<(), Error> {
        let shims: BTreeSet<PathBuf> =
            self.trees.values().map(|tree| node_tree(tree).join("shims")).collect();
        shims.iter().try_for_each(|dir| create(dir).and_then(|()| join(dir)))
    }

    /// The processes in all cgroups of the run.
    pub fn processes(&self) -> BTreeSet<i32> {
        self.dirs().iter().flat_map(|dir| pids_in(dir)).collect()
    }

    /// Kills all processes of the run and waits for them to exit. An empty or missing cgroup is not an error.
    pub fn kill(&self) -> Result<(), Error> {
        // `cgroup.kill` is atomic. On kernels without it, processes are killed one by one until no new ones
        // appear.
        let at_once = |_: &mut _| _ = self.dir(UNIFIED).map(|dir| fs::write(dir.join("cgroup.kill"), "1"));
        let pauses = Duration::from_micros(200)..=Duration::from_millis(20);
        // Without a pid namespace, processes in nested cgroups outlive the container's first process.
        let all = || -> BTreeSet<i32> { self.dirs().iter().flat_map(|dir| pids_below(dir)).collect() };
        let left = kill_in_rounds(all, KILL_TIMEOUT, pauses, at_once);
        let Some(first) = left.first() else { return Ok(()) };
        let path = self.dirs().into_iter().find(|dir| pids_below(dir).contains(first)).unwrap_or_default();
        Err(Error::Unkillable { path, pids: left.into_iter().take(8).collect() })
    }

    /// Remove the run's cgroups if they are empty, as after most exits. False if processes are left.
    pub fn remove_if_empty(&self) -> bool {
        self.dirs().iter().all(|dir| if_found(fs::remove_dir(dir)).is_ok())
    }

    /// Removes the run's cgroups, which must be empty. Missing cgroups are ignored.
    pub fn remove(&self) -> Result<(), Error> {
        self.dirs().iter().try_for_each(|dir| remove_tree(dir))
    }
}

/// Kills the processes returned by `list` until none remain or `patience` runs out, and returns the
/// survivors. `prepare` runs at the start of each round and may defer processes to a later one. The pause
/// between rounds doubles within the range `pauses`.
fn kill_in_rounds(
    list: impl Fn() -> BTreeSet<i32>,
    patience: Duration,
    pauses: RangeInclusive<Duration>,
    prepare: impl Fn(&mut BTreeSet<i32>),
) -> BTreeSet<i32> {
    let deadline = Instant::now() + patience;
    let mut pause = *pauses.start();
    loop {
        let mut left = list();
        if left.is_empty() || Instant::now() > deadline {
            return left;
        }
        prepare(&mut left);
        let held: Vec<_> = left.iter().filter_map(|&pid| Some((pid, pidfd::open(pid).ok()?))).collect();
        // List the processes again after opening the pidfds, to guard against pid reuse.
        let still = list();
        for (_, fd) in held.iter().filter(|(pid, _)| still.contains(pid)) {
            // The process may have exited already, and survivors are retried in the next round.
            let _ = pidfd::signal(fd, libc::SIGKILL);
            // This only speeds up freeing the memory, and older kernels do not support it.
            let _ = pidfd::release_memory(fd);
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(*pauses.end());
    }
}

/// Returns the root of the node's tree, given either that root or its directory of preemptible bands.
fn node_tree(tree: &Path) -> &Path {
    tree.parent().filter(|_| tree.ends_with(PREEMPTIBLE)).unwrap_or(tree)
}

/// Open cgroup files that let a process join the cgroups later, from a mount namespace in which they are not
/// mounted.
#[derive(Default)]
pub(crate) struct CgroupProcs(Vec<(File, PathBuf)>);

impl CgroupProcs {
    fn open<'a>(dirs: impl IntoIterator<Item = &'a PathBuf>, name: &str) -> Result<CgroupProcs, Error> {
        let open = |path: PathBuf| match File::options().write(true).open(&path) {
            Ok(file) => Ok((file, path)),
            Err(source) => Err(Error::Io { op: "open", path, source }),
        };
        dirs.into_iter().map(|dir| open(dir.join(name))).collect::<Result<_, _>>().map(CgroupProcs)
    }

    /// Move the calling process to these cgroups.
    pub(crate) fn join(&self) -> Result<(), Error> {
        self.0.iter().try_for_each(|(file, path)| (&*file).write_all(b"0").map_err(Error::io("join", path)))
    }
}

fn create(dir: &Path) -> Result<(), Error> {
    fs::create_dir_all(dir).map_err(Error::io("make", dir))
}

fn join(dir: &Path) -> Result<(), Error> {
    let path = dir.join("cgroup.procs");
    fs::write(&path, "0").map_err(|source| Error::Io { op: "join", path, source })
}

fn pids_in(dir: &Path) -> BTreeSet<i32> {
    let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    // 0 stands for a process of another pid namespace, which has no pid here.
    text.lines().filter_map(|line| line.parse().ok()).filter(|&pid| pid > 0).collect()
}

/// Remove a cgroup and all below it, the deepest first.
fn remove_tree(dir: &Path) -> Result<(), Error> {
    let Some(entries) = if_found(fs::read_dir(dir)).map_err(Error::io("read", dir))? else { return Ok(()) };
    for entry in entries.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path())?;
        }
    }
    // A dying process leaves its cgroup a moment after its parent has reaped it.
    let deadline = Instant::now() + Duration::from_secs(2);
    loop {
        match if_found(fs::remove_dir(dir)) {
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(1));
            }
            removed => return removed.map(drop).map_err(Error::io("remove", dir)),
        }
    }
}

/// The number after `key` in a file of `key number` lines.
pub(crate) fn read_keyed(path: &Path, key: &str) -> Option<u64> {
    field(&read_record(path)?, key)
}

/// The number after `key` at the start of a line.
pub(crate) fn field(text: &str, key: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))?;
    value.trim().split(' ').next()?.parse().ok()
}

/// Parses the total `some` stall time from a PSI file, in microseconds.
pub(crate) fn stalled(pressure: &str) -> Option<u64> {
    let some = pressure.lines().find(|line| line.starts_with("some "))?;
    some.rsplit_once("total=")?.1.trim().parse().ok()
}

/// The number in a file; `None` for `max` and for a missing file.
pub(crate) fn read_number(path: &Path) -> Option<u64> {
    read_record(path)?.trim().parse().ok()
}

/// The text of a file that the kernel generates in one piece, up to 8 KiB. It takes one `read`; `fs::read_to_string`
/// takes up to seven and a `stat`, because such a file has no size.
pub(crate) fn read_record(path: &Path) -> Option<String> {
    reread(&File::open(path).ok()?)
}

/// Reads up to 8 KiB from the start of an open kernel file. The kernel regenerates the contents on each read.
pub(crate) fn reread(file: &File) -> Option<String> {
    let mut buffer = [0; 8 << 10];
    let length = file.read_at(&mut buffer, 0).ok()?;
    str::from_utf8(&buffer[..length]).ok().map(String::from)
}

#[cfg(test)]
mod tests;
