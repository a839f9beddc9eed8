//! The cgroups of a node and of its runs: creating them, setting limits, killing and removing. Begin with [`Tree`] (a
//! node's cgroups) and [`Placement`] (one run's).
//!
//! libcontainer does not manage cgroups here (see `shim::mounts`). This module supports v1, hybrid and v2 hosts,
//! whose hierarchies may each start at another directory. It sets limits after the container is built and before it
//! starts, so that building it is neither counted nor throttled.

mod apply;
mod block_io;
mod devices;
mod group;
mod hierarchies;
mod memory_monitor;
mod memory_protection;
mod oom;
mod other_nodes;
mod parent;
pub mod stats;
mod tree;
mod weights;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write as _},
    ops::RangeInclusive,
    os::{
        fd::AsFd as _,
        unix::fs::{FileExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use serde::{Deserialize, Serialize};
use sys::{os::if_found, pidfd};

use self::{apply::write, block_io::BLKIO, other_nodes::pids_below};

pub use devices::{Device, DeviceAccess};

pub use block_io::{Disk, DiskTotals, IoLimits, ProcessIo};
pub use memory_monitor::{MemoryMonitor, MemorySample};
pub use memory_protection::MemoryProtection;
pub use oom::{KernelLog, OutOfMemory};
pub use other_nodes::OtherNode;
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
    /// Whether the OOM killer ends only the process that it has chosen, and not the whole container. cgroup v1 always
    /// works in this way.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub oom_kills_one: bool,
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

// Counts and limits the processes and threads of a run.

/// The state of a run's `pids` controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessCount {
    /// The number of processes and threads.
    pub used: u64,
    /// The current limit, if there is one.
    pub limit: Option<u64>,
    /// How many forks have failed at a limit.
    pub refused: u64,
}

/// The number of processes and threads that the kernel allows on the whole machine.
pub fn machine_process_limit() -> Option<u64> {
    let limits =
        ["pid_max", "threads-max"].map(|name| read_number(&Path::new("/proc/sys/kernel").join(name)));
    limits.into_iter().flatten().min()
}

impl Placement {
    /// Returns `None` if the run has no cgroup, or the host has no `pids` controller.
    pub fn count_processes(&self) -> Option<ProcessCount> {
        let (Hierarchy::V1(dir) | Hierarchy::V2(dir)) = self.controller_dir("pids")?;
        Some(ProcessCount {
            used: read_number(&dir.join("pids.current"))?,
            limit: read_number(&dir.join("pids.max")),
            refused: read_keyed(&dir.join("pids.events"), "max").unwrap_or(0),
        })
    }

    /// Sets the maximum number of processes and threads. Those beyond it keep running.
    pub fn limit_processes(&self, limit: u64) -> Result<(), Error> {
        match self.controller_dir("pids") {
            Some(Hierarchy::V1(dir) | Hierarchy::V2(dir)) => write(&dir.join("pids.max"), &limit.to_string()),
            None => Ok(()),
        }
    }
}

// Wakes a thread when tasks wait for memory, without polling: a PSI trigger (`Documentation/accounting/psi.rst` in
// the kernel).

/// Fires after 50 ms of waiting within one second. Without `CAP_SYS_RESOURCE` the kernel accepts only windows of two
/// seconds and checks them as rarely, which is too late to be useful.
const TRIGGER_SPEC: &str = "some 50000 1000000\0";

/// Fires when tasks of the node wait for memory.
#[derive(Debug)]
pub struct PressureTrigger(File);

/// Why a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TriggerEvent {
    /// The timeout expired.
    Timeout,
    /// Tasks are waiting for memory.
    Pressure,
    /// The trigger does not work any more: its cgroup is gone.
    Closed,
}

impl Tree {
    /// A trigger on the node's cgroups, or else on the whole machine. `None` if the kernel refuses both.
    pub fn pressure_trigger(&self) -> Option<PressureTrigger> {
        let own = self.hierarchy_tree(UNIFIED).map(|tree| tree.join("memory.pressure"));
        own.and_then(|path| open_trigger(&path)).or_else(|| open_trigger(Path::new("/proc/pressure/memory")))
    }
}

fn open_trigger(path: &Path) -> Option<PressureTrigger> {
    let mut file = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
    file.write_all(TRIGGER_SPEC.as_bytes()).ok()?;
    Some(PressureTrigger(file))
}

impl PressureTrigger {
    /// Wait until the trigger fires, for at most `most`.
    pub fn wait(&self, most: Duration) -> TriggerEvent {
        let mut fds = [PollFd::new(self.0.as_fd(), PollFlags::POLLPRI)];
        match poll(&mut fds, PollTimeout::try_from(most).unwrap_or(PollTimeout::MAX)) {
            Ok(0) | Err(Errno::EINTR) => TriggerEvent::Timeout,
            Ok(_) if fds[0].revents() == Some(PollFlags::POLLPRI) => TriggerEvent::Pressure,
            Ok(_) | Err(_) => TriggerEvent::Closed,
        }
    }
}

#[cfg(test)]
mod tests;

// A cgroup below a run's, for a command executed in the container (`covey exec`): it separates the command and its
// children from the container's own processes, so that they can be killed together.

/// v1 hierarchies in which a new cgroup can be joined without further settings (a cpuset needs some).
const V1_CONTROLLERS: [&str; 4] = ["pids", "freezer", "memory", "cpu"];
/// A parent has usually reaped a killed child after this time.
const REAP_TIME: Duration = Duration::from_millis(10);

/// The cgroup of an executed command. Dropping it kills its processes and removes it.
///
/// It exists in only one hierarchy. In the others, the command is in the run's own cgroup, so the run's
/// limits apply everywhere.
pub(crate) struct ExecCgroup(PathBuf);

impl Placement {
    /// Creates the cgroup `name` below the run's cgroup. The returned files let a process join it, along with
    /// the run's own cgroups in the other hierarchies.
    pub(crate) fn create_exec_cgroup(&self, name: &str) -> Result<(Option<ExecCgroup>, CgroupProcs), Error> {
        let mut dirs = self.dirs();
        let mut cgroup = None;
        if let Some(run) = [UNIFIED].iter().chain(&V1_CONTROLLERS).find_map(|key| self.dir(key)) {
            let dir = run.join(name);
            // Not `create_dir_all`: if the container has just ended, its cgroup must not be created again.
            fs::create_dir(&dir).map_err(Error::io("make", &dir))?;
            dirs.remove(&run);
            dirs.insert(dir.clone());
            cgroup = Some(ExecCgroup(dir));
        }
        Ok((cgroup, CgroupProcs::open(&dirs, "cgroup.procs")?))
    }
}

impl ExecCgroup {
    /// Kills the cgroup's processes until none is left or [`KILL_TIMEOUT`] expires.
    pub(crate) fn kill(&self) {
        let at_once = |_: &mut _| _ = fs::write(self.0.join("cgroup.kill"), "1");
        let pause = Duration::from_millis(1);
        kill_in_rounds(|| pids_in(&self.0), KILL_TIMEOUT, pause..=pause, at_once);
    }

    /// Like `kill`, but only kills a process after it has reaped its children.
    pub(crate) fn kill_children_first(&self, patience: Duration) {
        let without_parents = |pids: &mut BTreeSet<i32>| pids.retain(|pid| !has_children(*pid));
        kill_in_rounds(|| pids_in(&self.0), patience, REAP_TIME..=REAP_TIME, without_parents);
    }
}

impl Drop for ExecCgroup {
    fn drop(&mut self) {
        self.kill();
        // If this fails, the cgroup is removed together with the run's.
        let _ = remove_tree(&self.0);
    }
}

/// Whether the process has children, including zombies (proc_tid_children(5)). Always false on a kernel
/// without `CONFIG_PROC_CHILDREN`.
fn has_children(pid: i32) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.any(|thread| fs::read(thread.path().join("children")).is_ok_and(|pids| !pids.is_empty()))
}

// Changing the limits of a running container.

impl Placement {
    /// Changes the limits from `from` to `to`, and rolls back if any of them cannot be set. Memory is
    /// reclaimed as far as possible, but nothing is killed to fit a lower limit.
    ///
    /// # Errors
    /// Fails with [`Error::MemoryInUse`] if too little memory can be reclaimed, or with the system's error.
    pub fn change_limits(&self, from: &Limits, to: &Limits) -> Result<(), Error> {
        self.create()?;
        self.join_new_cgroups()?;
        let Err(error) = self.apply(to) else { return Ok(()) };
        // Roll back. The old limits were in force until now, so they fit.
        let _ = self.apply(from);
        let Error::MemoryTooSmall { limit, .. } = error else { return Err(error) };
        Err(Error::MemoryInUse { limit, used: self.memory_in_use().unwrap_or(limit) })
    }

    /// Set a CPU quota below the run's limit, or restore the limit. `None` removes the quota. The weight does not change.
    pub fn throttle_cpu(&self, cpu_milli: Option<u64>) -> Result<(), Error> {
        self.controller_dir("cpu").map_or(Ok(()), |hierarchy| apply::set_cpu_quota(&hierarchy, cpu_milli))
    }

    /// Adapts the CPU weight and the protection from reclaim to a new request. The limits do not change.
    pub fn change_request(&self, cpu_milli: u64, memory_bytes: u64) -> Result<(), Error> {
        if let Some(memory) = self.controller_dir("memory").filter(|_| self.band.is_prod()) {
            apply::set_memory_low(&memory, Some(memory_bytes))?;
        }
        let Some(cpu) = self.controller_dir("cpu") else { return Ok(()) };
        let (Hierarchy::V1(dir) | Hierarchy::V2(dir)) = &cpu;
        if read_number(&dir.join("cpu.idle")) == Some(1) {
            return Ok(());
        }
        apply::set_cpu_weight(matches!(cpu, Hierarchy::V2(_)), dir, cpu_milli / 10)
    }

    /// Sets the OOM score adjustment of the run's processes.
    pub fn change_oom_score(&self, score: i32) {
        for pid in self.processes() {
            // The process may have exited.
            let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string());
        }
    }

    fn memory_in_use(&self) -> Option<u64> {
        match self.controller_dir("memory")? {
            Hierarchy::V1(dir) => read_number(&dir.join("memory.usage_in_bytes")),
            Hierarchy::V2(dir) => read_number(&dir.join("memory.current")),
        }
    }

    /// Moves all processes into the block IO cgroup, which may have been created after they started.
    fn join_new_cgroups(&self) -> Result<(), Error> {
        let Some(dir) = self.dir(BLKIO) else { return Ok(()) };
        let procs = dir.join("cgroup.procs");
        // A child starts in its parent's cgroup, so repeat to catch children that were forked before their
        // parent was moved.
        for _ in 0..100 {
            let here = pids_in(&dir);
            let outside = &self.processes() - &here;
            if outside.is_empty() {
                break;
            }
            for pid in outside {
                match write(&procs, &pid.to_string()) {
                    // The process has exited.
                    Err(_) if fs::metadata(format!("/proc/{pid}")).is_err() => {}
                    moved => moved?,
                }
            }
        }
        Ok(())
    }
}

// Divides the memory of a cgroup into what its programs need and what the kernel can reclaim.

/// The memory of a cgroup and its descendants. All amounts are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    total: u64,
    anonymous: u64,
    inactive_files: u64,
    /// The page cache, without shared memory and tmpfs.
    files: u64,
    mapped_files: u64,
    /// Cached inodes and directory entries. Only cgroup v2 reports them.
    kernel_cache: u64,
}

impl MemoryUsage {
    /// Parses `memory.stat` of either cgroup version. Cache that the file does not report counts as used.
    fn parse(total: u64, stat: &str) -> MemoryUsage {
        // On v1, the totals that include descendants follow the cgroup's own values.
        let totals = stat.find("total_").map(|start| &stat[start..]);
        let get = |v1: &str, v2: &str| match totals {
            Some(totals) => field(totals, v1).unwrap_or(0),
            None => field(stat, v2).unwrap_or(0),
        };
        let shared = get("total_shmem", "shmem");
        let inactive_files = get("total_inactive_file", "inactive_file");
        MemoryUsage {
            total,
            anonymous: get("total_rss", "anon").saturating_add(shared),
            inactive_files,
            files: get("total_active_file", "active_file").saturating_add(inactive_files),
            // The kernel includes mapped shared memory, such as the buffers of a database.
            mapped_files: get("total_mapped_file", "file_mapped").saturating_sub(shared),
            kernel_cache: if totals.is_some() { 0 } else { field(stat, "slab_reclaimable").unwrap_or(0) },
        }
    }

    /// Heaps, stacks, shared memory and tmpfs.
    pub fn anonymous(self) -> u64 {
        self.anonymous
    }

    /// The usage without cache, except for mapped files. An automatic request follows this amount.
    pub fn without_cache(self) -> u64 {
        self.without(self.unmapped_files())
    }

    /// The memory that other tasks should not take. Of the page cache, only mapped files in active use count.
    pub fn occupied(self) -> u64 {
        self.without(self.unmapped_files().max(self.inactive_files))
    }

    /// The page cache in active use that [`MemoryUsage::occupied`] leaves out.
    pub fn active_cache(self) -> u64 {
        self.unmapped_files().saturating_sub(self.inactive_files)
    }

    /// The memory that only a kill can release.
    pub fn unreclaimable(self) -> u64 {
        self.without(self.files)
    }

    fn unmapped_files(self) -> u64 {
        self.files.saturating_sub(self.mapped_files)
    }

    fn without(self, files: u64) -> u64 {
        self.total.saturating_sub(files).saturating_sub(self.kernel_cache)
    }
}

impl Placement {
    /// Reads the run's memory usage. Returns `None` without a memory controller, and once the cgroups are removed.
    pub fn memory_usage(&self) -> Option<MemoryUsage> {
        let usage_file = match self.dir("memory") {
            Some(dir) => dir.join("memory.usage_in_bytes"),
            None => self.dir(UNIFIED)?.join("memory.current"),
        };
        // Cache that is added or deleted between the reads must not look like a peak, which would be requested for a week.
        let before = read_number(&usage_file)?;
        let stat = read_record(&usage_file.with_file_name("memory.stat")).unwrap_or_default();
        Some(MemoryUsage::parse(before.min(read_number(&usage_file)?), &stat))
    }
}

// The combined memory limit of the batch and free bands, which is continuously adjusted to what production
// leaves unused.
//
// On v2, `memory.high` throttles a task at this limit until the agent has evicted one. On v1 the limit is hard, and the
// kernel kills a preemptible task there, so the agent must evict earlier. Disabling the OOM killer is no alternative: only
// page faults would wait, while system calls such as `read` and `write` would fail with EFAULT or ENOMEM.
//
// The two bands also have a fixed limit on their number of processes.

/// The granularity of the limit.
const STEP_BYTES: u64 = 1 << 20;
/// A limit is only raised if the increase exceeds the limit divided by this number, because free memory
/// fluctuates constantly.
const MIN_RAISE_DIVISOR: u64 = 256;
/// Maximum amount to reclaim in one step, which takes milliseconds. The kernel drops excess page cache
/// synchronously while a new limit is written.
const MAX_RECLAIM_BYTES: u64 = 32 << 20;

/// Sets the memory limit of the preemptible bands.
#[derive(Debug)]
pub struct PreemptibleLimit {
    file: &'static str,
    usage: &'static str,
    /// The directory and current limit for both bands together, and for the free band alone.
    limits: [(PathBuf, Option<u64>); 2],
}

impl Tree {
    /// Reserves half of the kernel's process limit for production and the node itself, and a quarter for
    /// batch.
    ///
    /// Jobs choose their own process limits, and any user may run as many free tasks as fit. A node that
    /// cannot fork would not even be able to stop them.
    fn limit_preemptible_processes(&self) -> Result<(), Error> {
        let tree = self.hierarchy_tree("pids").or_else(|| self.hierarchy_tree(UNIFIED));
        let Some(tree) = tree.filter(|_| self.enforces("pids")) else { return Ok(()) };
        let Some(all) = machine_process_limit() else { return Ok(()) };
        write(&tree.join(PREEMPTIBLE).join("pids.max"), &(all / 2).to_string())?;
        write(&Band::Free.dir(&tree).join("pids.max"), &(all / 4).to_string())
    }

    /// The limit of batch and free; `None` without a memory controller.
    pub fn preemptible_limit(&self) -> Result<Option<PreemptibleLimit>, Error> {
        let (tree, file, usage) = match (self.hierarchy_tree("memory"), self.hierarchy_tree(UNIFIED)) {
            (Some(tree), _) => (tree, "memory.limit_in_bytes", "memory.usage_in_bytes"),
            (None, Some(tree)) if tree.join(PREEMPTIBLE).join("memory.high").exists() => {
                (tree, "memory.high", "memory.current")
            }
            _ => return Ok(None),
        };
        let places = [tree.join(PREEMPTIBLE), Band::Free.dir(&tree)];
        if file == "memory.limit_in_bytes" {
            for dir in &places {
                // The cgroup may have inherited a disabled OOM killer, or kept one from an older agent.
                write(&dir.join("memory.oom_control"), "0")?;
            }
        }
        Ok(Some(PreemptibleLimit { file, usage, limits: places.map(|dir| (dir, None)) }))
    }
}

impl PreemptibleLimit {
    /// Whether the kernel kills at this limit instead of throttling.
    pub fn is_hard(&self) -> bool {
        self.file == "memory.limit_in_bytes"
    }

    /// Set the limits of both bands together and of the free band. Nothing is reclaimed but page cache: a limit below
    /// the usage leaves the old one in force, and is tried again by the next call.
    pub fn set(&mut self, both: u64, free_band: u64) -> Result<(), Error> {
        for ((dir, now), bytes) in self.limits.iter_mut().zip([both, free_band]) {
            let mut bytes = bytes & !(STEP_BYTES - 1);
            if now.is_some_and(|now| (now..=now.saturating_add(now / MIN_RAISE_DIVISOR)).contains(&bytes)) {
                continue;
            }
            if now.is_none_or(|now| bytes < now) {
                bytes = bytes
                    .max(read_number(&dir.join(self.usage)).unwrap_or(0).saturating_sub(MAX_RECLAIM_BYTES));
            }
            match write(&dir.join(self.file), &bytes.to_string()) {
                Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::ResourceBusy => continue,
                done => done?,
            }
            *now = Some(bytes);
        }
        Ok(())
    }
}

#[cfg(test)]
mod pressure_trigger_tests {
    #![allow(clippy::unwrap_used)]
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::{AsRawFd as _, OwnedFd};

    use super::*;

    #[test]
    fn the_trigger_fires_or_reports_its_end() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let other = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let alarm = PressureTrigger(File::from(OwnedFd::from(listener.accept().unwrap().0)));
        assert_eq!(alarm.wait(Duration::ZERO), TriggerEvent::Timeout);
        // Out-of-band data is reported by the same event.
        // SAFETY: one byte that is there.
        let sent = unsafe { libc::send(other.as_raw_fd(), b"!".as_ptr().cast(), 1, libc::MSG_OOB) };
        assert_eq!((sent, alarm.wait(Duration::from_secs(60))), (1, TriggerEvent::Pressure));

        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        assert_eq!(
            PressureTrigger(File::from(OwnedFd::from(writer))).wait(Duration::from_secs(60)),
            TriggerEvent::Closed
        );
    }

    #[test]
    fn files_without_psi_give_no_trigger() {
        assert!(open_trigger(Path::new("/nowhere")).is_none());
        assert!(open_trigger(Path::new("/proc/version")).is_none());
    }
}

#[cfg(test)]
mod exec_cgroup_tests {
    #![allow(clippy::unwrap_used)]

    #[test]
    fn a_cgroup_that_never_got_a_command_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        drop(super::ExecCgroup(dir.path().into()));
        assert!(!dir.path().exists());
    }
}

#[cfg(test)]
mod memory_usage_tests {
    use super::*;

    #[test]
    fn mapped_files_and_shared_memory_count_but_active_cache_does_not() {
        let v1 = "shmem 0\nactive_file 0\ntotal_rss 100\ntotal_shmem 50\ntotal_mapped_file 80\n\
                  total_inactive_file 200\ntotal_active_file 640\n";
        let v2 =
            "anon 100\nshmem 50\nfile_mapped 80\ninactive_file 200\nactive_file 640\nslab_reclaimable 7\n";
        for usage in [MemoryUsage::parse(1000, v1), MemoryUsage::parse(1007, v2)] {
            assert_eq!(usage.anonymous(), 150);
            assert_eq!(usage.unreclaimable(), 160);
            assert_eq!(usage.without_cache(), 190);
            assert_eq!(usage.occupied(), 190);
            assert_eq!(usage.active_cache(), 610);
        }
    }
}
