//! Findings about tasks that are waiting for an unavailable volume.

use super::{CellFacts, Finding, finding};

pub(super) fn unavailable(facts: &CellFacts, found: &mut Vec<Finding>) {
    for volume in facts.examined.values().flat_map(|node| &node.unavailable_volumes) {
        let text = format!("{} waits for data: {volume}", volume.key);
        let means = "the task is not started on another node, because it would have an empty volume there";
        let ways: Vec<String> =
            volume.ways_out().into_iter().map(|way| format!("{} (`{}`)", way.text, way.command)).collect();
        found.push(finding(
            "volume_unavailable",
            vec![volume.node.clone()],
            text,
            means,
            &ways.join("; or "),
        ));
    }
}
