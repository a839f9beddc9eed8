//! The addresses of the cell's network (docs/networking.md).
//!
//! A cell has one or more *ranges* of 65,536 addresses. The ledger divides them into *blocks* of 256 and assigns
//! each block to a node, which allocates its addresses to tasks without asking anybody.

use std::net::{Ipv4Addr, SocketAddr};

pub use ipnet::{IpNet, Ipv4Net};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// The prefix length of a range.
pub const RANGE_PREFIX: u8 = 16;
/// The prefix length of a block.
pub const BLOCK_PREFIX: u8 = 24;
/// The number of addresses in a block that tasks can have.
pub const TASKS_PER_BLOCK: usize = 253;
/// The maximum number of active blocks of a node. It allows twice as many addresses as a node can have tasks.
pub const MAX_BLOCKS: usize = 16;
/// The maximum number of routes that a node reports.
pub const MAX_ROUTES: usize = 64;
/// The maximum number of its machine's addresses that a node reports.
pub const MAX_MACHINE_ADDRESSES: usize = 64;
/// The maximum number of relays of a node, and of the outer addresses that they observe.
pub const MAX_RELAYS: usize = 2;

/// Returns the block that contains `address`.
pub fn block_of(address: Ipv4Addr) -> Ipv4Net {
    Ipv4Net::new_assert(address, BLOCK_PREFIX).trunc()
}

/// Returns the range that contains `block`.
pub fn range_of(block: Ipv4Net) -> Ipv4Net {
    Ipv4Net::new_assert(block.addr(), RANGE_PREFIX).trunc()
}

/// Returns the first address of a block, which belongs to the block's node.
pub fn node_address(block: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(block.network().to_bits() | 1)
}

/// Returns the addresses of a block that tasks can have.
pub fn task_addresses(block: Ipv4Net) -> impl Iterator<Item = Ipv4Addr> {
    block.hosts().skip(1)
}

/// Whether two networks have an address in common.
pub fn overlaps(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other) || other.contains(&one)
}

/// The blocks of a node.
#[serde_with::apply(Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocks {
    /// The blocks from which the node allocates addresses, oldest first.
    pub active: Vec<Ipv4Net>,
    /// Blocks from before a change of the cell's range. Their tasks keep their addresses until they restart.
    pub retired: Vec<Ipv4Net>,
}

impl Blocks {
    /// The active blocks, followed by the retired ones.
    pub fn all(&self) -> impl Iterator<Item = Ipv4Net> {
        self.active.iter().chain(&self.retired).copied()
    }

    /// Whether `address` is in one of the blocks.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.all().any(|block| block.contains(&address))
    }

    /// The node's own address in the cell's network, or `None` if it has no block yet.
    pub fn mesh_address(&self) -> Option<Ipv4Addr> {
        self.all().next().map(node_address)
    }
}

/// What a node reports about its part of the cell's network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeNetwork {
    /// The node's public WireGuard key, as 64 hex digits.
    pub mesh_key: String,
    /// The machine's own routes to private networks, which new blocks must not overlap. At most [`MAX_ROUTES`].
    #[schemars(with = "Vec<String>")]
    pub routes: Vec<Ipv4Net>,
    /// The machine's own addresses, at which the network policy restricts tasks. At most [`MAX_MACHINE_ADDRESSES`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub addresses: Vec<Ipv4Addr>,
    /// How many active blocks the node needs. Every node gets at least one.
    pub wanted_blocks: usize,
    /// The retired blocks in which the node has no task left, and which it gives back.
    #[schemars(with = "Vec<String>")]
    pub emptied_blocks: Vec<Ipv4Net>,
    /// Why tasks with a private network cannot run on the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<NetworkProblem>,
}

/// How other nodes can reach a node. The default describes an open node, which needs no help.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Reach {
    /// Whether the node is known to be behind a router or firewall that drops unsolicited packets.
    pub is_closed: bool,
    /// The addresses from which the node's relays receive its packets.
    #[schemars(with = "Vec<String>")]
    pub outer_addresses: Vec<SocketAddr>,
    /// The open nodes that forward packets to this node.
    pub relays: Vec<NodeId>,
    /// Whether the node's router is known to choose a new port for each destination.
    pub has_random_ports: bool,
}

impl Reach {
    /// Whether there is nothing to publish.
    pub fn is_default(&self) -> bool {
        *self == Reach::default()
    }

    /// Whether the node's own address may be useless to others. That includes an open node behind NAT.
    pub fn is_behind_router(&self) -> bool {
        self.is_closed || !self.outer_addresses.is_empty()
    }

    /// Returns a copy whose lists have at most [`MAX_RELAYS`] items.
    pub fn bounded(&self) -> Reach {
        Reach {
            outer_addresses: self.outer_addresses.iter().copied().take(MAX_RELAYS).collect(),
            relays: self.relays.iter().copied().take(MAX_RELAYS).collect(),
            ..*self
        }
    }
}

/// Why a node cannot take part in the cell's network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct NetworkProblem {
    /// What is wrong, as a clause that names the node: `n4 has no /dev/net/tun`.
    pub text: String,
    /// What the operator should do.
    pub hint: String,
}
