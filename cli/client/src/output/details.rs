//! A single node, with one fact per line.

use std::slice;

use api::documents::{
    Coverage,
    node::{Node, NodeState},
};

use super::{
    full_name, joined,
    nodes::{disk_pressure, drain_notes, network_problem, paths, role},
    notes, optional, pairs, text,
    units::{RESOURCES, amount, known},
};

const LABEL_WIDTH: usize = 10;
const VALUE_WIDTH: usize = 90;

pub(crate) fn node(node: &Node, coverage: &Coverage) -> String {
    let mut lines = fact("node", &node.name);
    lines += &fact("id", node.id);
    lines += &fact("state", format!("{}, {}", text(&node.state), text(&node.admin)));
    lines += &fact("role", role(node.placer, node.voter, node.worker));
    lines += &fact("address", optional(node.addr.as_ref()));
    lines.extend(node.paths.as_ref().map(|known| fact("paths", paths::summary(known))));
    lines += &fact("version", optional(node.version.as_ref()));
    lines += &fact("labels", pairs(&node.labels, " "));
    // The last report of a node that is gone is stale.
    if !node.state.is(NodeState::Gone) {
        lines += &fact("tasks", node.tasks);
        for (name, resource, unit) in RESOURCES {
            let used = amount(&node.usage, resource, unit);
            let capacity = known(node.capacity.as_ref().map(|all| all.get(resource)), unit);
            let requested = unit(node.limits.get(resource));
            lines += &fact(&name.to_lowercase(), format!("{used} of {capacity} used, {requested} requested"));
        }
    }
    let tasks = node.volumes.iter().map(|of| full_name(&of.owner, &of.job, Some(of.index)));
    lines += &fact("volumes", joined(tasks, ", "));
    lines.extend(network_problem(node));
    lines += &paths::relay_notes(slice::from_ref(node));
    lines.extend(node.drain.as_ref().map(|drain| drain_notes(&node.name, drain)));
    lines + &disk_pressure(slice::from_ref(node)) + &notes(coverage)
}

/// Formats a label and its value. The value is sanitized, and wrapped at words.
fn fact(label: &str, value: impl ToString) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text(value).split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < VALUE_WIDTH => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    let line_break = format!("\n{}", " ".repeat(LABEL_WIDTH));
    format!("{label:<LABEL_WIDTH$}{}\n", lines.join(&line_break))
}
