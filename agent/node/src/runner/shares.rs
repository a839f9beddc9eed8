//! Holds each tenant to their share of the node's processes, log space, connections and memory for files
//! (docs/limits.md). The limits stay in force while the agent is down. The next agent reads the shares from
//! the bundles.

mod incoming;
mod traffic;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::Ipv4Addr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::{
    event::{RunId, StartRun},
    shares::{
        MAX_TASKS, MIN_PROCESSES, Processes, available_log_bytes, divide_processes, guaranteed_log_bytes,
    },
};
use agent_member::handles::node_handle::NodeHandle;
use host::{
    private_files::{self, Flush},
    sync::locked,
    ticks::tick,
};
use model::{
    ceilings::{CeilingUse, Ceilings, NodeCeilings, TenantUse},
    error::{ErrorCode, Refusal},
    job::quantity::format_bytes,
};
use nix::sys::statvfs::statvfs;
use oci::{
    bundle::{
        Bundle, BundleConfig, bundles_in,
        terminals::{EndedTerminals, RunTerminals},
    },
    cgroup::{Placement, ProcessCount, machine_process_limit},
    spec::MAX_TENANT_PSEUDOTERMINALS,
};
use oci_network::IncomingShare;
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, task::spawn_blocking};

use super::{
    Containers,
    prepare::{Failure, max_processes, transient},
};
use crate::storage::{logs::bytes_in, retained_files::TENANT};

const INTERVAL: Duration = Duration::from_secs(1);
/// The file in a bundle that holds the run's [`Share`].
const FILE: &str = "share.json";
/// By default, a tenant's logs may take one part in this many of the disk.
const DISK_PARTS: u64 = 20;
/// A tenant's files and secrets may take one part in this many of the tmpfs.
const TMPFS_PARTS: u64 = 8;
const MIB: u64 = 1 << 20;

/// The runs of tenants on a node.
#[derive(Default)]
pub struct Shares {
    runs: Mutex<BTreeMap<RunId, Share>>,
    /// Locked before `runs`.
    traffic: Mutex<traffic::Installed>,
    /// The unused addresses of tenants' ended runs, which may still have entries in the table of connections.
    departed: Mutex<BTreeSet<Ipv4Addr>>,
    /// The ports that each tenant publishes, wherever their tasks run.
    published: Mutex<BTreeMap<String, IncomingShare>>,
    terminals: Mutex<Terminals>,
    admitted: Notify,
}

/// What one run has of its owner's share.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Share {
    owner: String,
    /// The same for all runs of the owner.
    ceilings: NodeCeilings,
    address: Option<Ipv4Addr>,
    /// The limit that the job asks for.
    processes: u64,
    /// The maximum size of both streams together.
    log_bytes: u64,
    file_bytes: u64,
    /// `None` until the cgroup has been created.
    #[serde(skip)]
    cgroup: Option<Placement>,
    /// The number of failed forks at the last check.
    #[serde(skip)]
    refused_forks: u64,
}

impl Shares {
    /// Reads the shares that an earlier agent has left in the directory of bundles.
    pub fn load(bundles: &Path) -> Shares {
        let read = |bundle: Bundle| -> Option<(RunId, Share)> {
            let share: Share = serde_json::from_slice(&fs::read(bundle.dir().join(FILE)).ok()?).ok()?;
            let config = bundle.config().ok()?;
            Some((config.run.parse().ok()?, Share { cgroup: Some(config.cgroup), ..share }))
        };
        Shares { runs: Mutex::new(bundles_in(bundles).filter_map(read).collect()), ..Shares::default() }
    }

    fn owners(&self) -> BTreeSet<String> {
        locked(&self.runs).values().map(|share| share.owner.clone()).collect()
    }
}

impl Containers {
    fn set_ceilings(&self, owner: &str, ceilings: NodeCeilings) {
        let mut has_changed = false;
        for share in locked(&self.shares.runs).values_mut().filter(|share| share.owner == owner) {
            has_changed |= share.ceilings != ceilings;
            share.ceilings = ceilings;
        }
        if has_changed {
            self.files.journal.forget_tenant_limits(owner);
        }
    }

    /// Registers a run that is about to start. For a tenant's run, this reduces the log size in `config` to what
    /// the tenant has left.
    pub(super) fn reserve_share(&self, start: &StartRun, config: &mut BundleConfig) {
        let owner = &start.spec.job.owner;
        let address = start.address.map(|address| address.ip);
        if let Some(address) = address {
            locked(&self.shares.departed).remove(&address);
        }
        self.files.journal.set_tenant(owner, start.spec.ceilings.is_some());
        let Some(offered) = start.spec.ceilings else { return };
        let ceilings = self.ceilings_in_ledger(owner).unwrap_or(offered);
        self.set_ceilings(owner, ceilings);
        let log_limit = self.log_limit(ceilings);
        // The other half is for the logs of ended runs.
        let pool = log_limit / 2;
        let mut runs = locked(&self.shares.runs);
        let granted = runs.values().filter(|share| share.owner == *owner).map(|share| share.log_bytes);
        let stream_bytes = available_log_bytes(pool, granted) / 2;
        if stream_bytes < config.log_cap_bytes.min(guaranteed_log_bytes(pool)).min(MIB) {
            self.report_log_limit(owner, log_limit);
        }
        config.log_cap_bytes = config.log_cap_bytes.min(stream_bytes);
        let share = Share {
            owner: owner.clone(),
            ceilings,
            address,
            processes: max_processes(&start.spec),
            log_bytes: 2 * config.log_cap_bytes,
            ..Share::default()
        };
        runs.insert(start.run, share);
        self.shares.admitted.notify_one();
    }

    /// Installs the limits of a tenant's run, before it has a process.
    pub(super) fn enforce_share(&self, run: RunId, cgroup: &Placement) -> Result<(), Failure> {
        let Some(owner) = locked(&self.shares.runs).get(&run).map(|share| share.owner.clone()) else {
            return Ok(());
        };
        self.save_share(run).map_err(transient)?;
        fs::write(self.bundle(run).dir().join(TENANT), &owner).map_err(transient)?;
        self.admit_processes(run, &owner, cgroup)?;
        self.install_traffic_limits();
        self.admit_terminals(run, &owner)
    }

    /// Records an update in place of a run's process limit or files.
    pub(super) fn update_share(&self, run: RunId, processes: u64) {
        if let Some(share) = locked(&self.shares.runs).get_mut(&run) {
            share.processes = processes;
        }
        if let Err(error) = self.save_share(run) {
            tracing::warn!("cannot record the new limits of {run}: {error}");
        }
    }

    fn save_share(&self, run: RunId) -> io::Result<()> {
        let Some(share) = locked(&self.shares.runs).get(&run).cloned() else { return Ok(()) };
        let path = self.bundle(run).dir().join(FILE);
        private_files::replace(&path, &serde_json::to_vec(&share)?, Flush::No)
    }

    /// Sets how much of the tmpfs a run's files take, unless that exceeds its owner's share.
    pub(super) fn reserve_files(&self, run: RunId, bytes: u64) -> Result<(), Refusal> {
        let mut runs = locked(&self.shares.runs);
        let Some(share) = runs.get(&run) else { return Ok(()) };
        let owner = &share.owner;
        let used: u64 =
            runs.values().filter(|other| other.owner == *owner).map(|other| other.file_bytes).sum();
        let limit = (self.files.tmpfs_bytes() / TMPFS_PARTS).next_multiple_of(MIB);
        if bytes > share.file_bytes && used - share.file_bytes + bytes > limit {
            let limit = format_bytes(limit);
            self.files.journal.tenant_limit(owner, "files and secrets", &limit, None);
            let message =
                format!("the files and secrets of {owner}'s tasks would exceed {limit} on this node");
            return Err(Refusal::new(ErrorCode::OverQuota, message, None));
        }
        runs.entry(run).and_modify(|share| share.file_bytes = bytes);
        Ok(())
    }

    /// Returns the share of a removed run, and deletes its owner's oldest logs if they have too many.
    pub(super) fn release_share(&self, run: RunId) {
        let Some(share) = locked(&self.shares.runs).remove(&run) else { return };
        locked(&self.shares.departed).extend(share.address);
        self.release_terminals(run, &share.owner);
        let limit = self.log_limit(share.ceilings);
        match self.storage.logs.limit_owner(&share.owner, limit / 2) {
            Ok(true) => self.report_log_limit(&share.owner, limit),
            Ok(false) => {}
            Err(error) => tracing::warn!("{run}: {error}"),
        }
    }

    fn log_limit(&self, ceilings: NodeCeilings) -> u64 {
        ceilings.log_bytes.unwrap_or_else(|| {
            let disk = statvfs(&self.bundles).map_or(1 << 30, |disk| disk.blocks() * disk.fragment_size());
            (disk / DISK_PARTS).next_multiple_of(MIB)
        })
    }

    fn report_log_limit(&self, owner: &str, limit: u64) {
        self.files.journal.tenant_limit(owner, "log space", format_bytes(limit), Some("node-logs=SIZE"));
    }

    /// Returns `None` on a worker, which learns the ceilings only from offers.
    fn ceilings_in_ledger(&self, owner: &str) -> Option<NodeCeilings> {
        if self.cell.peers.is_worker_here() { None } else { self.cell.state().node_ceilings(owner) }
    }

    /// Adapts the limits to what tenants use, and reports the limits that they reach. Sleeps while no tenant has
    /// a run or a published port.
    pub(crate) async fn watch_shares(self: Arc<Self>, node: NodeHandle) {
        loop {
            tick(INTERVAL).await;
            let owners = self.shares.owners();
            let has_ports = !locked(&self.shares.published).is_empty();
            let containers = self.clone();
            if let Err(error) = spawn_blocking(move || containers.review_shares()).await {
                tracing::warn!("the check of tenants' limits was interrupted: {error}");
            }
            if owners.is_empty() && !has_ports {
                self.shares.admitted.notified().await;
                continue;
            }
            let at_limit = node.read(move |core| {
                owners.into_iter().filter(|owner| core.count_tasks_of(owner) >= MAX_TASKS).collect::<Vec<_>>()
            });
            for owner in at_limit.await.unwrap_or_default() {
                self.files.journal.tenant_limit(&owner, "tasks", MAX_TASKS, None);
            }
        }
    }

    fn review_shares(&self) {
        for owner in self.shares.owners() {
            self.files.journal.set_tenant(&owner, true);
            if let Some(ceilings) = self.ceilings_in_ledger(&owner) {
                self.set_ceilings(&owner, ceilings);
            }
            self.review_processes(&owner);
        }
        self.review_traffic();
        self.receive_terminals();
    }
}

// Measures what a tenant uses on this node, for `covey user quota ls`.

impl Containers {
    /// Returns what a tenant with these ceilings uses and may use. Performs blocking I/O.
    pub fn tenant_use(&self, owner: &str, ceilings: Ceilings) -> io::Result<TenantUse> {
        let mut runs = locked(&self.shares.runs).clone();
        runs.retain(|_, share| share.owner == owner);
        let running_logs: u64 = runs.keys().map(|run| bytes_in(&self.bundle(*run).log())).sum();
        let ended_logs =
            self.storage.logs.bytes_of(owner).map_err(|error| io::Error::other(error.to_string()))?;
        let processes = CeilingUse {
            used: runs.values().map(|share| share.count_processes().used.max(MIN_PROCESSES)).sum(),
            limit: Share { ceilings: ceilings.node, ..Share::default() }.process_ceiling(),
        };
        Ok(TenantUse {
            disk_bytes: self.storage.volumes.pool_use(owner, ceilings.node)?,
            image_bytes: self.storage.images.tenant_use(owner, ceilings),
            log_bytes: CeilingUse { used: running_logs + ended_logs, limit: self.log_limit(ceilings.node) },
            processes,
        })
    }
}

// Keeps one tenant from taking all pseudoterminals. The kernel has a limit for each container and one for the
// machine, but none for each user.

const SETTING: &str = "/proc/sys/kernel/pty/max";
/// All tasks of a tenant may have one part in this many of the machine's pseudoterminals.
const PARTS: usize = 8;
/// A tenant starts no task while the terminals of this many of their ended runs are still open.
const MAX_ENDED_RUNS: usize = 32;

/// The terminals of tenants' runs.
#[derive(Default)]
struct Terminals {
    running: BTreeMap<RunId, RunTerminals>,
    /// `None` until the first run of a tenant.
    ended: Option<EndedTerminals>,
}

impl Containers {
    /// Starts to track the terminals of a run, unless its owner has kept too many of earlier runs.
    fn admit_terminals(&self, run: RunId, owner: &str) -> Result<(), Failure> {
        make_room();
        let failed = |error: io::Error| transient(format!("cannot track the task's terminals: {error}"));
        let requested = RunTerminals::request(&self.bundle(run)).map_err(failed)?;
        let mut terminals = locked(&self.shares.terminals);
        if terminals.ended.is_none() {
            terminals.ended = Some(EndedTerminals::new().map_err(failed)?);
        }
        let kept = terminals.ended.as_mut().map_or(0, |ended| ended.count(owner));
        if kept >= MAX_ENDED_RUNS {
            self.files.journal.tenant_limit(owner, "ended tasks with open terminals", MAX_ENDED_RUNS, None);
            return Err(transient(format!(
                "the terminals of {kept} ended tasks of {owner} are still open on this node; stop the tasks that hold them"
            )));
        }
        terminals.running.insert(run, requested);
        Ok(())
    }

    /// Receives the terminals of the runs that have started since the last call.
    fn receive_terminals(&self) {
        for (run, terminals) in &mut locked(&self.shares.terminals).running {
            if let Err(error) = terminals.receive() {
                tracing::warn!("cannot track the terminals of {run}: {error}");
            }
        }
    }

    /// Counts the terminals of a removed run for as long as anything keeps them open.
    fn release_terminals(&self, run: RunId, owner: &str) {
        let mut terminals = locked(&self.shares.terminals);
        if let Some(released) = terminals.running.remove(&run)
            && let Some(ended) = terminals.ended.as_mut()
            && let Err(error) = ended.add(owner, released)
        {
            tracing::warn!("cannot track the terminals that {run} has left open: {error}");
        }
    }
}

/// Raises the machine's limit if it is too low for [`PARTS`] tenants. Unused pseudoterminals need no memory.
fn make_room() {
    let wanted = PARTS * MAX_TASKS * MAX_TENANT_PSEUDOTERMINALS as usize;
    let current = fs::read_to_string(SETTING).ok().and_then(|text| text.trim().parse::<usize>().ok());
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = fs::write(SETTING, wanted.to_string())
    {
        tracing::warn!("one tenant can take all pseudoterminals: cannot set {SETTING} to {wanted}: {error}");
    }
}

// Moves a tenant's unused processes between the cgroups of their runs.

/// By default, a tenant may have one part in this many of the machine's processes. That is half of what the free
/// band has.
const MACHINE_PARTS: u64 = 8;

impl Share {
    fn process_ceiling(&self) -> u64 {
        self.ceilings.processes.unwrap_or_else(|| machine_process_limit().unwrap_or(1 << 15) / MACHINE_PARTS)
    }

    fn count_processes(&self) -> ProcessCount {
        self.cgroup.as_ref().and_then(Placement::count_processes).unwrap_or_default()
    }

    fn limit_processes(&self, limit: u64) {
        if let Some(cgroup) = &self.cgroup
            && let Err(error) = cgroup.limit_processes(limit)
        {
            // The run may just have ended.
            tracing::debug!("{error}");
        }
    }
}

impl Containers {
    /// Creates the cgroup of a tenant's run with its first limit. Fails if the tenant has too few processes left.
    fn admit_processes(&self, run: RunId, owner: &str, cgroup: &Placement) -> Result<(), Failure> {
        cgroup.create().and_then(|()| cgroup.limit_processes(MIN_PROCESSES)).map_err(transient)?;
        let mut runs = locked(&self.shares.runs);
        let Some(share) = runs.get_mut(&run) else { return Ok(()) };
        share.cgroup = Some(cgroup.clone());
        let ceiling = share.process_ceiling();
        if rebalance(runs.values().filter(|share| share.owner == owner), ceiling) > ceiling {
            self.report_process_limit(owner, ceiling);
            return Err(transient(format!(
                "{owner} has reached their limit of {ceiling} processes on this node"
            )));
        }
        Ok(())
    }

    fn review_processes(&self, owner: &str) {
        let mut runs = locked(&self.shares.runs);
        let Some(ceiling) = runs.values().find(|share| share.owner == owner).map(Share::process_ceiling)
        else {
            return;
        };
        for share in runs.values_mut().filter(|share| share.owner == owner) {
            let count = share.count_processes();
            // A run that has reached only its job's `pids` gains nothing from a higher ceiling.
            let is_held_back = count.limit.is_some_and(|limit| limit < share.processes || limit >= ceiling);
            if is_held_back && count.refused > share.refused_forks {
                self.report_process_limit(owner, ceiling);
            }
            share.refused_forks = count.refused;
        }
        if rebalance(runs.values().filter(|share| share.owner == owner), ceiling) >= ceiling {
            self.report_process_limit(owner, ceiling);
        }
    }

    fn report_process_limit(&self, owner: &str, ceiling: u64) {
        self.files.journal.tenant_limit(owner, "processes", ceiling, Some("node-processes=N"));
    }
}

/// Divides `ceiling` among the runs of one owner. Returns how many processes count against it.
fn rebalance<'a>(shares: impl Iterator<Item = &'a Share>, ceiling: u64) -> u64 {
    let shares: Vec<&Share> = shares.filter(|share| share.cgroup.is_some()).collect();
    let mut counts = Vec::new();
    let mut demands = Vec::new();
    for share in &shares {
        let count = share.count_processes();
        demands.push(Processes { used: count.used, wanted: share.processes });
        counts.push(count);
    }
    let limits = divide_processes(&demands, ceiling);
    // Lower the limits first, and then count again, because a run may have forked in the meantime.
    let mut free = ceiling;
    for ((share, count), &limit) in shares.iter().zip(&mut counts).zip(&limits) {
        if count.limit.is_none_or(|current| current > limit) {
            share.limit_processes(limit);
            *count = share.count_processes();
        }
        free = free.saturating_sub(count.used.max(count.limit.unwrap_or(0)));
    }
    for ((share, count), &limit) in shares.iter().zip(&counts).zip(&limits) {
        if let Some(current) = count.limit.filter(|current| *current < limit) {
            let more = (limit - current).min(free);
            share.limit_processes(current + more);
            free -= more;
        }
    }
    demands.iter().map(Processes::reserved).sum()
}
