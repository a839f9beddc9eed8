//! The state that all runs on a node share, and the removal of an ended run.

use std::{
    io,
    os::fd::AsFd,
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

use agent_core::event::{RunId, RunOutcome};
use agent_images::Images;
use agent_member::{
    cell::Cell,
    dir::{
        failure::{Depth, probe},
        store::Store,
    },
};
use host::ticks::tick;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use oci::{
    bundle::{Bundle, bundles_in},
    cgroup::{self, Tree},
    container::{self, ForkServer, LiveRun},
    storage::quota::{Quotas, project::retire},
};
use oci_network::{NamespacePool, Networks};
use tokio::{sync::Notify, task::spawn_blocking};

use super::own_binary::OwnBinary;
use crate::{
    machine::is_disk_short,
    network::{status::NetworkStatus, task_dns::TaskDns},
    storage::{
        logs::RetainedLogs,
        mirrors::Mirrors,
        retained_files::{RetainedFiles, is_kept},
        volumes::{Volumes, anonymous::AnonymousVolumes},
    },
};

/// Interval at which the fork server and the links of ended runs are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The state that the containers of a node share.
pub struct Containers {
    /// The path from which helper processes are started. It is valid only in the agent's process.
    pub exe: PathBuf,
    /// The same binary, for mounts.
    pub binary: OwnBinary,
    /// The cell, used to look up the rights of job owners.
    pub cell: Cell,
    /// Starts the shims.
    pub server: ForkServer,
    pub bundles: PathBuf,
    /// The project quotas, or `None` if the file system has none. Writable layers then have no limit of their
    /// own.
    pub quotas: Option<Quotas>,
    pub tree: Tree,
    pub host: oci::spec::HostFeatures,
    pub networks: Networks,
    pub mesh: crate::network::mesh::MeshHandle,
    /// The DNS servers of tasks.
    pub dns: TaskDns,
    pub network: NetworkStatus,
    pub spares: NamespacePool,
    /// Notified when a container with a block IO limit has started.
    pub limited_starts: Notify,
    pub deadlines: super::Deadlines,
    pub pauses: super::Pauses,
    pub shares: super::Shares,
    pub files: super::TaskFiles,
    pub identities: super::Identities,
    /// Whether ID-mapped mounts work, or why they do not. Containers with a user namespace need them for
    /// their image layers.
    pub idmaps: Result<(), oci::storage::rootfs::Error>,
    /// Assigns a number to each job owner, from which the owner's user namespace range is derived.
    pub store: Store,
    pub storage: Storage,
    pub mirrors: Mirrors,
    /// The agent has received SIGTERM, and leaves the exits of containers to the next agent
    /// (PROTOCOL interrupted-exit).
    pub is_agent_ending: AtomicBool,
}

/// Images, volumes, logs and retained files on the node's disk.
#[derive(Clone)]
pub struct Storage {
    pub images: Images,
    pub volumes: Volumes,
    pub anonymous: AnonymousVolumes,
    /// Logs of ended runs.
    pub logs: RetainedLogs,
    /// Files of ended runs.
    pub retained: RetainedFiles,
}

impl Containers {
    /// The bundle of a run. It may not exist.
    pub fn bundle(&self, run: RunId) -> Bundle {
        Bundle::at(self.bundles.join(run.to_string()))
    }

    /// Whether any task needs the node's network while the agent is down. A sleeping task has no container, but
    /// its clients must wait instead of being refused. A task on another node needs its secondary here.
    pub fn has_tasks(&self) -> bool {
        let has_sleepers = self.network.sleepers.borrow().as_ref().is_some_and(|all| !all.is_empty());
        has_sleepers || !self.tree.list().is_empty() || self.mirrors.has_processes()
    }

    /// Tests whether the disk has failed, which the node's core may not know yet. Blocks.
    pub fn has_failed_disk(&self) -> bool {
        self.bundles.parent().is_some_and(|data| probe(data, Depth::Flush).is_some())
    }

    /// Kills the run's remaining processes, removes its cgroup and bundle, and retains its logs and files.
    pub(super) fn remove(&self, run: RunId, outcome: RunOutcome) -> io::Result<()> {
        self.mirrors.expect_exit(&self.bundle(run));
        self.deadlines.forget(run);
        self.identities.end(run);
        if let Err(why) = self.remove_run(run, outcome) {
            if !self.has_failed_disk() {
                return Err(why);
            }
            // The bundle stays for the next agent, and `covey logs` still finds the log in it.
            container::stop(&self.bundle(run)).map_err(io::Error::other)?;
        }
        self.files.remove(run)?;
        self.release_share(run);
        self.tree.leave_group(&run.to_string()).map_err(io::Error::other)?;
        self.storage.anonymous.run_ended();
        Ok(())
    }

    fn remove_run(&self, run: RunId, outcome: RunOutcome) -> io::Result<()> {
        let bundle = self.bundle(run);
        let name = run.to_string();
        self.networks.detach(&name);
        let remove_cgroups =
            || self.tree.kill(&name).and_then(|()| self.tree.remove(&name)).map_err(io::Error::other);
        if !bundle.dir().exists() {
            return remove_cgroups();
        }
        self.storage.logs.retain(run, &bundle.log(), outcome).map_err(io::Error::other)?;
        let config = bundle.config().ok();
        if config.is_none() {
            // Without the configuration the cgroup paths are unknown, but the cgroups have the run's
            // name.
            remove_cgroups()?;
        }
        let layer = bundle.layer();
        // If the files cannot be retained, they are deleted, so that the removal does not wait. If disk
        // space is low, only the files for the next run are retained.
        if (is_kept(&bundle) || !is_disk_short(&self.bundles) && !is_disk_short(&bundle.upper()))
            && let Err(error) = self.storage.retained.retain(run, &bundle)
        {
            tracing::warn!("{run}: {error}");
        }
        if !self.storage.retained.is_kept(run)
            && let Err(error) = retire(&layer)
        {
            tracing::warn!("{run}: cannot return its unused disk space to its pool: {error}");
        }
        container::remove(&bundle).map_err(io::Error::other)?;
        if let Some(project) = config.and_then(|config| config.project)
            && let Some(quotas) = &self.quotas
            && let Err(error) = quotas.set_limit(project, None)
        {
            tracing::warn!("{run}: cannot remove its quota: {error}");
        }
        Ok(())
    }

    /// Stops all containers on this node and removes their data. Used when the cell is deleted.
    pub fn end_all(&self, grace: Duration) {
        let runs: Vec<Bundle> = bundles_in(&self.bundles).collect();
        let live: Vec<LiveRun> =
            runs.iter().filter_map(|bundle| LiveRun::find(bundle).ok().flatten()).collect();
        for init in live.iter().filter_map(|l| l.state.as_ref()).map(|state| state.init) {
            // The process may already have exited, and anything left is killed below.
            let _ = container::signal(&init, libc::SIGTERM);
        }
        let until = Instant::now() + grace;
        for shim in &live {
            let left = until.saturating_duration_since(Instant::now());
            let mut fds = [PollFd::new(shim.shim_pidfd.as_fd(), PollFlags::POLLIN)];
            // A failed poll only shortens the grace period.
            let _ = poll(&mut fds, PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO));
        }
        for bundle in &runs {
            if let Err(error) = container::remove(bundle) {
                tracing::warn!("cannot remove {}: {error}", bundle.dir().display());
            }
        }
        self.files.remove_others(|_| false);
        if let Err(error) = self.clear() {
            tracing::warn!("cannot remove the node's cgroups: {error}");
        }
    }

    /// Removes the node's cgroups and kills all processes in them.
    pub fn clear(&self) -> Result<(), cgroup::Error> {
        self.server.stop();
        self.tree.clear()
    }

    /// Restarts the fork server when it has ended, so that the next start does not wait for it. Removes the links that ended runs
    /// no longer need.
    pub async fn maintain(self: Arc<Self>) {
        loop {
            tick(CHECK_INTERVAL).await;
            let containers = self.clone();
            let check = move || {
                let server = containers.server.ensure_running().map_err(|error| error.to_string());
                server.and(containers.networks.remove_lingering().map_err(|error| error.to_string()))
            };
            if let Ok(Err(error)) = spawn_blocking(check).await {
                tracing::warn!("{error}");
            }
        }
    }
}
