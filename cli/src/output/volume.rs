//! Volumes (`covey volume`).

use wire::documents::{
    List,
    node::NodeState,
    volume::{Volumes, VolumesRemoved},
};

use super::{
    full_name, joined, notes,
    table::{RowStyle, Table},
    text,
    units::bytes,
};

pub(crate) fn volumes(list: &List<Volumes>) -> String {
    let mut table = Table::new(&["TASK", "VOLUMES", ">SIZE", "NODE"]);
    for item in &list.items {
        let of = &item.volumes;
        let task = full_name(&of.owner, &of.job, Some(of.index));
        let node = match item.state.is(NodeState::Alive) {
            true => text(&item.node),
            false => format!("{} ({})", text(&item.node), text(&item.state)),
        };
        table.row(RowStyle::of_node(&item.state), [task, joined(&of.names, ", "), bytes(of.bytes), node]);
    }
    table.render("no volumes") + &notes(&list.coverage)
}

/// The result of `volume rm`, and the nodes that did not answer.
pub(crate) fn volumes_removed(done: &VolumesRemoved) -> String {
    let mut lines = String::new();
    for item in &done.list.items {
        let (names, freed) = (joined(&item.names, ", "), bytes(item.freed_bytes));
        lines.push_str(&format!("deleted {names} on {}, freed {freed}\n", text(&item.node)));
    }
    lines + &notes(&done.list.coverage)
}
