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
    let table = Table::new(&list.items)
        .style(|item| RowStyle::of_node(&item.state))
        .column("TASK", |item| full_name(&item.volumes.owner, &item.volumes.job, Some(item.volumes.index)))
        .column("VOLUMES", |item| joined(&item.volumes.names, ", "))
        .column(">SIZE", |item| bytes(item.volumes.bytes))
        .column("NODE", |item| match item.state.is(NodeState::Alive) {
            true => text(&item.node),
            false => format!("{} ({})", text(&item.node), text(&item.state)),
        });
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
