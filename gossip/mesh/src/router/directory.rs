//! The peers file, indexed for the look-ups that each packet needs.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
};

use ipnet::Ipv4Net;

use super::path::canonical;
use crate::{
    keys::PublicKey,
    peers::{Peer, Peers},
};

pub(super) struct Directory {
    file: Peers,
    /// The ledger ensures that blocks do not overlap.
    by_block: BTreeMap<Ipv4Net, PublicKey>,
    by_address: BTreeMap<SocketAddr, PublicKey>,
}

impl Directory {
    pub(super) fn new(file: Peers) -> Directory {
        let mut by_block = BTreeMap::new();
        let mut by_address = BTreeMap::new();
        for (key, peer) in &file.peers {
            by_block.extend(peer.blocks.iter().map(|block| (block.trunc(), *key)));
            by_address.insert(canonical(peer.address), *key);
        }
        Directory { file, by_block, by_address }
    }

    pub(super) fn peer(&self, key: &PublicKey) -> Option<&Peer> {
        self.file.peers.get(key)
    }

    /// The peer that listens on `address`. This is only a hint, because source addresses can be forged.
    pub(super) fn peer_at(&self, address: SocketAddr) -> Option<PublicKey> {
        self.by_address.get(&canonical(address)).copied()
    }

    /// The peer whose blocks contain `address`.
    pub(super) fn owner(&self, address: Ipv4Addr) -> Option<PublicKey> {
        let (block, key) = self.by_block.range(..=Ipv4Net::from(address)).next_back()?;
        block.contains(&address).then_some(*key)
    }

    pub(super) fn is_own(&self, address: Ipv4Addr) -> bool {
        self.file.blocks.iter().any(|block| block.contains(&address))
    }
}
