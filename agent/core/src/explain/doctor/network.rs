//! Findings about the network: unresponsive nodes, broken connections and clock skew.

pub(super) mod paths;

use model::ids::NodeId;
use wire::diagnosis::Reachability;

use super::{CellFacts, Problem, ProblemKind, approximate_duration, broken, list};

/// The maximum tolerated clock skew. Larger offsets confuse users and make tokens expire at the wrong time.
const MAX_CLOCK_OFFSET_MS: i64 = 2_000;

const SET_CLOCK: &str =
    "set its clock (timedatectl set-ntp true, or chrony); the node then continues by itself";

/// Reports that this node's own clock is wrong: its certificate appears to be issued in the future, or its clock
/// conflicts with every other node's.
pub(super) fn own_clock(facts: &CellFacts) -> Option<Problem> {
    let me = facts.examined.get(&facts.this_node);
    let early = me.and_then(|me| me.certificate_begins_ms).is_some_and(|begins| begins > facts.now_ms);
    let others = facts.roster.len().saturating_sub(1);
    if !early && (others < 2 || facts.clock_conflicts.len() < others) {
        return None;
    }
    let name = facts.name(facts.this_node);
    let text = format!("the clock of {name} is wrong: it differs from those of all other nodes");
    let means = "the nodes refuse each other's certificates as expired or not valid yet; the tasks of this node continue";
    Some(broken(ProblemKind::Clock, vec![name], text, means, SET_CLOCK))
}

pub(super) fn unresponsive_nodes(facts: &CellFacts, found: &mut Vec<Problem>) {
    let moves = match facts.examined.values().any(|node| node.is_placer) {
        true => "its tasks are placed on other nodes, if they have capacity",
        false => "its tasks are placed on other nodes once there is a placer",
    };
    let missed_rotation = facts.ledger.missed_rotation();
    for (node, why) in facts.unresponsive.iter().filter(|(node, _)| !missed_rotation.contains(node)) {
        let name = facts.name(*node);
        // Check whether any other node can reach this one.
        let is_reached = |reach: &Reachability| reach.node == *node && reach.rtt_us.is_some();
        let reached = facts.examined.values().filter(|other| other.peers.iter().any(is_reached));
        // If this node's own ping was answered, the network is not the cause.
        let answers_pings =
            facts.examined.get(&facts.this_node).is_some_and(|me| me.peers.iter().any(is_reached));
        let reached = facts.names(reached.map(|other| other.node));
        found.push(if facts.clock_conflicts.contains(node) {
            clock_conflict(&name, moves)
        } else if facts.other_authorities.contains(node) {
            super::recovery::other_authority(facts, name)
        } else if facts.other_cells.contains(node) {
            let text = format!("a node of another cell answers at the address of {name}");
            let means = format!("the two cells refuse each other's certificates; {moves}");
            let hint = format!("start the agent of {name} with its data directory; if that is lost with its volumes: covey node rm {name}, then join with an empty one");
            broken(ProblemKind::OtherCell, vec![name.clone()], text, &means, &hint)
        } else if !reached.is_empty() && !answers_pings {
            let text = format!(
                "{name} answers {}, but not {}: {why}",
                list(&reached),
                facts.name(facts.this_node)
            );
            let means = "requests about it that are sent to this node are slow or fail";
            let hint = "allow UDP between the two nodes in both directions (port 7411 unless --listen says otherwise)";
            broken(ProblemKind::Unreachable, vec![name], text, means, hint)
        } else if answers_pings || facts.alive.contains(node) {
            let text = format!("{name} is up but answers no requests: {why}");
            let means = "its agent hangs or gets no CPU; its tasks continue, and no new ones are placed there";
            let hint = "check its agent's log and restart the agent: containers are not affected";
            broken(ProblemKind::NotAnswering, vec![name.clone()], text, means, hint)
        } else {
            let hint = format!(
                "start its agent or repair its network; if it has a new address: `covey node reach ADDRESS`; if it never comes back, give it up with its volumes: covey node rm {name}"
            );
            broken(ProblemKind::Gone, vec![name.clone()], format!("{name} is gone: no node reaches it"), moves, &hint)
        });
    }
}

/// Reports a node whose clock is probably wrong. `moves` describes what happens to its tasks.
pub(super) fn clock_conflict(name: &str, moves: &str) -> Problem {
    let text = format!(
        "the clock of {name} is probably wrong: a certificate was refused as expired or not valid yet"
    );
    let means = format!("no node reaches its agent; {moves}");
    broken(ProblemKind::Clock, vec![name.to_owned()], text, &means, SET_CLOCK)
}

/// Reports broken connections between pairs of nodes that both responded.
pub(super) fn broken_connections(facts: &CellFacts, found: &mut Vec<Problem>) {
    for from in facts.examined.values() {
        for Reachability { node, error: why, .. } in &from.peers {
            let Some(why) = why.as_ref().filter(|_| facts.examined.contains_key(node)) else { continue };
            let mut problem = no_connection(facts, from.node, *node, why);
            let back = facts.examined.get(node).and_then(|other| other.ping_to(from.node));
            if back.is_some_and(|ping| ping.rtt_us.is_some()) {
                problem.cause += "; the link works only in the other direction";
            }
            found.push(problem);
        }
    }
}

pub(super) fn no_connection(facts: &CellFacts, from: NodeId, to: NodeId, why: &str) -> Problem {
    let a = facts.name(from);
    let b = facts.name(to);
    let text = format!("{a} does not reach {b}: {why}");
    let means = "if one of them is the placer, it cannot manage the other's tasks; images are not fetched between them";
    let hint = "allow UDP from the first node to the second (port 7411 unless --listen or --advertise say otherwise)";
    Problem { peer: Some(to), ..broken(ProblemKind::NoConnection, vec![a, b], text, means, hint) }
}

pub(super) fn clocks(facts: &CellFacts, found: &mut Vec<Problem>) {
    for (node, ahead) in facts.clock_offsets_ms() {
        if ahead.abs() > MAX_CLOCK_OFFSET_MS {
            let name = facts.name(node);
            let offset = approximate_duration(ahead.unsigned_abs());
            let which = if ahead > 0 { "ahead of" } else { "behind" };
            let text = format!("the clock of {name} is {offset} {which} the others'");
            let means = "covey follows the other clocks, but the tasks on this node and their logs have the wrong time";
            let hint = "synchronise that machine's clock with `timedatectl set-ntp true`, or with chrony";
            found.push(broken(ProblemKind::Clock, vec![name.clone()], text, means, hint));
        }
    }
}
