//! Counts the GPUs that the stacks of one owner share on a node (docs/placement.md).
//!
//! The sharing tasks of an owner form a *pool*. A task gets a GPU that nobody has if there is one, and otherwise one of its
//! pool. A node's allocations are the plain sum of all requests, so the placer and the node both correct them with [`GpuPools`].

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    capacity::FreeCapacity,
    job::{Band, Kind},
    resources::Resources,
    task::{Report, TaskSpec},
};

/// The name of the only resource that tasks can share.
pub const GPU: &str = "gpu";

/// What one task needs of its owner's pool.
#[derive(Debug, Clone, Copy)]
pub struct GpuClaim<'a> {
    pub owner: &'a str,
    pub count: u64,
    /// The paths of the task's GPUs. Empty until shortly before its first run.
    pub devices: &'a [String],
}

/// The pools of one node.
#[derive(Debug, Clone, Default)]
pub struct GpuPools {
    /// The number of GPUs that each owner's pool holds.
    pub held: BTreeMap<String, u64>,
    /// By how much the requests of all sharing tasks exceed what the pools hold.
    overlap: u64,
}

impl TaskSpec {
    /// Returns the owner whose pool the task belongs to, or `None` if it shares no GPU.
    pub fn gpu_pool(&self) -> Option<&str> {
        self.container.stack.as_ref()?;
        let wants_only_gpus = self.request.countable().map(|(name, _)| name).eq([GPU]);
        // Allocs and gangs reserve their resources as a whole.
        let is_independent = self.kind != Kind::Alloc && self.alloc.is_none() && self.gang.is_none();
        (wants_only_gpus && is_independent).then_some(self.job.owner.as_str())
    }
}

impl Report {
    /// Returns what the copy needs of its owner's pool now.
    pub fn gpu_claim(&self) -> Option<GpuClaim<'_>> {
        let devices = self.shared_gpus.as_deref().filter(|_| self.state.holds_resources())?;
        Some(GpuClaim { owner: &self.job.owner, count: self.request.get(GPU), devices })
    }
}

impl GpuPools {
    /// A pool holds the GPUs that its tasks have, and at least as many as the largest of them needs.
    pub fn new<'a>(claims: impl IntoIterator<Item = GpuClaim<'a>>) -> GpuPools {
        let mut by_owner: BTreeMap<&str, Vec<GpuClaim<'a>>> = BTreeMap::new();
        for claim in claims {
            by_owner.entry(claim.owner).or_default().push(claim);
        }
        let mut pools = GpuPools::default();
        for (owner, claims) in by_owner {
            let devices: BTreeSet<&String> = claims.iter().flat_map(|claim| claim.devices).collect();
            let held = claims.iter().map(|claim| claim.count).fold(devices.len() as u64, u64::max);
            let requested = claims.iter().map(|claim| claim.count).fold(0, u64::saturating_add);
            pools.overlap = pools.overlap.saturating_add(requested.saturating_sub(held));
            pools.held.insert(owner.to_owned(), held);
        }
        pools
    }

    /// Makes `free` count each shared GPU once. The GPUs of the pool `own` count as free.
    pub fn credit(&self, free: &mut FreeCapacity, own: Option<&str>) {
        let usable = own.and_then(|owner| self.held.get(owner)).copied().unwrap_or(0);
        let gpus: Resources = [(GPU, self.overlap.saturating_add(usable))].into_iter().collect();
        free.release(Band::Production, &gpus, &gpus);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_gpu_counts_once_and_is_free_only_for_its_pool() {
        let paths = ["/dev/gpu0", "/dev/gpu1", "/dev/gpu2"].map(String::from);
        let claim = |owner, devices| GpuClaim { owner, count: 1, devices };
        let pools = GpuPools::new([
            claim("ann", &paths[0..1]),
            claim("ann", &paths[0..1]),
            claim("ann", &paths[1..2]),
            claim("bob", &paths[2..3]),
            claim("bob", &paths[0..0]),
        ]);
        let available = |own| {
            let mut free = FreeCapacity::new(&[(GPU, 4)].into_iter().collect());
            free.allocate(Band::Batch, &[(GPU, 5)].into_iter().collect());
            pools.credit(&mut free, own);
            free.available(Band::Batch, GPU)
        };
        assert_eq!([None, Some("eve"), Some("bob"), Some("ann")].map(available), [1, 1, 2, 3]);
    }
}
