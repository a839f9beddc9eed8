//! Holds each tenant to their share of the node's processes, log space, connections and memory for files
//! (docs/limits.md). The limits stay in force while the agent is down. The next agent reads the shares from
//! the bundles.

mod incoming;
mod processes;
mod terminals;
mod traffic;
mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::Ipv4Addr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::{
    event::{RunId, StartRun},
    shares::{MAX_TASKS, available_log_bytes, guaranteed_log_bytes},
};
use agent_member::handles::node_handle::NodeHandle;
use host::{
    private_files::{self, Flush},
    sync::locked,
    ticks::tick,
};
use model::{
    ceilings::NodeCeilings,
    error::{ErrorCode, Refusal},
    job::quantity::format_bytes,
};
use nix::sys::statvfs::statvfs;
use oci::{
    bundle::{Bundle, BundleConfig, bundles_in},
    cgroup::Placement,
};
use oci_network::IncomingShare;
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, task::spawn_blocking};

use super::{
    Containers,
    prepare::{Failure, max_processes, transient},
};
use crate::storage::retained_files::TENANT;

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
    terminals: Mutex<terminals::Terminals>,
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

    fn set_ceilings(&self, owner: &str, ceilings: NodeCeilings) {
        for share in locked(&self.runs).values_mut().filter(|share| share.owner == owner) {
            share.ceilings = ceilings;
        }
    }
}

impl Containers {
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
        self.shares.set_ceilings(owner, ceilings);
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

    fn save_share(&self, run: RunId) -> std::io::Result<()> {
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
                self.shares.set_ceilings(&owner, ceilings);
            }
            self.review_processes(&owner);
        }
        self.review_traffic();
        self.receive_terminals();
    }
}
