//! Operations that `covey init`, `covey join` and the package perform on a data directory while its agent is
//! not running.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    path::Path,
    time::Duration,
};

use agent_member::{
    dir::{DataDir, IDENTITY, read_json},
    identity::Identity,
    join,
};
use agent_node::{machine::orphans, network::mesh, runner::TaskFiles, storage::mirrors};
use gossip::{token::Token, transport::Invitation};
use oci::{
    bundle::{Bundle, bundles_in},
    cgroup::OtherNode,
    container::LiveRun,
};
use sys::os::Context as _;

use super::{AgentError, duplicate_node, open};
use crate::config::Config;

/// Reads the identity of the node in a data directory, even while its agent is running. Returns `None` if the
/// directory belongs to no cell.
///
/// # Errors
/// Fails if the identity cannot be read.
pub fn node_in(data: &Path) -> Result<Option<Identity>, AgentError> {
    Ok(read_json(&data.join(IDENTITY), "an identity")?)
}

/// Does the part of an agent's start that can be refused: it creates or joins the cell, unless the directory has a node.
///
/// # Errors
/// The port is in use, the cell refuses the node, or another agent has its key.
pub async fn enter_cell(config: &Config, dir: &DataDir) -> Result<Identity, AgentError> {
    // Check the port before using the token, or the cell would gain a member that cannot start.
    if mesh::held_address(dir.path()).is_none_or(|held| held.port() != config.listen.port()) {
        UdpSocket::bind(config.listen).map_err(|source| AgentError::Port { addr: config.listen, source })?;
    }
    let identity = open::enter(config, dir).await?;
    duplicate_node::refuse(dir, &identity).await?;
    Ok(identity)
}

/// Joins the cell through the member that has sent `invitation`, and frees the port for the agent.
///
/// # Errors
/// The cell refuses the node, or the member no longer responds.
pub async fn accept_invitation(
    config: &Config,
    dir: &DataDir,
    invitation: Invitation,
    token: &Token,
) -> Result<Identity, AgentError> {
    let name = config.name.as_deref();
    let cell = config.cell.as_deref();
    let inviter = [invitation.from.to_string()];
    let joined =
        join::join_from(Some(&invitation), dir, &inviter, token, name, cell, open::warn_of_retry).await;
    invitation.release_port().await;
    Ok(joined?)
}

/// The address that a new node's agent advertises unless one is configured.
pub fn detected_address(config: &Config, identity: &Identity) -> SocketAddr {
    open::reachable(config.listen, &identity.members)
}

/// Returns the bundles of all running containers.
pub fn live_runs(dir: &DataDir) -> Vec<Bundle> {
    bundles_in(&dir.join("bundles")).filter(|run| matches!(LiveRun::find(run), Ok(Some(_)))).collect()
}

/// Stops the node's containers, and removes everything that the node has outside its directory: cgroups, the
/// DNS responder, the mesh, packet rules, and files in `/run`. To the next agent, this looks like a power failure.
///
/// Blocks, and returns the number of containers.
///
/// # Errors
/// The message says what could not be removed.
pub fn end_tasks(dir: &DataDir) -> io::Result<usize> {
    let Some(Identity { node, .. }) = Identity::read(dir).map_err(io::Error::other)? else {
        return Ok(0);
    };
    let runs = live_runs(dir);
    let cgroups = OtherNode::find(&node.to_string());
    if let Some(cgroups) = &cgroups {
        cgroups.stop_containers(orphans::GRACE_PERIOD);
    }
    let stopped = mirrors::stop_all(dir.path());
    if let Some(cgroups) = &cgroups {
        cgroups.terminate(Duration::ZERO).map_err(io::Error::other)?;
    }
    // Remove the exit records, because a batch task that exits with code 0 on SIGTERM has not succeeded.
    let removed =
        runs.iter().try_for_each(Bundle::remove_exit_record).and_then(|()| TaskFiles::remove_all(node));
    removed.context("cannot remove the files of runs")?;
    mesh::stop(dir.path());
    orphans::remove_network(node)?;
    duplicate_node::EpochFile::remove(node);
    stopped.context("cannot stop the mirrors")?;
    Ok(runs.len())
}
