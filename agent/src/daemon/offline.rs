//! What `covey init`, `covey join` and the package do with a data directory while its agent does not run.

use std::{net::UdpSocket, path::Path};

use oci::{bundle::Bundle, cgroup::OtherNode, container::LiveRun};

use super::{AgentError, duplicate_node, open};
use crate::{
    config::Config,
    dir::{DataDir, IDENTITY, read_json},
    identity::Identity,
    orphans,
    runner::{TaskFiles, bundles_in},
};

/// The node in a data directory, also while its agent runs. None: it is in no cell.
///
/// # Errors
/// Its identity cannot be read.
pub fn node_in(data: &Path) -> Result<Option<Identity>, AgentError> {
    Ok(read_json(&data.join(IDENTITY), "an identity")?)
}

/// Does the part of an agent's start that can be refused: it creates or joins the cell, unless the directory has a node.
///
/// # Errors
/// The port is in use, the cell refuses the node, or another agent has its key.
pub async fn enter_cell(config: &Config, dir: &DataDir) -> Result<Identity, AgentError> {
    // Before the token is used: the cell would have a member that cannot start.
    UdpSocket::bind(config.listen).map_err(|source| AgentError::Port { addr: config.listen, source })?;
    let identity = open::enter(config, dir).await?;
    duplicate_node::refuse(dir, &identity).await?;
    Ok(identity)
}

/// The runs whose containers run.
pub fn live_runs(dir: &DataDir) -> Vec<Bundle> {
    bundles_in(&dir.join("bundles")).filter(|run| matches!(LiveRun::find(run), Ok(Some(_)))).collect()
}

/// Ends the node's containers, and removes what it has on this machine outside of its directory: cgroups, the DNS responder,
/// packet rules, and files in `/run`. The next agent finds the directory as after a power failure. Returns the number of
/// containers. Blocks.
///
/// # Errors
/// The text says what could not be removed.
pub fn end_tasks(dir: &DataDir) -> Result<usize, String> {
    let Some(Identity { node, .. }) = Identity::read(dir).map_err(|error| error.to_string())? else {
        return Ok(0);
    };
    let runs = live_runs(dir);
    if let Some(cgroups) = OtherNode::find(&node.to_string()) {
        cgroups.terminate(orphans::GRACE_PERIOD).map_err(|error| error.to_string())?;
    }
    // A batch task that answers SIGTERM with the exit code 0 has not succeeded.
    let removed =
        runs.iter().try_for_each(Bundle::remove_exit_record).and_then(|()| TaskFiles::remove_all(node));
    removed.map_err(|error| format!("cannot remove the files of runs: {error}"))?;
    orphans::remove_network(node)?;
    duplicate_node::EpochFile::remove(node);
    Ok(runs.len())
}
