//! The peers file, through which the agent tells the mesh about the other nodes.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::keys::{PrivateKey, PublicKey};

/// The name of the file in the mesh's directory. It exists only while the node has peers.
pub(crate) const PEERS_FILE: &str = "peers.json";

/// The content of the peers file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peers {
    pub private_key: PrivateKey,
    /// This node's blocks. Packets from peers must be addressed to one of them.
    pub blocks: Vec<Ipv4Net>,
    pub peers: BTreeMap<PublicKey, Peer>,
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub address: SocketAddr,
    /// How often the node's agent has started.
    pub epoch: u64,
    /// The addresses that are routed to the node, and from which it may send.
    pub blocks: Vec<Ipv4Net>,
    /// Workers are never chosen as relays.
    #[serde(default)]
    pub is_worker: bool,
    /// What the node last published about itself. It may be outdated.
    #[serde(default)]
    pub reach: Reach,
}

/// How other nodes can reach a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reach {
    /// Whether the node is known to be behind a router or firewall that drops unsolicited packets.
    pub is_closed: bool,
    /// The addresses from which the node's relays receive its packets. At most two.
    pub outer_addresses: Vec<SocketAddr>,
    /// The open nodes that forward packets to this node. At most two.
    pub relays: Vec<PublicKey>,
    /// Whether the node's router is known to choose a new port for each destination.
    pub has_random_ports: bool,
}

impl Peers {
    /// Reads the file in the mesh's directory.
    pub fn read(dir: &Path) -> io::Result<Peers> {
        Ok(serde_json::from_slice(&fs::read(dir.join(PEERS_FILE))?)?)
    }

    /// Replaces the file atomically. It is not flushed, because the agent writes it again after a power failure.
    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        let path = dir.join(PEERS_FILE);
        if self.peers.is_empty() {
            return if path.exists() { fs::remove_file(path) } else { Ok(()) };
        }
        create_directory(dir)?;
        let new = path.with_extension("new");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        fs::rename(new, path)
    }
}

/// Creates the mesh's directory, but not a data directory that somebody has deleted.
pub(crate) fn create_directory(dir: &Path) -> io::Result<()> {
    if dir.is_dir() { Ok(()) } else { DirBuilder::new().mode(0o700).create(dir) }
}
