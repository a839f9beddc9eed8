//! Plans a recovery from the responses of the surviving nodes. Only one of several concurrent recoveries
//! wins, and it starts from the newest ledger (PROTOCOL unique-recovery, newest-ledger). This module does no
//! I/O.

use std::collections::BTreeMap;

use ledger::{CellGeneration, Ledger};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use wire::recovery::Standing;

/// The responses of all reachable nodes, including the recovering one.
pub type Survey = BTreeMap<NodeId, Standing>;

/// Checks that the cell needs a recovery, and that no other node is running one. `ledger` supplies node
/// names.
///
/// # Errors
/// Returns `has_majority` if the cell still has a quorum, and `conflict` if another node is recovering it.
pub fn check_needed(me: NodeId, survey: &Survey, ledger: &Ledger) -> Result<(), Refusal> {
    let hint = "the cell works, or will within seconds; `covey cell doctor` shows what is wrong";
    let newest = survey.values().map(|node| node.generation.number).max();
    let present = || survey.iter().filter(|(_, node)| Some(node.generation.number) == newest);
    if let Some((placer, _)) = present().find(|(_, node)| node.is_placer) {
        let message =
            format_args!("a majority of the voters answers the placer {}", ledger.member_name(*placer));
        return Err(Refusal::new(ErrorCode::HasMajority, message, Some(hint)));
    }
    // A voter that has lost its ledger does not count.
    let votes = |id: &NodeId| {
        present().any(|(other, node)| other == id && node.quorums.iter().any(|set| set.contains(id)))
    };
    let logs = present().map(|(_, node)| node).filter(|node| node.quorums.iter().any(|set| !set.is_empty()));
    if let Some(Standing { quorums, .. }) = logs.max_by_key(|node| node.quorums_index)
        && quorums.iter().all(|set| set.iter().filter(|id| votes(id)).count() * 2 > set.len())
    {
        let voters = names(ledger, survey.keys().copied().filter(votes)).join(", ");
        let message = format_args!("a majority of the voters answers: {voters}");
        return Err(Refusal::new(ErrorCode::HasMajority, message, Some(hint)));
    }
    match survey.values().filter_map(|node| node.claimed_by).find(|other| *other != me) {
        Some(other) => Err(recovered_by(&ledger.member_name(other))),
        None => Ok(()),
    }
}

/// The refusal for the second of two recoveries.
pub fn recovered_by(other: &str) -> Refusal {
    let hint = "one recovery is enough; check with `covey cell doctor`, and repeat this only if the cell still has no placer";
    Refusal::conflict(format_args!("{other} is recovering the cell at this moment"), hint)
}

/// Returns whether the node must create a new authority. `allowed` means that the operator requested one.
///
/// # Errors
/// Returns `conflict` if this node lacks the authority's key, and either another node has it or a new one was
/// not requested. Returns `invalid` if a new authority was requested but this node has the key.
pub fn needs_authority(me: NodeId, survey: &Survey, ledger: &Ledger, allowed: bool) -> Result<bool, Refusal> {
    let holders: Vec<NodeId> =
        survey.iter().filter(|(_, node)| node.has_authority).map(|(id, _)| *id).collect();
    if holders.contains(&me) && allowed {
        let message = format_args!(
            "{} has the key of the cell's authority, so a new one is not needed",
            ledger.member_name(me)
        );
        return Err(Refusal::new(ErrorCode::Invalid, message, Some("leave out --new-authority")));
    }
    if holders.contains(&me) || holders.is_empty() && allowed {
        return Ok(holders.is_empty());
    }
    let lacks = format!("{} does not have the key of the cell's authority", ledger.member_name(me));
    if let Some(first) = holders.first() {
        let message =
            format_args!("{lacks}; these nodes have it: {}", names(ledger, holders.clone()).join(", "));
        let hint = format!("run `covey cell recover` on {}", ledger.member_name(*first));
        return Err(Refusal::conflict(message, &hint));
    }
    let placer = ledger.placer.map(|id| format!(", such as {}", ledger.member_name(id))).unwrap_or_default();
    let message = format_args!("{lacks}; only the voters have it{placer}, and none of them answers");
    let hint = "start one of them, and recover there; or add --new-authority: then each other node needs a command, and users log in again";
    Err(Refusal::conflict(message, hint))
}

/// Returns the node with the newest ledger, preferring this node in a tie.
pub fn newest_copy(me: NodeId, survey: &Survey) -> NodeId {
    let newest = survey.iter().max_by_key(|(id, node)| (node.generation.number, node.applied, **id == me));
    newest.map_or(me, |(id, _)| *id)
}

/// Returns the next cell generation number and the node to claim it from, or `None` if no member responded.
///
/// Numbers are assigned to members round-robin, and a recovery takes the next one whose member responds. The
/// sides of a network partition therefore get different numbers, and the numbers stay small.
pub fn next_number(survey: &Survey, ledger: &Ledger) -> Option<(u64, NodeId)> {
    let mut members: Vec<_> = ledger.roster.iter().map(|(id, member)| (member.admitted, *id)).collect();
    members.sort_unstable();
    let highest = survey.values().map(|node| node.highest_number).max()?;
    let count = members.len() as u64;
    // The first generation belongs to nobody.
    let owner = |number: u64| members[(number.saturating_sub(2) % count) as usize].1;
    let numbers = (1..=count).map(|step| highest.saturating_add(step));
    numbers.map(|number| (number, owner(number))).find(|(_, owner)| survey.contains_key(owner))
}

/// Returns whether a node gives way to another node's generation.
///
/// `is_promised` means that it has promised to obey that node as the placer. This breaks ties between equal
/// numbers, which arise only from ledgers with different rosters.
pub fn gives_way(own: CellGeneration, other: CellGeneration, is_promised: bool) -> bool {
    other.number > own.number || other.number == own.number && other != own && is_promised
}

/// Returns the sorted names of the nodes, using the id for any node that is not in the roster.
pub fn names(ledger: &Ledger, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    let mut names: Vec<String> = nodes.into_iter().map(|node| ledger.member_name(node)).collect();
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::Member;

    use super::*;

    fn ledger(nodes: u64) -> Ledger {
        let mut ledger = Ledger::at_newest_level();
        for n in 1..=nodes {
            ledger
                .roster
                .insert(NodeId(n), Member { name: format!("n{n}"), admitted: n, ..Member::default() });
        }
        ledger
    }

    /// n1 to n3 vote.
    fn survey(answering: &[u64]) -> Survey {
        let standing = |n| Standing {
            highest_number: 1,
            quorums: if n <= 3 { vec![(1..=3).map(NodeId).collect()] } else { Vec::new() },
            has_authority: n <= 3,
            ..Standing::default()
        };
        answering.iter().map(|n| (NodeId(*n), standing(*n))).collect()
    }

    #[test]
    fn a_recovery_is_refused_while_a_majority_answers() {
        let check = |survey: &Survey| check_needed(NodeId(1), survey, &ledger(5)).map_err(|no| no.message);
        assert_eq!(check(&survey(&[1, 4, 5])), Ok(()));
        assert_eq!(check(&survey(&[4, 5])), Ok(()));
        let mut two = survey(&[1, 2]);
        assert_eq!(check(&two).unwrap_err(), "a majority of the voters answers: n1, n2");
        two.get_mut(&NodeId(2)).unwrap().quorums.clear();
        assert_eq!(check(&two), Ok(()), "n2 has lost its ledger");
        two.get_mut(&NodeId(2)).unwrap().claimed_by = Some(NodeId(2));
        assert_eq!(check(&two).unwrap_err(), "n2 is recovering the cell at this moment");
        two.get_mut(&NodeId(2)).unwrap().is_placer = true;
        assert_eq!(check(&two).unwrap_err(), "a majority of the voters answers the placer n2");
    }

    #[test]
    fn the_sides_of_a_partition_never_take_the_same_number() {
        for (side, highest) in (1..31_u32).flat_map(|side| (1..12).map(move |highest| (side, highest))) {
            let number = |bit, highest_number| {
                let nodes: Vec<u64> = (1..=5).filter(|n| side >> (n - 1) & 1 == bit).collect();
                let mut survey = survey(&nodes);
                survey.values_mut().for_each(|node| node.highest_number = highest_number);
                next_number(&survey, &ledger(5)).unwrap().0
            };
            // Also if one side has recovered the cell several times.
            assert_ne!(number(0, 1), number(1, highest));
            assert!((highest + 1..=highest + 5).contains(&number(1, highest)));
        }
    }

    #[test]
    fn a_node_without_the_authority_names_who_has_it() {
        let needs = |me, nodes, allowed| needs_authority(NodeId(me), &survey(nodes), &ledger(5), allowed);
        assert_eq!((needs(1, &[1], false), needs(4, &[4, 5], true)), (Ok(false), Ok(true)));
        assert_eq!(needs(1, &[1], true).unwrap_err().hint.unwrap(), "leave out --new-authority");
        assert_eq!(needs(4, &[2, 4], true).unwrap_err().hint.unwrap(), "run `covey cell recover` on n2");
        assert!(needs(4, &[4], false).unwrap_err().hint.unwrap().contains("--new-authority"));
    }
}
