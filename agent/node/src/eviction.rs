//! Evicts batch and free tasks when the node runs short of resources, before production suffers and before
//! the kernel's OOM killer steps in. As a last resort, it kills a production task that is above its automatic request.
//!
//! There are three evictors: `memory`, `disk`, and `signals` for the health metrics that production tasks
//! report. Each reads the machine's state and the latest `Snapshot` of the tasks, consults its policy, and
//! sends `Event::Evict` to the node's core. `io` evicts nothing: it slows the tasks that keep production from the disk.

pub mod disk;
mod fillers;
pub mod io;
pub mod memory;
pub mod signals;

use std::sync::Arc;

use agent_core::eviction::{
    snapshot::{Preemptible, Snapshot},
    victims::Candidate,
};
use oci::cgroup::{MemoryUsage, Tree};
use tokio::sync::watch;

use crate::machine::cgroup_band;

/// The newest snapshot of the node's tasks. It is closed when the node's loop has ended.
pub type Snapshots = watch::Receiver<Arc<Snapshot>>;

/// Returns the candidates for memory eviction with their current usage. If a task cannot be measured, its
/// reservation is used instead.
fn memory_candidates<'a>(tree: &Tree, tasks: impl Iterator<Item = &'a Preemptible>) -> Vec<Candidate> {
    let measured = |task: &Preemptible| {
        let cgroup = tree.placement(cgroup_band(task.band), &task.run.to_string());
        task.memory_candidate(cgroup.memory_usage().map_or(task.reserved, MemoryUsage::occupied))
    };
    tasks.map(measured).collect()
}
