//! Volumes (`covey volume`).

pub(crate) mod files;

use api::documents::{
    List,
    node::NodeState,
    volumes::{NodeVolumesRemoved, Volumes, VolumesRemoved, VolumesRenamed},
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
        .column("TASK", task)
        .column("VOLUMES", |item| joined(&item.volumes.names, ", "))
        .column(">SIZE", |item| if item.unreported { "-".to_owned() } else { bytes(item.volumes.bytes) })
        .column("NODE", |item| match item.state.is(NodeState::Alive) {
            true => text(&item.node),
            false if item.outside_cell => "not in the cell".to_owned(),
            false => format!("{} ({})", text(&item.node), text(&item.state)),
        })
        .column("STATUS", status);
    table.render("no volumes") + &notes(&list.coverage)
}

fn task(item: &Volumes) -> String {
    full_name(&item.volumes.owner, &item.volumes.job, Some(item.volumes.index))
}

pub(super) fn status(item: &Volumes) -> String {
    if item.unreported && item.state.is(NodeState::Alive) {
        return "missing".to_owned();
    }
    if item.unused.is_empty() {
        return "in use".to_owned();
    }
    if item.unused != item.volumes.names {
        return format!("unused: {}", joined(&item.unused, ", "));
    }
    match &item.set_aside_from {
        Some(from) => format!("unused, old data of {}", text(from)),
        None => "unused".to_owned(),
    }
}

/// Why these volumes cannot be deleted now.
pub(crate) fn volumes_out_of_reach(item: &Volumes) -> String {
    format!("the volumes of {} cannot be deleted while {} does not answer", task(item), text(&item.node))
}

/// What `volume rm` is about to delete.
pub(crate) fn volumes_to_remove(planned: &VolumesRemoved) -> String {
    let line = |item| format!("{}: {}\n", removed_names(planned, item), bytes(item.freed_bytes));
    planned.list.items.iter().map(line).collect()
}

/// Formats the result of `volume rm`, including any nodes that did not respond.
pub(crate) fn volumes_removed(done: &VolumesRemoved) -> String {
    let line = |item: &NodeVolumesRemoved| match item.outside_cell {
        true => format!(
            "forgot {}\nno file was deleted, because that node is not in the cell\n",
            removed_names(done, item)
        ),
        false => format!("deleted {}, freed {}\n", removed_names(done, item), bytes(item.freed_bytes)),
    };
    done.list.items.iter().map(line).collect::<String>() + &notes(&done.list.coverage)
}

fn removed_names(of: &VolumesRemoved, item: &NodeVolumesRemoved) -> String {
    let task = full_name(&of.owner, &of.job, Some(of.index));
    let noun = if item.names.len() == 1 { "volume" } else { "volumes" };
    format!("the {noun} {} of {task} on {}", joined(&item.names, ", "), text(&item.node))
}

/// The result of `volume start-empty`.
pub(crate) fn volumes_set_aside(done: &VolumesRenamed) -> String {
    let task = full_name(&done.owner, &done.job, Some(done.index));
    let old = match &done.new_name {
        Some(name) => format!("\n{} keeps the old data as {}", text(&done.node), text(name)),
        None => String::new(),
    };
    format!("{task} will start with empty volumes{old}")
}

/// The result of `volume rename`.
pub(crate) fn volumes_renamed(done: &VolumesRenamed) -> String {
    let task = full_name(&done.owner, &done.job, Some(done.index));
    let new_name = text(done.new_name.as_deref().unwrap_or_default());
    format!("the volumes of {task} on {} now belong to {new_name}", text(&done.node))
}
