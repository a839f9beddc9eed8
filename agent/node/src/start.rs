//! Starts the loops that run beside the node's event loop.

use std::{path::PathBuf, sync::Arc};

use agent_core::network::services::LocalServices;
use agent_member::handles::Handles;
use host::supervision::Supervisor;
use model::resources::Resources;
use oci::cgroup::Disk;
use tokio::sync::watch;

use crate::{
    discovery::sleepers,
    eviction::{self, Snapshots, signals::Signals},
    machine::{devices, orphans},
    observe::{
        measure,
        metrics::{gates, task_metrics::Scraper, traffic},
        recording::{self, daily_sums, history_file},
    },
    runner::Containers,
    storage::volumes::{self, anonymous},
};

/// What the loops of this crate need besides the [`Handles`].
pub struct Parts {
    pub containers: Arc<Containers>,
    pub scraper: Arc<Scraper>,
    /// The snapshots that the event loop publishes.
    pub tasks: Snapshots,
    /// The endpoints of all jobs, as this node knows them.
    pub local_services: watch::Receiver<LocalServices>,
    pub devices: devices::Sources,
    /// The data directory, as it is configured.
    pub data: PathBuf,
    /// The configured limits of the node's capacity.
    pub capacity: Resources,
    /// This agent's open data directory, or `None` if it must not clean up the orphans of other agents.
    pub orphan_cleanup: Option<PathBuf>,
}

/// Starts the loops that maintain volumes, record usage, evict tasks and watch the machine. The event loop must have been
/// started. The disk evictor calls `request_self_check` when a problem with disk space begins or ends.
pub fn start(
    supervisor: &Supervisor,
    handles: &Handles,
    parts: Parts,
    request_self_check: impl Fn() + Send + Sync + 'static,
) {
    start_storage(supervisor, handles, &parts.containers);
    start_recording(supervisor, handles, &parts);
    start_evictors(supervisor, handles, &parts, request_self_check);

    let Handles { node, journal, .. } = handles;
    let containers = parts.containers;
    let store = &containers.store;
    supervisor.spawn(
        "estimates",
        measure::learned::save_periodically(node.clone(), store.clone(), journal.clone()),
    );
    supervisor.spawn("history", history_file::run(node.clone(), store.clone(), journal.clone()));
    supervisor.spawn("measurements", measure::run(containers.clone(), node.clone(), journal.clone()));
    supervisor.spawn("tenants' shares", containers.clone().watch_shares(node.clone()));
    supervisor.spawn("incoming connections", containers.clone().watch_incoming());
    supervisor.spawn("proxy budget", containers.clone().watch_proxy_budget());
    supervisor.spawn("sleepers", sleepers::run(containers.clone(), node.clone(), journal.clone()));
    supervisor.spawn("devices", devices::watch(parts.devices, node.clone()));
    supervisor.spawn("containers", containers.clone().maintain());
    if let Some(own) = parts.orphan_cleanup {
        supervisor
            .spawn("orphans", orphans::clean_up_periodically(containers.tree.clone(), own, journal.clone()));
    }
}

/// Starts the loops that report, rename and delete volumes, and update the secrets of tasks.
fn start_storage(supervisor: &Supervisor, handles: &Handles, containers: &Arc<Containers>) {
    let Handles { node, cell, journal, .. } = handles;
    let storage = &containers.storage;
    supervisor.spawn("volume reports", volumes::report(storage.volumes.clone(), node.clone()));
    supervisor.spawn("mirrors", containers.mirrors.clone().run());
    let renamer = volumes::Renamer {
        volumes: storage.volumes.clone(),
        bundles: containers.bundles.clone(),
        cell: cell.clone(),
        node: node.clone(),
        journal: journal.clone(),
    };
    supervisor.spawn("volume renames", renamer.run());
    let unused =
        anonymous::remove_unused(storage.anonymous.clone(), containers.bundles.clone(), node.clone());
    supervisor.spawn("anonymous volumes", unused);
    supervisor.spawn("kept files", storage.retained.clone().release_unneeded(node.clone()));
    supervisor.spawn("pool space", containers.clone().balance_pools(journal.clone()));
    supervisor.spawn("pools", containers.clone().maintain_pools(journal.clone()));
    supervisor.spawn("file system repairs", containers.clone().repair_file_systems(journal.clone()));
    supervisor.spawn("secrets", containers.clone().watch_secrets(node.clone()));
}

/// Starts the loops that record usage and metrics, and replicate the history.
fn start_recording(supervisor: &Supervisor, handles: &Handles, parts: &Parts) {
    let Handles { node, cell, journal, .. } = handles;
    supervisor.spawn("usage samples", recording::sample(node.clone(), journal.clone(), cell.clone()));
    supervisor.spawn("daily sums", daily_sums::maintain_sums(journal.history().clone(), cell.clone()));
    supervisor.spawn("history copies", recording::replicate(journal.clone(), cell.clone()));
    let access_log = traffic::run(
        parts.scraper.proxy.clone(),
        parts.containers.clone(),
        parts.tasks.clone(),
        parts.local_services.clone(),
    );
    supervisor.spawn("access log", access_log);
    let address_of = parts.containers.addresses();
    supervisor
        .spawn("task metrics", parts.scraper.clone().run(parts.tasks.clone(), address_of, cell.clone()));
}

/// Starts the loops that enforce task limits, and that evict tasks when the node runs short of resources.
fn start_evictors(
    supervisor: &Supervisor,
    handles: &Handles,
    parts: &Parts,
    request_self_check: impl Fn() + Send + Sync + 'static,
) {
    let Handles { node, journal, .. } = handles;
    let Parts { containers, tasks, .. } = parts;
    eviction::memory::start(eviction::memory::Parts {
        tree: containers.tree.clone(),
        tasks: tasks.clone(),
        node: node.clone(),
        journal: journal.clone(),
        data: parts.data.clone(),
        limit: parts.capacity.clone(),
    });
    let history = journal.history().clone();
    supervisor.spawn(
        "disk evictor",
        eviction::disk::run(containers.clone(), tasks.clone(), node.clone(), history, request_self_check),
    );
    let signals = Signals {
        tree: containers.tree.clone(),
        tasks: tasks.clone(),
        address_of: containers.addresses(),
        node: node.clone(),
        journal: journal.clone(),
    };
    supervisor.spawn("signals", signals.run());
    let disk = Disk::containing(&containers.bundles).filter(|_| containers.tree.enforces("io"));
    supervisor.spawn(
        "disk throttle",
        eviction::io::run(containers.tree.clone(), disk, tasks.clone(), node.clone(), journal.clone()),
    );
    supervisor.spawn("gates", gates::run(tasks.clone(), containers.addresses(), node.clone()));
    supervisor.spawn("write limits", measure::write_throttle::run(containers.clone(), node.clone()));
}
