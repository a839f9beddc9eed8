//! Why an agent exits, and how it shuts down.

use std::{
    fs::File,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use agent_control::upgrades::{self, Upgrades};
use agent_member::{
    dir::{DataDir, DirError, io_error},
    handles::Handles,
    journal::Journal,
};
use agent_node::{
    discovery,
    machine::orphans::record,
    observe::{measure, recording::history_file},
    runner::Containers,
    storage::volumes::Volumes,
};
use gossip::driver::Driver;
use tokio::{
    sync::Notify,
    task::{AbortHandle, spawn_blocking},
    time::timeout,
};

use super::{AgentError, duplicate_node};

/// Time from SIGTERM to SIGKILL for the containers of a throw-away cell.
const DEV_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The timeout for the final writes to disk. Data that is not written by then is lost.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for the final write of the estimates and the usage history. It is short because both are also
/// saved periodically.
const USAGE_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) enum End {
    /// A signal was received.
    Told,
    /// The process executes the binary at this path.
    Upgrade(PathBuf),
    /// The node was promoted or demoted. The same binary starts again in this process.
    NewRole,
    /// The machine has this new address. The same binary restarts in this process.
    NewAddress(IpAddr),
    /// The disk had failed, and works again. The same binary restarts in this process.
    DiskRepaired,
    /// The node has left its cell.
    Left,
    /// Another agent with this node's key started earlier, at this address.
    DuplicateNode(SocketAddr),
    /// A component of the agent failed for this reason.
    Fault(String),
}

/// The parts of a running agent that must be closed.
pub(super) struct Running {
    pub(super) dir: DataDir,
    /// A locked file that shows that this agent is running.
    pub(super) record: Option<File>,
    /// The service discovery task. It must be aborted, or it would reinstall what the shutdown removes.
    pub(super) discovery: AbortHandle,
    /// The task that serves the local socket.
    pub(super) requests: AbortHandle,
    pub(super) driver: Driver,
    pub(super) handles: Handles,
    pub(super) containers: Arc<Containers>,
    pub(super) upgrades: Arc<Upgrades>,
    /// Notified when this node has left the cell. The agent then stops and ends all remaining containers.
    pub(super) left: Arc<Notify>,
    /// A throw-away cell: no later agent manages its containers.
    pub(super) dev: bool,
}

impl End {
    fn record(&self, journal: &Journal, is_shutting_down: bool) {
        let text = match self {
            End::Told if is_shutting_down => "stopped for the shutdown of the machine",
            End::Told => "stopped on request; containers keep running",
            End::Upgrade(_) => "stopped for an upgrade; containers keep running",
            End::NewRole => "restarting with its new role; containers keep running",
            End::NewAddress(address) => {
                &format!("restarting with the machine's new address {address}; containers keep running")
            }
            End::DiskRepaired => "restarting because its disk works again; containers keep running",
            End::Left => "this node has left the cell",
            End::DuplicateNode(_) => {
                "another agent with this node's key started earlier; the containers here are ended"
            }
            End::Fault(why) => {
                return journal
                    .node("agent_failed", format!("the agent ended: {why}; containers keep running"));
            }
        };
        journal.node("agent_stopped", text.into());
    }
}

impl Running {
    pub(super) async fn end(self, end: End) -> Result<(), AgentError> {
        let Running { dir, record: _locked, driver, handles, containers, dev, .. } = self;
        let Handles { node, cell, journal, .. } = &handles;
        let me = cell.me();
        let store = &containers.store;
        let ledger = &cell.ledger;
        let is_shutting_down = timeout(USAGE_WRITE_TIMEOUT, node.read(|core| core.is_shutting_down())).await;
        end.record(journal, is_shutting_down == Ok(Some(true)));
        let stays = !matches!(end, End::Left | End::DuplicateNode(_)) && !dev;
        if !stays || is_shutting_down == Ok(Some(true)) {
            // The last flushes may need the ledger and the mesh.
            containers.mirrors.shut_down().await;
        }
        // Estimates are saved periodically, so a timeout loses only the latest changes.
        let _ = timeout(USAGE_WRITE_TIMEOUT, measure::learned::save_now(node, store)).await;
        // The usage history is saved periodically, so a timeout loses only the latest samples.
        let _ = timeout(USAGE_WRITE_TIMEOUT, history_file::write(node, store)).await;
        // Any of these components may be the one that failed, so each gets a timeout and the shutdown
        // continues regardless.
        let _ = timeout(WRITE_TIMEOUT, store.flush()).await;
        // The ledger survives a crash, so it does not need a clean shutdown.
        let _ = timeout(WRITE_TIMEOUT, ledger.shutdown()).await;
        // A timeout loses at most the history entries that are not written yet.
        let _ = timeout(WRITE_TIMEOUT, journal.history().close()).await;
        if let End::Left = end {
            // If the announcement fails, the other nodes detect that this one is gone.
            let _ = spawn_blocking(move || driver.leave()).await;
        }
        if !stays || !containers.has_tasks() {
            self.discovery.abort();
            let containers = containers.clone();
            let data = dir.path().to_path_buf();
            let cleared = spawn_blocking(move || {
                // These processes are in the cgroups that `end_all` removes.
                containers.mesh.stop();
                discovery::stop_responder(&data);
                if !stays {
                    containers.end_all(DEV_GRACE_PERIOD);
                }
                if let Err(error) = containers.storage.volumes.unmount_all() {
                    tracing::warn!("cannot unmount the volumes: {error}");
                }
                if let Err(error) = containers.networks.disable() {
                    tracing::debug!("cannot remove the node's packet rules and routes: {error}");
                }
                record::remove(me);
            });
            // This fails only if the cleanup panicked, and the agent is exiting anyway.
            let _ = cleared.await;
        }
        match end {
            End::Told => {
                if stays
                    && !containers.has_tasks()
                    && let Err(error) = containers.clear()
                {
                    // No container runs, so the cgroups are not needed. The next agent creates them again.
                    tracing::debug!("cannot remove the node's cgroups: {error}");
                }
                Ok(())
            }
            End::Upgrade(path) => {
                // The new agent would not reap this child.
                containers.server.stop();
                Err(AgentError::Io { what: "run", source: upgrades::execute(&path, true), path })
            }
            End::NewRole | End::NewAddress(_) | End::DiskRepaired => {
                let path = containers.binary.installed.clone();
                containers.server.stop();
                Err(AgentError::Io { what: "run", source: upgrades::execute(&path, false), path })
            }
            End::Left => Ok(forget_cell(&dir)?),
            // The cell does not know the containers that ran here, and starts their tasks elsewhere. The next
            // start first checks the address of the duplicate node.
            End::DuplicateNode(addr) => {
                duplicate_node::remember(&dir, addr)?;
                Err(AgentError::DuplicateNode { dir: dir.path().to_path_buf(), addr })
            }
            End::Fault(why) => Err(AgentError::Part(why)),
        }
    }
}

/// Removes everything that ties the data directory to the cell that the node has left.
pub(super) fn forget_cell(dir: &DataDir) -> Result<(), DirError> {
    let path = dir.join("volumes");
    let volumes = Volumes::new(path.clone());
    for error in volumes.mount_all() {
        tracing::warn!("{error}");
    }
    volumes.forget_generations().and(volumes.unmount_all()).map_err(io_error("change", &path))?;
    dir.forget_cell()
}
