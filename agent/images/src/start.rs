//! Starts the loops of this crate.

use agent_member::handles::Handles;
use host::supervision::Supervisor;

use crate::{
    Images,
    prune::{EndedRuns, GcPolicy, collect_garbage},
    replica_check::maintain_replicas,
    report,
    seeds::collect_seeds,
};

/// Starts the loops that replicate, prune and report this node's images.
pub fn start(
    supervisor: &Supervisor,
    handles: &Handles,
    images: &Images,
    policy: GcPolicy,
    ended_runs: impl EndedRuns,
) {
    if !handles.cell.peers.is_worker_here() {
        supervisor.spawn("image copies", maintain_replicas(images.clone()));
    }
    supervisor.spawn("image pruning", collect_garbage(images.clone(), policy, ended_runs));
    supervisor.spawn("seed pruning", collect_seeds(images.clone()));
    supervisor.spawn("image reports", report(images.clone(), handles.node.clone()));
}
