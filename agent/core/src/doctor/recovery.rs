//! What a recovery has left for an operator.

use super::{CellFacts, Finding, Severity, finding, list};

pub(super) fn recovery(facts: &CellFacts, found: &mut Vec<Finding>) {
    if !facts.unheard.is_empty() {
        let mut names = facts.names(facts.unheard.iter().copied());
        names.sort();
        let text = format!("not heard since the recovery: {}", list(&names));
        let means = "they may still run tasks behind a network failure, so no strict singleton starts anew";
        let hint = format!("start them; or, if they are off: covey recover --off {}", names.join(","));
        found.push(Finding { severity: Severity::Note, ..finding("unheard", names, text, means, &hint) });
    }
    for (name, held) in &facts.held {
        let node = facts.name(held.node);
        let text = format!(
            "{name} was {} in a part of the ledger that {node} had, and the recovery had not",
            held.verb()
        );
        let means = "the change is held: it has no effect, but tasks that it has started go on";
        let hint = format!("covey recover adopt {name}, or covey recover drop {name}");
        found.push(finding("held", vec![node], text, means, &hint));
    }
    let jobs = facts.examined.values().flat_map(|node| &node.held_jobs).map(ToString::to_string);
    for name in jobs.filter(|name| !facts.held.contains_key(name)) {
        let text = format!("tasks of {name} exist, but the recovery has lost their job");
        let means = "they go on, are not replaced, and keep a new job of this name from starting";
        let hint =
            format!("wait for a node that has the job; or covey recover drop {name}, and run its file again");
        found.push(finding("held_tasks", Vec::new(), text, means, &hint));
    }
}
