//! Stops the traffic of containers while the packet rules are missing.
//!
//! The rules give each arriving packet of the cell the mark [`SCREENED_MARK`]. IPsec policies, which
//! `nft flush ruleset` does not touch, block the packets from and to the node's blocks that lack it. Four policies
//! cover a whole block, so the start of a container costs nothing. `ip xfrm policy` lists them.
//!
//! Routing rules could not do this: they come after the delivery to the node's own addresses, and they also apply
//! to the reverse path check, which sees no mark. The kernel exempts the loopback interface from IPsec policies.

use std::io;

use ipnet::Ipv4Net;
use netlink_packet_core::NLM_F_DUMP;
use netlink_sys::protocols::NETLINK_XFRM;
use sys::os::tolerate;

use crate::{
    links::CHANGE,
    netlink::{Raw, Socket, add_attribute},
    routes::metric,
    settings::SCREENED_MARK,
};

// The numbers of `linux/xfrm.h`.
const DELETE_POLICY: u16 = 0x14;
const GET_POLICY: u16 = 0x15;
const UPDATE_POLICY: u16 = 0x19;
const MARK_ATTRIBUTE: u16 = 21;
const INPUT: u8 = 0;
const FORWARD: u8 = 2;
const BLOCK: u8 = 1;

// The layout of `struct xfrm_userpolicy_info`, which begins with a `struct xfrm_selector`.
const DESTINATION: End = End { address: 0, prefix_length: 42 };
const SOURCE: End = End { address: 16, prefix_length: 43 };
const FAMILY: usize = 40;
const SELECTOR_BYTES: usize = 56;
const PRIORITY: usize = 152;
const DIRECTION: usize = 160;
const ACTION: usize = 161;
const POLICY_BYTES: usize = 168;

/// Where a selector has one of its two networks.
struct End {
    address: usize,
    prefix_length: usize,
}

/// A policy without its attributes. Its priority tells which agent it belongs to.
struct Policy([u8; POLICY_BYTES]);

impl Policy {
    fn new(node: u64, block: Ipv4Net, end: &End, direction: u8) -> Policy {
        let mut bytes = [0; POLICY_BYTES];
        bytes[end.address..][..4].copy_from_slice(&block.network().octets());
        bytes[end.prefix_length] = block.prefix_len();
        bytes[FAMILY..][..2].copy_from_slice(&(libc::AF_INET as u16).to_ne_bytes());
        bytes[PRIORITY..][..4].copy_from_slice(&metric(node).to_ne_bytes());
        bytes[DIRECTION] = direction;
        bytes[ACTION] = BLOCK;
        Policy(bytes)
    }

    fn belongs_to(&self, node: u64) -> bool {
        self.0[PRIORITY..].starts_with(&metric(node).to_ne_bytes()) && self.0[ACTION] == BLOCK
    }

    /// Returns the `struct xfrm_userpolicy_id` that names this policy.
    fn id(&self) -> Vec<u8> {
        [&self.0[..SELECTOR_BYTES], &[0, 0, 0, 0, self.0[DIRECTION], 0, 0, 0]].concat()
    }
}

/// Builds a request about a policy for the packets that lack the mark.
fn request(kind: u16, mut content: Vec<u8>) -> Raw {
    let value_and_mask = [0, SCREENED_MARK].map(u32::to_ne_bytes);
    add_attribute(&mut content, MARK_ATTRIBUTE, value_and_mask.as_flattened());
    Raw { kind, content }
}

/// Makes the node's policies cover exactly these blocks. The rules that set the mark must already be in force.
pub(crate) fn cover(node: u64, blocks: &[Ipv4Net]) -> io::Result<()> {
    let mut wanted = Vec::new();
    for &block in blocks {
        for end in [SOURCE, DESTINATION] {
            wanted.extend([INPUT, FORWARD].map(|direction| Policy::new(node, block, &end, direction)));
        }
    }
    let mut socket = match Socket::open(NETLINK_XFRM) {
        // A kernel without IPsec has no policies to remove.
        Err(_) if blocks.is_empty() => return Ok(()),
        opened => opened?,
    };
    let mut present = Vec::new();
    socket.ask(Raw { kind: GET_POLICY, content: Vec::new() }, NLM_F_DUMP, |found| {
        let policy = found.content.first_chunk().copied().map(Policy);
        present.extend(policy.filter(|policy| policy.belongs_to(node)).map(|policy| policy.id()));
    })?;
    for missing in wanted.iter().filter(|policy| !present.contains(&policy.id())) {
        socket.change(CHANGE, request(UPDATE_POLICY, missing.0.to_vec()))?;
    }
    for stale in present.into_iter().filter(|id| wanted.iter().all(|policy| policy.id() != *id)) {
        tolerate(libc::ENOENT, socket.change(CHANGE, request(DELETE_POLICY, stale)))?;
    }
    Ok(())
}
