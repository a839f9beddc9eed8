//! Findings about voters and the placer.

pub(super) mod delays;

use std::collections::BTreeSet;

use model::ids::NodeId;
use placement::voters;

use super::{CellFacts, Problem, ProblemKind, Severity, broken, list, note, voter_loss};

/// Describes a cell that has no placer while `answering` of `all` voters respond. `silent` names the nodes that do not.
pub(crate) fn without_placer(answering: usize, all: usize, silent: Vec<String>) -> Problem {
    let kind = if answering * 2 > all { ProblemKind::NoPlacer } else { ProblemKind::NoMajority };
    let mut text = match answering {
        _ if kind == ProblemKind::NoPlacer => "no placer answers".to_owned(),
        0 => "no voter answers".to_owned(),
        1 => format!("only 1 of {all} voters answers"),
        _ => format!("only {answering} of {all} voters answer"),
    };
    if !silent.is_empty() {
        text += &format!(" (no response from {})", list(&silent));
    }
    let means = "running tasks continue, but the cell accepts no changes and places no tasks";
    let hint = match kind {
        ProblemKind::NoPlacer => "check again in a moment; if it persists, check the voters' logs",
        _ => {
            "bring back voters until a majority answers; if they have new addresses: `covey node reach ADDRESSES`; if they are lost: covey cell recover, which can lose the latest changes"
        }
    };
    broken(kind, silent, text, means, hint)
}

/// Reports unresponsive voters, a lost quorum, a missing placer, or too few voters.
pub(super) fn quorum(facts: &CellFacts, found: &mut Vec<Problem>) {
    // These cases have their own findings, with a different remedy.
    let awaits_trust = !facts.other_authorities.is_empty() && facts.trust_command.is_none();
    if awaits_trust || facts.examined.values().any(|node| node.newer_copy.is_some()) {
        return;
    }
    let voters = facts.all_voters();
    let (here, away): (Vec<NodeId>, Vec<NodeId>) =
        voters.iter().copied().partition(|node| facts.examined.contains_key(node));
    let full_nodes = facts.examined_full_nodes().len();
    let majority = here.len() * 2 > voters.len();
    let has_placer = facts.examined.values().any(|node| node.is_placer);
    let missing = list(&facts.names(away.iter().copied()));
    let target = voters::target_size(full_nodes);
    if !majority || !has_placer {
        let problem = without_placer(here.len(), voters.len(), facts.names(away));
        let hint = delays::election_hint(facts).filter(|_| majority).unwrap_or(problem.hint);
        found.push(Problem { hint, ..problem });
    } else if !away.is_empty() {
        let does = if away.len() == 1 { "does" } else { "do" };
        let text = format!("{} of {} voters {does} not answer: {missing}", away.len(), voters.len());
        let means = voter_loss::consequence(here.len(), voters.len()).unwrap_or_else(|| {
            "the cell tolerates fewer further failures until another node has the vote".into()
        });
        let hint = match full_nodes > here.len() {
            true => "nothing: the vote goes to another node within seconds",
            false if away.iter().all(|node| facts.clock_conflicts.contains(node)) => {
                "set the clock of its machine"
            }
            false => {
                "start its agent again, or add a node; if it has a new address: `covey node reach ADDRESS`; if it never comes back, give it up with its volumes: covey node rm NAME"
            }
        };
        found.push(note(ProblemKind::VoterAway, facts.names(away), text, &means, hint));
    } else if voters.len() < target {
        let text = format!("{} of {full_nodes} nodes vote, and {target} should", voters.len());
        let means = "the ledger tolerates fewer failures than it could";
        let hint = "nothing: more nodes get a vote within seconds; check again then";
        found.push(note(ProblemKind::VotersSettling, Vec::new(), text, means, hint));
    }
}

/// Reports multiple active placers, and nodes that do not report to the placer.
pub(super) fn placer(facts: &CellFacts, found: &mut Vec<Problem>) {
    let placers = facts.names(facts.examined.values().filter(|n| n.is_placer).map(|n| n.node));
    if placers.len() > 1 {
        let text = format!("{} act as the placer at the same time", list(&placers));
        let means = "nodes obey only the newest; an old one steps down within a second";
        let hint = "check again in a moment; if it persists, check their logs";
        found.push(broken(ProblemKind::Placers, placers, text, means, hint));
    }
    for placer in facts.examined.values().filter(|node| node.is_placer) {
        let silent = placer.not_reporting.iter().filter(|node| !facts.unresponsive.contains_key(node));
        for node in silent {
            let name = facts.name(*node);
            let text = format!("{name} is up but does not report to the placer {}", placer.name);
            let means = "after a while it counts as gone, and its tasks are also started on other nodes";
            let hint = if placer.ping_to(*node).is_some_and(|ping| ping.error.is_some()) {
                "the placer cannot reach it: allow UDP 7411 between them in both directions"
            } else {
                "if the agent has just started, check again in a moment; otherwise check its log and whether the placer can reach it, then restart it"
            };
            found.push(broken(ProblemKind::NotReporting, vec![name.clone()], text, means, hint));
        }
    }
}

/// Reports voters that no other node could replace.
pub(super) fn votes_at_risk(facts: &CellFacts, found: &mut Vec<Problem>) {
    let voters = facts.all_voters();
    let here: BTreeSet<NodeId> = facts.examined_full_nodes();
    for node in facts.drained.intersection(&here) {
        let Some(means) = voter_loss::consequence_without(*node, &voters, &here) else { continue };
        let name = facts.name(*node);
        let text = format!("{name} is drained but still votes: no other node can take its vote");
        let means = format!("while it is off, {means}");
        let hint = "add a node before it is switched off; to remove it for good, run covey node leave on it";
        found.push(note(ProblemKind::DrainedVoter, vec![name], text, &means, hint));
    }
    let full_nodes = facts.roster.keys().filter(|node| !facts.workers.contains(node)).count();
    if full_nodes == 2 && voters.len() == 1 && voters.is_subset(&here) {
        let names = facts.names(voters);
        let text = format!("of two nodes, only {} votes", list(&names));
        let means = "if it fails, the cell accepts no changes until it is back, or until covey cell recover";
        let finding =
            note(ProblemKind::OneVoter, names, text, means, "add a third node: then any one can fail");
        found.push(Problem { severity: Severity::Hint, ..finding });
    }
}

/// Reports voters whose older version blocks new kinds of ledger entries.
pub(super) fn ledger_level(facts: &CellFacts, found: &mut Vec<Problem>) {
    let voters = facts.all_voters();
    let known = facts.examined.values().filter(|node| voters.contains(&node.node));
    let newest = known.clone().map(|node| node.ledger_level).max().unwrap_or(0);
    let older: Vec<_> = known.filter(|node| node.ledger_level < newest).map(|node| node.node).collect();
    if older.is_empty() {
        return;
    }
    let names = facts.names(older);
    let text = format!("the ledger has level {}, other voters know {newest}", facts.ledger_level);
    let means = "features of the newer version that change the ledger are refused until then";
    let hint = format!("install the newer version on {}", list(&names));
    found.push(note(ProblemKind::LedgerLevel, names, text, means, &hint));
}
