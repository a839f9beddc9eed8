//! The settings from which a node's routes and packet rules are built.

use std::{net::Ipv4Addr, ops::RangeInclusive, time::Duration};

use ipnet::Ipv4Net;

/// What containers may reach on the cell's machines besides published ports, service addresses, DNS and ping.
/// The default is nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAccess {
    /// Ports of the machines, for TCP and UDP.
    pub ports: Vec<RangeInclusive<u16>>,
    /// The agent's UDP port. It is blocked regardless of `ports`, including on other machines.
    pub agent_port: Option<u16>,
    /// Whether to allow the cloud metadata service, which hands out the node's own credentials.
    pub metadata: bool,
}

/// The addresses of a node and of its cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The node's mesh address, which is the first address of one of its blocks. The node's own programs connect
    /// to tasks from this address.
    pub address: Ipv4Addr,
    /// The /24 networks from which the node's containers have their addresses.
    pub blocks: Vec<Ipv4Net>,
    /// The networks that contain the blocks of all nodes.
    pub ranges: Vec<Ipv4Net>,
    /// The range of service addresses, such as 240.3.0.0/16.
    pub services: Ipv4Net,
    pub resolver: Option<Resolver>,
}

/// The DNS responder. It listens on its own port, which leaves the node's port 53 free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    /// A part of 127.0.0.0/8 that no other agent on this machine uses. Tasks on the host network query port 53
    /// at any of these addresses, while other tasks query port 53 at their gateway.
    pub addresses: Ipv4Net,
    /// The TCP and UDP port that the responder listens on.
    pub port: u16,
}

/// Returns the next hop of a range's route to the mesh device. No host has this address, and the device ignores it.
/// It lets the packet rules recognise the route.
pub(crate) fn mesh_next_hop(range: Ipv4Net) -> Ipv4Addr {
    range.network()
}

/// The netmask of a block.
pub(crate) const BLOCK_MASK: [u8; 4] = [255, 255, 255, 0];

/// Returns the node's address in the block that contains `address`.
pub(crate) fn gateway(address: Ipv4Addr) -> Ipv4Addr {
    let [a, b, c, _] = address.octets();
    Ipv4Addr::new(a, b, c, 1)
}

/// How long the kernel remembers that a client has sent a packet to a [`crate::Sleeper`].
pub const VISIT_MEMORY: Duration = Duration::from_secs(2);
/// The socket mark (`SO_MARK`) of the agent's own checks, which neither wake a task nor keep it awake. It avoids
/// the bits that Kubernetes and Tailscale use.
pub const CHECK_MARK: u32 = 0x63;
/// The mark of the packets that a [`crate::Trap`] sends.
pub(crate) const REPLAY_MARK: u32 = 0x64;
/// The mark of the connections that a background container on another node has opened.
pub(crate) const BACKGROUND_MARK: u32 = 0x65;
/// The bit in a packet's mark which shows that the rules have seen the packet (see [`crate::interlock`]).
pub(crate) const SCREENED_MARK: u32 = 0x80;

/// Returns the netfilter log group that receives a node's trapped SYNs. Other programs tend to use low numbers.
pub(crate) fn log_group(node: u64) -> u16 {
    node as u16 | 0x8000
}
