//! Allocates the addresses of a node's blocks to its tasks.
//!
//! Other nodes learn of a change with a delay, which can be long while their agents are down. An address that
//! passed straight to another tenant would let them route connections into a stranger's task. A released address
//! therefore rests for an hour, unless its own index returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use model::{
    ids::JobKey,
    job::network::Group,
    network::{Blocks, Ipv4Net, TASKS_PER_BLOCK, task_addresses},
};
use serde::{Deserialize, Serialize};

/// How long a released address rests before anybody can get it.
const REST_MS: u64 = 3_600_000;
/// How long it rests before its own group or owner can reuse it.
const SHORT_REST_MS: u64 = 3_000;
/// A group with this many resting addresses reuses them, so that short batch tasks do not fill the blocks.
const MAX_RESTING_OF_GROUP: usize = 64;
/// The same ceiling for all groups of an owner together.
const MAX_RESTING_OF_OWNER: usize = 512;
/// Group numbers become the device groups of links. Administrators use the low numbers.
const FIRST_GROUP_NUMBER: u32 = 10_000;

/// The address of a task, and the number by which the node's packet rules know the task's policy group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskAddress {
    pub ip: Ipv4Addr,
    pub group: u32,
}

/// The task that has an address, or had it last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub job: JobKey,
    pub index: u32,
    pub group: Arc<Group>,
    /// Whether the task has volumes on this node, and so is likely to return. Its peers may have stored its
    /// address.
    pub has_volumes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Lease {
    holder: Holder,
    group_number: u32,
    /// In milliseconds since 1970, or `None` while a task has the address.
    released_ms: Option<u64>,
}

impl Lease {
    fn has_rested(&self, ms: u64, wall_ms: u64) -> bool {
        // A time in the future comes from a wrong clock, and must not block the address until then.
        self.released_ms.is_some_and(|released| wall_ms.abs_diff(released) >= ms)
    }
}

/// A node's blocks, and the state of the ledger from which they were read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub blocks: Blocks,
    /// The cell generation, which rises with each recovery.
    pub generation: u64,
    /// The index of the last applied entry.
    pub applied: u64,
}

/// The node's blocks, and the last holder of each address. The agent saves it in the background. The records of
/// the tasks say reliably which addresses are in use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressBook {
    assignment: Assignment,
    leases: BTreeMap<Ipv4Addr, Lease>,
    last_group_number: u32,
}

impl AddressBook {
    /// The book of a node that has these blocks, and has not used them yet.
    pub fn new(active: Vec<Ipv4Net>) -> AddressBook {
        let blocks = Blocks { active, retired: Vec::new() };
        AddressBook { assignment: Assignment { blocks, ..Assignment::default() }, ..AddressBook::default() }
    }

    pub fn blocks(&self) -> &Blocks {
        &self.assignment.blocks
    }

    /// Replaces the blocks, unless `new` is from an older ledger. After a restart, the node's copy of the ledger
    /// can be behind what the node has already seen.
    pub fn assign(&mut self, new: Assignment) {
        let is_newer = (new.generation, new.applied) >= (self.assignment.generation, self.assignment.applied);
        if is_newer && new.blocks != self.assignment.blocks {
            self.leases.retain(|address, lease| lease.released_ms.is_none() || new.blocks.contains(*address));
            self.assignment = new;
        }
    }

    /// Returns the task that has this address, or had it last.
    pub fn holder(&self, address: Ipv4Addr) -> Option<&Holder> {
        self.leases.get(&address).map(|lease| &lease.holder)
    }

    pub(crate) fn is_active(&self, address: Ipv4Addr) -> bool {
        self.blocks().active.iter().any(|block| block.contains(&address))
    }

    /// Allocates an address, or returns `None` if all are in use or resting.
    pub(crate) fn allocate(&mut self, holder: Holder, wall_ms: u64) -> Option<TaskAddress> {
        let ip = self.choose(&holder, wall_ms)?;
        debug_assert!(self.leases.get(&ip).is_none_or(|lease| lease.released_ms.is_some()), "{ip} is in use");
        let known = self.leases.values().find(|lease| lease.holder.group == holder.group);
        let next = self.last_group_number.saturating_add(1).max(FIRST_GROUP_NUMBER);
        let address = TaskAddress { ip, group: known.map_or(next, |lease| lease.group_number) };
        self.hold(address, holder);
        Some(address)
    }

    fn choose(&self, holder: &Holder, wall_ms: u64) -> Option<Ipv4Addr> {
        let is_released =
            |address: &Ipv4Addr, lease: &Lease| lease.released_ms.is_some() && self.is_active(*address);
        let mut released: Vec<_> =
            self.leases.iter().filter(|(address, lease)| is_released(address, lease)).collect();
        released.sort_by_key(|(_, lease)| (lease.holder.has_volumes, lease.released_ms));
        let is_own = |lease: &Lease| lease.holder.job == holder.job && lease.holder.index == holder.index;
        if let Some((address, _)) = released.iter().rfind(|(_, lease)| is_own(lease)) {
            return Some(**address);
        }
        let (rested, resting): (Vec<_>, Vec<_>) =
            released.into_iter().partition(|(_, lease)| lease.has_rested(REST_MS, wall_ms));
        let reuse = |min_resting: usize, is_related: &dyn Fn(&Holder) -> bool| {
            let mut related = resting.iter().filter(|(_, lease)| is_related(&lease.holder));
            let has_enough = related.clone().count() >= min_resting;
            related
                .find(|(_, lease)| has_enough && lease.has_rested(SHORT_REST_MS, wall_ms))
                .map(|(address, _)| **address)
        };
        let of_group = |other: &Holder| other.group == holder.group && !other.has_volumes;
        let mut all = self.blocks().active.iter().flat_map(|block| task_addresses(*block));
        reuse(MAX_RESTING_OF_GROUP, &of_group)
            .or_else(|| reuse(MAX_RESTING_OF_OWNER, &|other| other.job.owner == holder.job.owner))
            .or_else(|| all.find(|address| !self.leases.contains_key(address)))
            .or_else(|| rested.first().map(|(address, _)| **address))
            .or_else(|| reuse(1, &of_group))
    }

    /// Records that a task has this address.
    pub(crate) fn hold(&mut self, address: TaskAddress, holder: Holder) {
        self.last_group_number = self.last_group_number.max(address.group);
        self.leases.insert(address.ip, Lease { holder, group_number: address.group, released_ms: None });
    }

    /// The addresses that tasks have.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.leases.iter().filter(|(_, lease)| lease.released_ms.is_none()).map(|(address, _)| *address)
    }

    /// Releases all addresses except `in_use`.
    pub(crate) fn release_others(&mut self, in_use: &BTreeSet<Ipv4Addr>, wall_ms: u64) {
        for (_, lease) in self.leases.iter_mut().filter(|(address, _)| !in_use.contains(address)) {
            lease.released_ms.get_or_insert(wall_ms);
        }
    }

    /// Whether more than three quarters of the active blocks are in use or resting.
    pub(crate) fn needs_block(&self, wall_ms: u64) -> bool {
        let active = self.leases.iter().filter(|(address, _)| self.is_active(**address));
        let unavailable = active.filter(|(_, lease)| !lease.has_rested(REST_MS, wall_ms)).count();
        4 * unavailable > 3 * TASKS_PER_BLOCK * self.blocks().active.len()
    }
}

#[cfg(test)]
mod tests;
