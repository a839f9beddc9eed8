//! The result of `covey-lab simulate placement`.

use std::collections::BTreeMap;

use model::obstacle::resource_name;
use serde::Serialize;

/// The JSON document that `covey-lab simulate placement` prints.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize)]
pub(crate) struct Packing {
    pub(crate) policy: String,
    pub(crate) placed: usize,
    pub(crate) pending: usize,
    pub(crate) preempted: usize,
    pub(crate) seconds: f64,
    pub(crate) placements_per_second: f64,
    pub(crate) nodes: usize,
    pub(crate) nodes_used: usize,
    /// The stranded fraction of the cell's capacity, by resource.
    pub(crate) stranded: BTreeMap<String, f64>,
    /// The smallest number of nodes that the tasks fit on. Set only with `--compact`.
    pub(crate) nodes_needed: Option<usize>,
    pub(crate) lower_bound: Option<usize>,
}

pub(crate) fn packing(result: &Packing) -> String {
    let Packing { policy, placed, pending, preempted, seconds, nodes, nodes_used, .. } = result;
    let share = |(name, share): (&String, &f64)| format!("{} {:.1} %", resource_name(name), share * 100.0);
    let mut lines = vec![
        format!("policy     {policy}"),
        format!("tasks      {placed} placed, {pending} pending, {preempted} preempted"),
        format!("nodes      {nodes_used} of {nodes} used"),
        format!("stranded   {}", result.stranded.iter().map(share).collect::<Vec<_>>().join(", ")),
        format!("time       {seconds:.2} s, {:.0} placements a second", result.placements_per_second),
    ];
    if let Some((needed, bound)) = result.nodes_needed.zip(result.lower_bound) {
        lines.push(format!("compacted  nodes needed: {needed}; by the sum of the limits at least {bound}"));
    }
    lines.join("\n")
}
