//! Decides when a strict singleton may be offered: not while an earlier lease may be valid, or a recovery has
//! unheard nodes (PROTOCOL singleton-lease, unheard-nodes). Whether it may start is decided when its node
//! requests the lease.

use model::{
    ids::NodeId,
    obstacle::{Infeasible, Obstacle},
};

use crate::intent::DesiredJob;
use crate::plan::copies::Cell;

/// Returns why an index without a copy cannot get one yet. An early offer would stop a copy whose node
/// returns before the lease expires.
pub(in crate::plan) fn obstacle(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> Option<Obstacle> {
    wanted.job_of(index).ok()?.lease_ms?;
    let name = |id: &NodeId| cell.view.nodes.get(id).map_or_else(|| id.to_string(), |node| node.name.clone());
    if !cell.intent.unheard.is_empty() {
        let names: Vec<String> = cell.intent.unheard.iter().map(name).collect();
        return Some(Obstacle::on_many(Infeasible::Unheard, names.iter().map(String::as_str), names.len()));
    }
    let holder = cell.view.leases.get(&(wanted.key.clone(), index))?;
    Some(Obstacle::on(Infeasible::Lease { lease_ms: holder.lease_ms }, &name(&holder.node)))
}

/// Whether the present copy of an index or the next one is a strict singleton: they never run side by side.
pub(in crate::plan) fn stops_first(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> bool {
    wanted.job_of(index).is_ok_and(|job| job.lease_ms.is_some())
        || cell.view.leases.contains_key(&(wanted.key.clone(), index))
}
