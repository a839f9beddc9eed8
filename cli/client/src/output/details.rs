//! A single node, image, volume, secret or user, with one fact per line.

use std::{slice, time::SystemTime};

use api::documents::{
    List,
    cell::User,
    images::Image,
    node::{Node, NodeState},
    secrets::KnownSecret,
    volumes::Volumes,
};
use ledger::Role;

use super::{
    full_name, joined,
    nodes::{disk_pressure, drain_notes, network_problem, paths, role},
    notes, optional, pairs, text,
    units::{RESOURCES, age, amount, bytes, known},
    volumes::status,
};

const LABEL_WIDTH: usize = 10;
const VALUE_WIDTH: usize = 90;

/// Formats each item with `show`, and adds the list's notes.
pub(crate) fn each<T>(list: &List<T>, show: impl Fn(&T) -> String) -> String {
    list.items.iter().map(show).collect::<Vec<_>>().join("\n") + &notes(&list.coverage)
}

pub(crate) fn node(node: &Node) -> String {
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
    lines + &disk_pressure(slice::from_ref(node))
}

pub(crate) fn image(image: &Image) -> String {
    let mut lines = fact("image", &image.reference);
    lines += &fact("digest", &image.digest);
    lines += &fact("size", known(image.size_bytes, bytes));
    lines.extend(image.layers.map(|layers| fact("layers", layers)));
    lines + &fact("nodes", image.nodes.join(", "))
}

pub(crate) fn volumes(item: &Volumes) -> String {
    let of = &item.volumes;
    let state = if item.outside_cell { "not in the cell".to_owned() } else { text(&item.state) };
    let mut lines = fact("task", full_name(&of.owner, &of.job, Some(of.index)));
    lines.extend(item.stack.as_ref().map(|stack| fact("stack", stack)));
    lines += &fact("volumes", joined(&of.names, ", "));
    lines += &fact("size", known((!item.unreported).then_some(of.bytes), bytes));
    lines += &fact("node", format!("{} ({state})", item.node));
    if let Some(mirror) = &item.mirror {
        let used =
            mirror.used_percent.map(|used| format!("; its file system is {used} % full")).unwrap_or_default();
        lines += &fact("disk", format!("image of {}{used}", bytes(mirror.size_bytes)));
        lines += &fact("mirror", mirror.summary());
        lines.extend(mirror.moving_to.iter().map(|node| fact("moving", format!("to {node}"))));
    }
    lines + &fact("status", status(item))
}

pub(crate) fn secret(secret: &KnownSecret) -> String {
    let mut lines = fact("secret", full_name(&secret.owner, &secret.name, None));
    lines += &fact("version", secret.version);
    lines += &match secret.lost {
        true => fact("lost", "the cell has a new authority, so set the secret again"),
        false => fact("size", bytes(secret.bytes)),
    };
    lines += &fact("set", age(&secret.set, SystemTime::now()));
    lines += &fact("set by", optional(secret.by.as_ref()));
    lines + &fact("jobs", secret.jobs.join(", "))
}

pub(crate) fn user(user: &User) -> String {
    let mut lines = fact("user", &user.name);
    if let Some(rights) = &user.rights {
        let grants = if rights.role.is(Role::Admin) { "all".to_owned() } else { joined(&rights.grants, " ") };
        lines += &fact("role", &rights.role);
        lines += &fact("since", &rights.created);
        lines += &fact("logins", rights.logins.join(" "));
        lines += &fact("rights", grants);
    }
    lines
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
