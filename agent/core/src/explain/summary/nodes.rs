//! The node part of the cell summary: a compact map of all nodes, and full documents for the least healthy
//! ones.

use std::cmp::Reverse;

use api::{
    documents::{
        Coverage,
        node::{Node, NodeState},
    },
    observe::summary::{Amounts, CellSummary, NodeMap, Rack, Sums},
};
use model::{ids::NodeId, node::HTTPS};
use placement::view::{NodeStatus, NodeView, View};

use crate::{
    explain::documents::{self, Seen},
    place::PlacerCore,
    text::rfc3339,
};

const MAX_NODES: usize = 60;
const MAX_PAGES: usize = 8;

/// A node's state on the map, ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MapState {
    Gone,
    Suspect,
    Draining,
    Alive,
}

struct Entry<'a> {
    id: NodeId,
    zone: &'a str,
    rack: &'a str,
    name: &'a str,
    state: MapState,
    /// The capacity, usage and task count are all 0 for a node that is gone.
    capacity: Amounts,
    cpu_percent: u8,
    memory_percent: u8,
    tasks: u32,
}

/// Builds the parts of the cell summary that do not concern jobs or problems.
pub(super) fn summary(core: &PlacerCore, view: &View, seen: &Seen) -> CellSummary {
    let name = |id: &NodeId| view.nodes.get(id).map(|node| node.name.clone());
    let missing =
        view.nodes.values().filter(|node| node.status != NodeStatus::Live).map(|node| node.name.clone());
    let mut entries: Vec<Entry<'_>> = view.nodes.iter().map(|(id, node)| entry(*id, node, seen)).collect();
    // Shorter names first, so that `r2` comes before `r10`.
    entries.sort_unstable_by_key(|node| (node.zone, node.rack.len(), node.rack, node.name.len(), node.name));
    let map = map(&entries);
    let mut capacity = Amounts::default();
    let mut sums = Sums::default();
    entries.iter().for_each(|node| capacity += node.capacity);
    for node in view.nodes.values().filter(|node| node.status != NodeStatus::Gone) {
        sums.usage += (&node.usage).into();
        for band in node.allocations.bands.values() {
            sums.reservation += (&band.reservation).into();
            sums.limit += (&band.request).into();
        }
    }
    let live = view.nodes.values().filter(|node| node.status == NodeStatus::Live);
    let pages =
        live.filter_map(|node| node.label(HTTPS).map(|address| (node.name.clone(), address.to_owned())));
    entries.sort_by_key(|node| (node.state, Reverse(node.cpu_percent)));
    let rows = entries.iter().take(MAX_NODES).filter_map(|node| core.node(node.id));
    let frozen = documents::frozen(&seen.ledger);
    CellSummary {
        as_of: rfc3339(seen.now.wall_ms),
        coverage: Coverage { stale: seen.stale, frozen, ..Coverage::without(missing.collect()) },
        cell: seen.ledger.cell.as_ref().map(|cell| cell.name.clone()).unwrap_or_default(),
        placer: seen.placer.as_ref().and_then(name),
        voters: seen.voters.iter().filter_map(name).collect(),
        capacity,
        sums,
        pages: pages.take(MAX_PAGES).collect(),
        nodes: rows.map(|row| Node { volumes: Vec::new(), ..documents::node(&row, seen) }).collect(),
        map,
        ..CellSummary::default()
    }
}

fn entry<'a>(id: NodeId, node: &'a NodeView, seen: &Seen) -> Entry<'a> {
    let state = match documents::node_state(node.status, seen.alive.contains(&id), seen.stale) {
        NodeState::Gone => MapState::Gone,
        NodeState::Suspect => MapState::Suspect,
        NodeState::Alive if node.draining => MapState::Draining,
        NodeState::Alive => MapState::Alive,
    };
    let info = node.info.as_ref().filter(|_| state != MapState::Gone);
    let capacity = info.map(|info| Amounts::from(&info.capacity)).unwrap_or_default();
    let usage = Amounts::from(&node.usage);
    let percent = |used: u64, all| used.saturating_mul(100).checked_div(all).unwrap_or(0).min(100) as u8;
    Entry {
        id,
        zone: node.label("zone").unwrap_or_default(),
        rack: node.label("rack").unwrap_or_default(),
        name: &node.name,
        state,
        capacity,
        cpu_percent: percent(usage.cpu_milli, capacity.cpu_milli),
        memory_percent: percent(usage.memory_bytes, capacity.memory_bytes),
        tasks: node.tasks.values().filter(|task| info.is_some() && task.state.holds_resources()).count()
            as u32,
    }
}

fn map(nodes: &[Entry<'_>]) -> NodeMap {
    let letter = |node: &Entry<'_>| match node.state {
        MapState::Gone => 'g',
        MapState::Suspect => 's',
        MapState::Draining => 'd',
        MapState::Alive => 'a',
    };
    let rack = |same: &[Entry<'_>]| Rack {
        zone: same[0].zone.into(),
        rack: same[0].rack.into(),
        nodes: same.len() as u32,
    };
    NodeMap {
        racks: nodes
            .chunk_by(|one, other| (one.zone, one.rack) == (other.zone, other.rack))
            .map(rack)
            .collect(),
        name: nodes.iter().map(|node| node.name.to_owned()).collect(),
        state: nodes.iter().map(letter).collect(),
        cpu: nodes.iter().map(|node| node.cpu_percent).collect(),
        memory: nodes.iter().map(|node| node.memory_percent).collect(),
        tasks: nodes.iter().map(|node| node.tasks).collect(),
    }
}
