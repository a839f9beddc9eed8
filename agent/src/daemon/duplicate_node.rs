//! Prevents two agents from running with the same identity (PROTOCOL restored-directory).
//!
//! An agent with a copied data directory refuses to start while the original node is running. If it only
//! detects the original later, it exits then.
//!
//! A directory that was restored from a backup while its containers kept running is recognised by its epoch,
//! which the machine also stores until it is powered off.

use std::{
    fs, io,
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
};

use agent_member::{
    dir::{self, DataDir},
    identity::Identity,
    settings::SOCKET,
};
use agent_node::network::mesh;
use gossip::transport;
use model::ids::NodeId;

use super::AgentError;
use crate::config::Config;

/// `DIR/address.json`: the last address of this node, or of the node whose directory was copied.
fn path(dir: &DataDir) -> PathBuf {
    dir.join("address.json")
}

/// Refuses to start while an agent with the same key answers at the last address of the directory's node.
pub(super) async fn refuse(dir: &DataDir, identity: &Identity) -> Result<(), AgentError> {
    // An unreadable file is ignored: the other nodes also detect a duplicate, but later.
    let Some(last) = dir::read_json::<SocketAddr>(&path(dir), "an address").ok().flatten() else {
        return Ok(());
    };
    if is_free(last) || is_held_by_own_mesh(dir, last) {
        return Ok(());
    }
    match transport::duplicate_at(last, &identity.credentials()?).await {
        Ok(Some(_)) => Err(AgentError::DuplicateNode { dir: dir.path().to_path_buf(), addr: last }),
        Ok(None) => Ok(()),
        Err(error) => {
            tracing::debug!("cannot check whether this node runs elsewhere: {error}");
            Ok(())
        }
    }
}

/// Whether this is an address of this machine on which no process listens.
fn is_free(addr: SocketAddr) -> bool {
    UdpSocket::bind(addr).is_ok()
}

/// Whether this directory's mesh keeps the address open. No agent responds there, because this process has locked
/// the directory.
fn is_held_by_own_mesh(dir: &DataDir, addr: SocketAddr) -> bool {
    let Some(held) = mesh::held_address(dir.path()) else { return false };
    let is_local = is_free(SocketAddr::new(addr.ip(), 0));
    held == addr || (held.ip().is_unspecified() && held.port() == addr.port() && is_local)
}

/// Stores the address to check at the next start: either this agent's own, or that of the duplicate node that
/// is making it exit.
pub(super) fn remember(dir: &DataDir, addr: SocketAddr) -> Result<(), AgentError> {
    Ok(dir::write_json(&path(dir), &addr)?)
}

/// The file `/run/covey/NODE.epoch` next to the socket, which holds the last epoch. Like the containers, it
/// does not survive a reboot.
pub(super) struct EpochFile(PathBuf);

impl EpochFile {
    /// Returns `None` for a throw-away cell, which is never restarted.
    pub(super) fn new(config: &Config, identity: &Identity) -> Option<EpochFile> {
        let run = config.socket.parent().unwrap_or(Path::new("."));
        (!config.dev).then(|| EpochFile(run.join(format!("{}.epoch", identity.node))))
    }

    /// Removes the epoch file of a node that uses the default socket, once its containers are gone.
    pub(super) fn remove(node: NodeId) {
        // The file may not exist, and a leftover one disappears at the next reboot.
        let _ = fs::remove_file(Path::new(SOCKET).with_file_name(format!("{node}.epoch")));
    }

    /// The last epoch that the machine has stored, or 0.
    pub(super) fn known(&self) -> u64 {
        fs::read_to_string(&self.0).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }

    pub(super) fn remember(&self, epoch: u64) -> Result<(), AgentError> {
        let new = self.0.with_extension("new");
        let path = self.0.clone();
        let write = || fs::write(&new, format!("{epoch}\n")).and_then(|()| fs::rename(&new, &path));
        write().map_err(|source: io::Error| AgentError::Io { what: "write", path: path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_life_is_known_until_the_machine_is_switched_off() {
        let run = tempfile::tempdir().unwrap();
        let epoch = EpochFile(run.path().join("0.epoch"));
        assert_eq!(epoch.known(), 0);
        epoch.remember(7).unwrap();
        assert_eq!(epoch.known(), 7);
        fs::write(run.path().join("0.epoch"), "garbage").unwrap();
        assert_eq!(epoch.known(), 0);
    }

    #[tokio::test]
    async fn a_copy_does_not_begin_while_its_node_runs() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        let identity = Identity::open(&dir, Some("n1"), Some("c")).unwrap();
        refuse(&dir, &identity).await.unwrap();

        let listen = "127.0.0.1:0".parse().unwrap();
        let (running, _events) =
            transport::Transport::bind(listen, &identity.credentials().unwrap()).unwrap();
        let addr = running.local_addr().unwrap();
        remember(&dir, addr).unwrap();
        let error = refuse(&dir, &identity).await.unwrap_err().to_string();
        assert!(error.contains(&addr.to_string()) && error.contains("has the same key"), "{error}");

        // Another node uses the address now.
        let elsewhere = tempfile::tempdir().unwrap();
        let other = Identity::open(&DataDir::open(elsewhere.path()).unwrap(), Some("n2"), Some("d")).unwrap();
        let (there, _events) = transport::Transport::bind(listen, &other.credentials().unwrap()).unwrap();
        remember(&dir, there.local_addr().unwrap()).unwrap();
        refuse(&dir, &identity).await.unwrap();
    }
}
