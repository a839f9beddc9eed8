//! The findings of `covey cell doctor`, with its nodes and the connections between them.

use std::time::SystemTime;

use api::documents::doctor::{Doctor, ExaminedNode};
use model::problem::Problem;

use super::problems::problem_list;
use crate::output::{
    nodes::role,
    optional,
    table::{RowStyle, Table, WIDTH},
    text, tolerance,
    units::{bytes, known},
};

/// With more nodes than this, the connection matrix is too large to read, so only the number of connections
/// is printed.
const MAX_MATRIX_NODES: usize = 12;

pub(crate) fn doctor(document: &Doctor) -> String {
    // An agent that cannot start knows no nodes.
    let mut lines = if document.nodes.is_empty() { String::new() } else { nodes(&document.nodes) + "\n" };
    lines.push_str(&connections(document));
    lines.extend(document.tolerance.as_ref().map(tolerance));
    let problems: Vec<Problem> = document.list.items.iter().cloned().map(Problem::from).collect();
    if !problems.iter().any(|problem| problem.severity.is_problem()) {
        lines.push_str("no problems found\n");
    }
    let list = problem_list(&problems, SystemTime::now());
    // The list begins with an empty line, and the tables end with one.
    if lines.is_empty() || lines.ends_with("\n\n") { lines + list.trim_start() } else { lines + &list }
}

fn nodes(nodes: &[ExaminedNode]) -> String {
    Table::new(nodes)
        .style(|node| if node.answers { RowStyle::Plain } else { RowStyle::Error })
        .column("NODE", |node| text(&node.name))
        .column("ANSWERS", |node| text(if node.answers { "yes" } else { "no" }))
        .column("ROLE", |node| role(node.placer, node.voter, node.worker))
        .column("VERSION", |node| optional(node.version.as_ref()))
        .column(">LEDGER", |node| optional(node.applied))
        .column(">BEHIND", |node| optional(node.behind))
        .column(">CLOCK", |node| optional(node.clock_ahead_ms.map(|ms| format!("{ms:+} ms"))))
        .column(">DISK FREE", |node| known(node.disk.map(|disk| disk.free_bytes), bytes))
        .column("CERTIFICATE", certificate)
        .render("no nodes")
}

/// The last day on which the node's certificate is valid.
fn certificate(node: &ExaminedNode) -> String {
    let day = node.certificate_ends.as_ref().and_then(|ends| ends.split('T').next());
    optional(day.map(|day| format!("until {day}")))
}

/// Formats the round-trip times between nodes in milliseconds or, for a large cell, only the number of
/// connections.
fn connections(document: &Doctor) -> String {
    let nodes = &document.nodes;
    let pairs = &document.pairs;
    if nodes.len() < 2 {
        return String::new();
    }
    let relayed = pairs.iter().filter(|pair| pair.relay.is_some()).count();
    let cut = pairs.iter().filter(|pair| pair.rtt_us.is_none()).count();
    let and_relayed = if relayed > 0 { format!(", {relayed} use a relay") } else { String::new() };
    let counts =
        format!("{} connections between nodes were tested, {cut} of them fail{and_relayed}\n\n", pairs.len());
    if nodes.len() > MAX_MATRIX_NODES {
        return counts;
    }
    let names = || nodes.iter().map(|node| node.name.as_str());
    let rtt_us = |from, to| Some(pairs.iter().find(|pair| pair.from == from && pair.to == to)?.rtt_us);
    let mark = |from: &str, to: &str| {
        let is_relayed = pairs.iter().any(|pair| pair.from == from && pair.to == to && pair.relay.is_some());
        if is_relayed { "*" } else { "" }
    };
    let is_cut = |from| names().any(|to| from != to && rtt_us(from, to) == Some(None));
    let mut table = Table::new(names())
        .style(|from| if is_cut(from) { RowStyle::Error } else { RowStyle::Plain })
        .column("ms, FROM \\ TO", text);
    for to in names() {
        table = table.column(&format!(">{}", text(to)), |from| match rtt_us(from, to) {
            _ if from == to => "-".to_owned(),
            Some(Some(us)) => format!("{}{}.{}", mark(from, to), us / 1000, us % 1000 / 100),
            Some(None) => "fails".to_owned(),
            None => "?".to_owned(),
        });
    }
    match relayed {
        0 => table.render("") + "\n",
        _ if table.width() > WIDTH => counts,
        _ => table.render("") + "* relayed; the other paths are direct\n\n",
    }
}
