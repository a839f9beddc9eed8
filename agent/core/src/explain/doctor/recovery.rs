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
        let hint = format!(
            "start them; or, only if they are off, since a strict singleton could otherwise run twice: covey cell recover --off {}",
            names.join(",")
        );
        found.push(note(ProblemKind::Unheard, names, text, means, &hint));
    }
    for (node, text) in facts.examined.values().filter_map(|node| Some((node, node.lost_changes.clone()?))) {
        let means =
            "they have no effect: lost jobs do not run, and whoever had their access revoked has it again";
        let hint =
            format!("repeat the changes that you still want, and then delete the file on {}", node.name);
        found.push(broken(ProblemKind::LostChanges, vec![node.name.clone()], text, means, &hint));
    }
}
