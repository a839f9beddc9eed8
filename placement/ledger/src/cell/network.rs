//! Assigns blocks of task addresses to nodes, and records the keys with which nodes encrypt their traffic.

use std::{collections::BTreeSet, net::Ipv4Addr};

use model::{
    error::Refusal,
    ids::NodeId,
    network::{
        BLOCK_PREFIX, Blocks, Ipv4Net, MAX_BLOCKS, MAX_MACHINE_ADDRESSES, MAX_ROUTES, NodeNetwork,
        RANGE_PREFIX, Reach, overlaps, range_of,
    },
    util::fnv::fnv1a,
};
use serde::{Deserialize, Serialize};

use super::roster::no_node;
use crate::{Answer, Ledger, answer::UNCHANGED};

const BLOCKS_PER_RANGE: usize = 1 << (BLOCK_PREFIX - RANGE_PREFIX);
const KEY_DIGITS: usize = 64;
/// Probes and relayed packets name a node by this many leading digits of its key.
const KEY_ID_DIGITS: usize = 16;
/// The shared address space of RFC 6598, which is as good as a private network.
const SHARED_SPACE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// The ranges from which the ledger assigns blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CellNetwork {
    /// Oldest first. The ledger adds a range when the others are full.
    pub ranges: Vec<Ipv4Net>,
    /// The block that was assigned last. The search continues after it, so that the block of a removed node is
    /// reused as late as possible.
    pub last_block: Option<Ipv4Net>,
}

/// A member's part of the cell's network.
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberNetwork {
    /// The node's public WireGuard key as 64 hex digits, or empty before its first report.
    pub mesh_key: String,
    pub blocks: Blocks,
    /// The machine's own routes, which new blocks avoid.
    pub routes: Vec<Ipv4Net>,
    /// The machine's own addresses, at which the network policy restricts tasks.
    pub addresses: Vec<Ipv4Addr>,
    /// What the node last published about how it can be reached.
    #[serde(skip_serializing_if = "Reach::is_default")]
    pub reach: Reach,
}

impl Ledger {
    /// Whether a member is known to be behind a router or firewall that drops unsolicited packets.
    pub fn is_closed(&self, node: NodeId) -> bool {
        self.roster.get(&node).is_some_and(|member| member.network.reach.is_closed)
    }

    /// Whether some members may be unable to reach each other directly: one is behind a router, or they use
    /// different versions of IP.
    pub fn needs_relays(&self) -> bool {
        let addresses = || self.roster.values().filter_map(|member| member.addr.as_deref());
        let is_ipv6 = |address: &str| address.starts_with('[');
        self.roster.values().any(|member| member.network.reach.is_behind_router())
            || (addresses().any(is_ipv6) && !addresses().all(is_ipv6))
    }

    /// Records how a node can be reached.
    pub(crate) fn record_reach(&mut self, node: NodeId, reach: &Reach) -> Result<Answer, Refusal> {
        let own = &mut self.roster.get_mut(&node).ok_or_else(|| no_node(node))?.network;
        let before = std::mem::replace(&mut own.reach, reach.bounded());
        Ok(Answer::done(before != own.reach))
    }

    /// The ranges in which tasks may have addresses, including those that an admin has replaced.
    pub fn ranges_in_use(&self) -> BTreeSet<Ipv4Net> {
        let blocks = self.roster.values().flat_map(|member| member.network.blocks.all());
        blocks.map(range_of).collect()
    }

    /// Whether `Command::Network` with this report would change the ledger.
    pub fn is_network_news(&self, node: NodeId, report: &NodeNetwork) -> bool {
        let Some(own) = self.roster.get(&node).map(|member| &member.network) else { return false };
        let is_new = own.mesh_key != report.mesh_key
            || own.routes != reported_routes(report)
            || own.addresses != reported_addresses(report)
            || own.blocks.retired.iter().any(|block| report.emptied_blocks.contains(block))
            || own.blocks.active.len() < wanted_blocks(report) && self.free_block().is_some();
        is_new && self.is_usable_key(node, &report.mesh_key)
    }

    /// Whether `key` is well-formed, and no other node's key begins in the same way. A node that claimed the
    /// key of another, or only its beginning, could cut that node off.
    fn is_usable_key(&self, node: NodeId, key: &str) -> bool {
        key.len() == KEY_DIGITS
            && key.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
            && self.roster.iter().all(|(id, member)| {
                *id == node || member.network.mesh_key.get(..KEY_ID_DIGITS) != key.get(..KEY_ID_DIGITS)
            })
    }

    /// Records a node's key, routes and addresses, and assigns the blocks that it needs.
    pub(crate) fn record_network(&mut self, node: NodeId, report: &NodeNetwork) -> Result<Answer, Refusal> {
        if !self.is_network_news(node, report) {
            return Ok(UNCHANGED);
        }
        let own = &mut self.roster.get_mut(&node).ok_or_else(|| no_node(node))?.network;
        own.mesh_key.clone_from(&report.mesh_key);
        own.routes = reported_routes(report).to_vec();
        own.addresses = reported_addresses(report).to_vec();
        own.blocks.retired.retain(|block| !report.emptied_blocks.contains(block));
        for _ in own.blocks.active.len()..wanted_blocks(report) {
            self.assign_block(node);
        }
        Ok(Answer::done(true))
    }

    /// Checks that an admin may move the cell to `range`.
    pub(crate) fn check_range(&self, range: Ipv4Net) -> Result<(), Refusal> {
        let is_private = range.addr().is_private() || SHARED_SPACE.contains(&range);
        if range.prefix_len() != RANGE_PREFIX || range != range.trunc() || !is_private {
            return Err(Refusal::invalid(format_args!("{range} cannot be the range of a cell"))
                .with_hint("use a private /16 network, such as 10.61.0.0/16"));
        }
        if self.network.ranges == [range] {
            return Ok(());
        }
        if self.ranges_in_use().contains(&range) {
            return Err(Refusal::conflict(
                format_args!("nodes still have addresses in {range} from before the last change"),
                "choose another range",
            ));
        }
        for member in self.roster.values() {
            if let Some(&route) = member.network.routes.iter().find(|route| overlaps(**route, range)) {
                let node = member.name.clone();
                let free = self.free_range();
                let hint = match free {
                    Some(free) => format!("{free} is free on all nodes"),
                    None => "remove that route, or choose another range".into(),
                };
                return Err(Refusal::conflict(
                    format_args!("{range} overlaps the route {route} of {node}"),
                    &hint,
                ));
            }
        }
        Ok(())
    }

    /// Replaces the cell's ranges, and returns whether that is a change. Nodes keep their old blocks until the
    /// tasks in them have restarted, and get new blocks with their next reports.
    pub(crate) fn set_range(&mut self, range: Ipv4Net) -> bool {
        if self.network.ranges == [range] {
            return false;
        }
        self.network = CellNetwork { ranges: [range].into(), last_block: None };
        for node in self.roster.keys().copied().collect::<Vec<_>>() {
            if let Some(member) = self.roster.get_mut(&node) {
                let Blocks { active, retired } = &mut member.network.blocks;
                retired.append(active);
            }
        }
        true
    }

    fn assign_block(&mut self, node: NodeId) {
        let Some(block) = self.free_block() else { return };
        if !self.network.ranges.contains(&range_of(block)) {
            self.network.ranges.push(range_of(block));
        }
        self.network.last_block = Some(block);
        if let Some(member) = self.roster.get_mut(&node) {
            member.network.blocks.active.push(block);
        }
    }

    /// Returns the block to assign next. It is in a new range if the present ones are full.
    fn free_block(&self) -> Option<Ipv4Net> {
        // A worker must not be able to exhaust the addresses by reporting routes.
        let trusted = || self.full_nodes().flat_map(|(_, member)| &member.network.routes).copied().collect();
        self.block_outside(self.node_routes()).or_else(|| self.block_outside(trusted()))
    }

    fn block_outside(&self, all_routes: BTreeSet<Ipv4Net>) -> Option<Ipv4Net> {
        let taken: BTreeSet<Ipv4Net> =
            self.roster.values().flat_map(|member| member.network.blocks.all()).collect();
        // A route that covers a whole range is reported as a problem of its node, and blocks nothing here.
        let mut routes = all_routes.clone();
        routes.retain(|route| route.prefix_len() > RANGE_PREFIX);
        let is_free =
            |block: &Ipv4Net| !taken.contains(block) && !routes.iter().any(|route| overlaps(*route, *block));
        let mut all: Vec<Ipv4Net> =
            self.network.ranges.iter().flat_map(|range| self.blocks_of(*range)).collect();
        let last = all.iter().position(|block| Some(*block) == self.network.last_block);
        all.rotate_left(last.map_or(0, |position| position + 1));
        all.into_iter().find(is_free).or_else(|| self.blocks_of(self.range_outside(all_routes)?).next())
    }

    /// Returns the blocks of a range. Each cell starts at another one, so that two small cells on one machine
    /// rarely collide even if they have chosen the same range.
    fn blocks_of(&self, range: Ipv4Net) -> impl Iterator<Item = Ipv4Net> + use<> {
        let first = (self.seed() >> 32) as usize % BLOCKS_PER_RANGE;
        range.subnets(BLOCK_PREFIX).into_iter().flat_map(Iterator::cycle).skip(first).take(BLOCKS_PER_RANGE)
    }

    /// Returns a range that the cell does not use and that overlaps no route of any node.
    pub fn free_range(&self) -> Option<Ipv4Net> {
        self.range_outside(self.node_routes())
    }

    fn range_outside(&self, mut taken: BTreeSet<Ipv4Net>) -> Option<Ipv4Net> {
        let range = |first, second| Ipv4Net::new_assert(Ipv4Addr::new(first, second, 0, 0), RANGE_PREFIX);
        // The gaps are the defaults of k3s, Podman and Kubernetes. Google Cloud uses 10.128.0.0/9.
        let numbers = (16..=127).filter(|number| !matches!(number, 42 | 43 | 88 | 96..=111));
        let mut usual: Vec<Ipv4Net> = numbers.map(|number| range(10, number)).collect();
        let first = (self.seed() % usual.len() as u64) as usize;
        usual.rotate_left(first);
        // These are for networks that route all of 10.0.0.0/8. Docker takes its networks from the other end.
        let others = (20..=30).rev().map(|number| range(172, number));
        let shared = (64..=95).map(|number| range(100, number));
        taken.extend(self.ranges_in_use());
        taken.extend(&self.network.ranges);
        let is_free = |range: &Ipv4Net| !taken.iter().any(|other| overlaps(*other, *range));
        usual.into_iter().chain(others).chain(shared).find(is_free)
    }

    fn node_routes(&self) -> BTreeSet<Ipv4Net> {
        self.roster.values().flat_map(|member| &member.network.routes).copied().collect()
    }

    fn seed(&self) -> u64 {
        fnv1a(self.cell.iter().flat_map(|cell| cell.id.0.bytes()))
    }
}

fn wanted_blocks(report: &NodeNetwork) -> usize {
    report.wanted_blocks.clamp(1, MAX_BLOCKS)
}

fn reported_routes(report: &NodeNetwork) -> &[Ipv4Net] {
    report.routes.get(..MAX_ROUTES).unwrap_or(&report.routes)
}

fn reported_addresses(report: &NodeNetwork) -> &[Ipv4Addr] {
    report.addresses.get(..MAX_MACHINE_ADDRESSES).unwrap_or(&report.addresses)
}
