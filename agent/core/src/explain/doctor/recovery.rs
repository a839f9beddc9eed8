//! Findings about what an operator still has to resolve after a recovery.

use super::{CellFacts, Problem, ProblemKind, broken, list, note};

/// Reports a member that presents a certificate from another authority.
pub(super) fn other_authority(facts: &CellFacts, name: String) -> Problem {
    let (text, means, hint) = match &facts.trust_command {
        Some(command) => (
            format!("{name} does not trust the cell's new authority"),
            "it counts as lost, and may still run tasks",
            format!("on {name}: {command}"),
        ),
        None => (
            format!(
                "{name} has a new authority: this node has missed `covey cell rotate`, or `covey cell recover --new-authority`"
            ),
            "this node is not part of the cell any more; tasks may run twice, and no strict singleton starts here",
            format!(
                "run the `covey cell recover trust` command here that `covey cell doctor` shows on {name}; after a rotation it needs a new token"
            ),
        ),
    };
    broken(ProblemKind::OtherAuthority, vec![name], text, means, &hint)
}

pub(super) fn recovery(facts: &CellFacts, found: &mut Vec<Problem>) {
    for (voter, copy) in facts.examined.values().filter_map(|node| Some((node, node.newer_copy?))) {
        let copy = facts.name(copy);
        let text =
            format!("the ledger of {}, the only voter, has lost changes that {copy} still has", voter.name);
        let means =
            "it was damaged or restored from a backup; the cell accepts no changes and places no tasks";
        let hint = format!("run `covey cell recover` on {copy}");
        found.push(broken(ProblemKind::LedgerBehind, vec![voter.name.clone()], text, means, &hint));
    }
    if !facts.unheard.is_empty() {
        let mut names = facts.names(facts.unheard.iter().copied());
        names.sort();
        let text = format!("unreachable since the recovery: {}", list(&names));
        let means = "they may still run tasks behind a network failure, so no strict singleton is restarted";
        let hint = format!("start them; or, if they are off: covey cell recover --off {}", names.join(","));
        found.push(note(ProblemKind::Unheard, names, text, means, &hint));
    }
    for (name, held) in &facts.held {
        let node = facts.name(held.node);
        let text = format!(
            "{name} was {} in a part of the ledger that {node} had, but that the recovered ledger lacks",
            held.verb()
        );
        let means = "the change is held: it has no effect, but tasks that it started keep running";
        let hint = format!("covey cell recover adopt {name}, or covey cell recover drop {name}");
        found.push(broken(ProblemKind::Held, vec![node], text, means, &hint));
    }
    let jobs = facts.examined.values().flat_map(|node| &node.held_jobs).map(ToString::to_string);
    for name in jobs.filter(|name| !facts.held.contains_key(name)) {
        let text = format!("tasks of {name} exist, but the recovery has lost their job");
        let means = "they keep running, are not replaced, and block a new job with the same name";
        let hint = format!(
            "wait for a node that has the job; or covey cell recover drop {name}, and run its file again"
        );
        found.push(broken(ProblemKind::HeldTasks, Vec::new(), text, means, &hint));
    }
}
