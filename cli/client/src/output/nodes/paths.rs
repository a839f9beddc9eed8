//! How nodes are connected. A cell on a LAN prints none of this.

use std::collections::BTreeSet;

use api::documents::node::{Node, NodePaths};

use crate::output::{
    optional, printable,
    table::{Table, paragraph},
    text,
};

/// The maximum number of relayed pairs that are explained.
const MAX_NOTES: usize = 8;

#[derive(Clone, Copy)]
struct Row<'a> {
    name: &'a str,
    paths: &'a NodePaths,
}

fn rows(nodes: &[Node]) -> impl Iterator<Item = Row<'_>> {
    nodes.iter().filter_map(|node| Some(Row { name: &node.name, paths: node.paths.as_ref()? }))
}

/// The paths get their own table, because the table of nodes has no room for more columns.
pub(super) fn table(nodes: &[Node], wide: bool) -> String {
    if rows(nodes).next().is_none() {
        return String::new();
    }
    let table = Table::fitting(rows(nodes), wide)
        .column("NAME", |row| text(row.name))
        .column("UDP PORT", |row| text(port(row.paths)))
        .column(">ROUND TRIP TO PLACER", |row| optional(round_trip(row.paths)))
        .column("PATHS", |row| text(kind(row.paths)));
    format!("\n{}", table.render(""))
}

/// Describes a node's paths in one line.
pub(crate) fn summary(paths: &NodePaths) -> String {
    let distance =
        round_trip(paths).map(|time| format!("; {time} to the placer and back")).unwrap_or_default();
    format!("{}; UDP port {}{distance}", kind(paths), port(paths))
}

/// Explains each relayed pair once, although both of its nodes report it.
pub(crate) fn relay_notes(nodes: &[Node]) -> String {
    let mut explained = BTreeSet::new();
    let mut notes = String::new();
    for row in rows(nodes) {
        for peer in &row.paths.relayed {
            let pair = BTreeSet::from([row.name, peer.name.as_str()]);
            if explained.len() < MAX_NOTES && explained.insert(pair) {
                notes += &paragraph(&format!("{}; {}", printable(&peer.text), printable(&peer.hint)));
            }
        }
    }
    notes
}

fn port(paths: &NodePaths) -> &'static str {
    if paths.closed { "closed" } else { "open" }
}

fn round_trip(paths: &NodePaths) -> Option<String> {
    paths.rtt_us.map(|us| format!("{} ms", us.div_ceil(1000)))
}

fn kind(paths: &NodePaths) -> String {
    let names: Vec<&str> = paths.relayed.iter().map(|peer| peer.name.as_str()).collect();
    if names.is_empty() { "direct".to_owned() } else { format!("relayed to {}", names.join(", ")) }
}

#[cfg(test)]
mod tests {
    use api::documents::node::RelayedPeer;

    use super::*;

    fn relayed(name: &str, to: &str) -> Node {
        let peer = RelayedPeer { name: to.into(), text: "cause".into(), hint: "fix".into() };
        let paths = NodePaths { closed: true, rtt_us: Some(12_000), relayed: vec![peer] };
        Node { name: name.into(), paths: Some(paths), ..Node::default() }
    }

    #[test]
    fn a_relayed_pair_is_explained_once_and_a_lan_has_no_table() {
        let nodes = [relayed("n2", "n3"), relayed("n3", "n2")];
        assert!(table(&nodes, false).contains("12 ms  relayed to n3"));
        assert_eq!(relay_notes(&nodes), "cause; fix\n");
        assert_eq!(table(&[Node::default()], false), "");
    }
}
