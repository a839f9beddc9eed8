//! Nodes (`covey nodes`).

use placement::{
    node::DETECTED_LABELS,
    resources::{CPU, DISK, MEMORY, Resources},
};
use wire::documents::{
    List,
    node::{AdminState, Drain, Node, NodeState},
};

use super::{
    full_name, notes, optional, printable,
    table::{RowStyle, Table, paragraph},
    text,
    units::{Format, amount, bytes, cpu},
};

pub(crate) fn nodes(list: &List<Node>, wide: bool) -> String {
    let head = [
        "NAME",
        "STATE",
        "ROLE",
        "+ADDRESS",
        ">TASKS",
        ">CPU USED",
        "+>RESERVED",
        "+>PEAK",
        "+>LIMITS",
        ">AVAILABLE",
        ">MEMORY USED",
        "+>RESERVED",
        "+>PEAK",
        "+>LIMITS",
        ">AVAILABLE",
        "VERSION",
        "LABELS",
    ];
    let mut table = Table::fitting(&head, wide);
    for node in &list.items {
        let role = match (node.placer, node.voter) {
            (true, _) => "placer",
            (false, true) => "voter",
            (false, false) if node.worker => "worker",
            (false, false) => "-",
        };
        let mut state = text(&node.state);
        if !node.admin.is(AdminState::Active) {
            state.push_str(&format!(", {}", text(&node.admin)));
        }
        let mut row = vec![text(&node.name), state, role.to_owned(), optional(node.addr.as_ref())];
        let figures = [node.tasks.to_string()].into_iter();
        let figures =
            figures.chain(resource_cells(node, CPU, cpu)).chain(resource_cells(node, MEMORY, bytes));
        // Of a node that is gone they are from its last report.
        row.extend(figures.map(|cell| if node.state.is(NodeState::Gone) { "-".to_owned() } else { cell }));
        row.extend([optional(node.version.as_ref()), labels(node)]);
        table.row(RowStyle::of_node(&node.state), row);
    }
    let kept = if wide { kept_free(&list.items) } else { String::new() };
    let draining = list.items.iter().filter(|node| node.admin.is(AdminState::Draining));
    let drains: String =
        draining.filter_map(|node| Some(drain_notes(&node.name, node.drain.as_ref()?))).collect();
    table.render("no nodes") + &drains + &kept + &disk_pressure(&list.items) + &notes(&list.coverage)
}

/// What blocks a drain, and its deadline.
pub(crate) fn drain_notes(node: &str, drain: &Drain) -> String {
    let node = printable(node);
    let blocked = drain.blocked.iter().map(|task| {
        let name = full_name(&task.owner, &task.job, Some(task.index));
        format!("{name} cannot leave {node} yet: {}", printable(&task.text))
    });
    let deadline = drain
        .deadline
        .iter()
        .map(|time| format!("what is still on {node} at the deadline, {}, is stopped", printable(time)));
    blocked.chain(deadline).map(|line| paragraph(&line)).collect()
}

/// Notes about nodes with disk pressure: they accept no batch and free tasks, even with capacity for them.
fn disk_pressure(nodes: &[Node]) -> String {
    let line = |node: &Node| {
        let kept = node.short.0.get(DISK).filter(|_| !node.state.is(NodeState::Gone))?;
        let (name, kept) = (text(&node.name), bytes(*kept));
        Some(format!(
            "{name} has disk pressure: less than {kept} are free; it accepts only production tasks\n"
        ))
    };
    nodes.iter().filter_map(line).collect()
}

/// Explains why AVAILABLE is less than the capacity minus PEAK.
fn kept_free(nodes: &[Node]) -> String {
    let kept = || nodes.iter().map(|node| node.prod_reserve.get(MEMORY)).filter(|kept| *kept > 0);
    let amount = match (kept().min(), kept().max()) {
        (Some(least), Some(most)) if least == most => bytes(least),
        (Some(least), Some(most)) => format!("{} to {}", bytes(least), bytes(most)),
        _ => return String::new(),
    };
    format!(
        "AVAILABLE (for batch and free) is the capacity minus PEAK, minus {amount} of memory that a node keeps free for prod\n"
    )
}

/// The cells USED, RESERVED, PEAK, LIMITS and AVAILABLE of a resource.
fn resource_cells(node: &Node, resource: &str, unit: Format) -> [String; 5] {
    let amount = |of: &Resources| amount(of, resource, unit);
    let capacity = node.capacity.as_ref().map_or(0, |capacity| capacity.get(resource));
    [
        format!("{} of {}", amount(&node.usage), unit(capacity)),
        amount(&node.reserved),
        node.predicted.as_ref().map_or_else(|| "-".to_owned(), amount),
        unit(node.limits.get(resource)),
        amount(&node.available.non_prod),
    ]
}

/// The labels that were set by people. Only `--json` shows the detected ones.
fn labels(node: &Node) -> String {
    let labels = node.labels.iter().filter(|(name, _)| !DETECTED_LABELS.contains(&name.as_str()));
    let labels: Vec<_> =
        labels.map(|(name, value)| format!("{}={}", printable(name), printable(value))).collect();
    labels.join(",")
}
