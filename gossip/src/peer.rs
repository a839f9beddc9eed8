//! A member's identity in SWIM: its id, its address and its epoch.

use std::{fmt, net::SocketAddr};

use model::{ids::NodeId, util::shared_map::SharedMap};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A member of the cell. Each packet contains several peers, so the postcard encoding is kept to at most 64
/// bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Peer {
    #[serde(with = "eight_bytes")]
    #[schemars(with = "NodeId")]
    pub id: NodeId,
    /// How many times the node's agent has started, as stored on its disk. A higher epoch supersedes a lower
    /// one, regardless of the address.
    pub epoch: u64,
    /// How many times the node has rejoined in this epoch after being wrongly declared dead.
    pub rejoins: u32,
    /// The address that the node listens on.
    #[schemars(with = "String")]
    pub addr: SocketAddr,
}

/// The live members other than this node. A clone is cheap, and so is finding the changes since a clone.
pub type Members = SharedMap<NodeId, Peer>;

/// Stands for any node that listens on an address. No real node has this id, since ids are hashes.
const UNKNOWN_ID: NodeId = NodeId(0);

impl Peer {
    /// Creates the identity of a node that has not had to rejoin in this epoch.
    pub fn new(id: NodeId, addr: SocketAddr, epoch: u64) -> Peer {
        Peer { id, epoch, rejoins: 0, addr }
    }

    /// Creates a placeholder for whichever node listens on `addr`. It is only used as the target of
    /// announcements and never becomes a member.
    pub fn unknown_at(addr: SocketAddr) -> Peer {
        Peer::new(UNKNOWN_ID, addr, 0)
    }

    /// Returns the sender of a membership datagram, which is the first field of its header.
    pub(crate) fn sender_of(datagram: &[u8]) -> Option<Peer> {
        postcard::take_from_bytes::<Peer>(datagram).ok().map(|(sender, _)| sender)
    }

    /// Returns the node's id, or `None` for a placeholder created by `unknown_at`.
    pub fn known_id(&self) -> Option<NodeId> {
        (self.id != UNKNOWN_ID).then_some(self.id)
    }

    /// Returns a key that orders the identities of one node; the greatest wins. The address only breaks ties
    /// between two processes with the same private key.
    pub(crate) fn order(&self) -> (u64, u32, SocketAddr) {
        (self.epoch, self.rejoins, self.addr)
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.known_id() {
            Some(id) => write!(f, "{id} at {}", self.addr),
            None => write!(f, "the node at {}", self.addr),
        }
    }
}

impl foca::Identity for Peer {
    type Addr = NodeId;

    fn renew(&self) -> Option<Peer> {
        Some(Peer { rejoins: self.rejoins.checked_add(1)?, ..*self })
    }

    fn addr(&self) -> NodeId {
        self.id
    }

    fn win_addr_conflict(&self, adversary: &Peer) -> bool {
        self.order() > adversary.order()
    }
}

/// Encodes a node id as eight fixed bytes. Ids are random, so a varint would need ten bytes and the text form
/// seventeen.
mod eight_bytes {
    use super::NodeId;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(id: &NodeId, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { id.serialize(to) } else { id.0.to_be_bytes().serialize(to) }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<NodeId, D::Error> {
        if from.is_human_readable() {
            return NodeId::deserialize(from);
        }
        <[u8; 8]>::deserialize(from).map(|bytes| NodeId(u64::from_be_bytes(bytes)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use foca::Identity;

    #[test]
    fn small_on_the_wire() {
        let v4 = Peer::new(NodeId(u64::MAX), "10.0.0.1:7946".parse().unwrap(), 300);
        assert_eq!(postcard::to_vec(&v4).unwrap().len(), 18);
        let addr = "[2001:db8::1]:65535".parse().unwrap();
        let longest = Peer { id: NodeId(u64::MAX), epoch: u64::MAX, rejoins: u32::MAX, addr };
        let bytes = postcard::to_vec(&longest).unwrap();
        assert!(bytes.len() <= 64, "{} bytes", bytes.len());
        assert_eq!(postcard::from_bytes::<Peer>(&bytes).unwrap(), longest);
    }

    #[test]
    fn a_later_life_wins_wherever_it_is() {
        let old = Peer::new(NodeId(1), "10.0.0.9:1".parse().unwrap(), 1);
        let renewed = old.renew().unwrap();
        let restarted = Peer::new(NodeId(1), "10.0.0.1:1".parse().unwrap(), 2);
        assert!(renewed.win_addr_conflict(&old) && !old.win_addr_conflict(&renewed));
        assert!(restarted.win_addr_conflict(&renewed) && !renewed.win_addr_conflict(&restarted));
        // A copied data directory: one of the two wins, the same one on all members.
        let copy = Peer { addr: "10.0.0.2:1".parse().unwrap(), ..old };
        assert_ne!(copy.win_addr_conflict(&old), old.win_addr_conflict(&copy));
        assert_eq!(old.addr(), restarted.addr());
    }
}
