//! What the loss of one more voter would mean for the cell.

use std::collections::BTreeSet;

use model::ids::NodeId;
use placement::voters::tolerated_failures;

/// Describes the risk when only `left` of `all` voters respond. Returns `None` if the cell can still tolerate
/// another failure.
pub(crate) fn consequence(left: usize, all: usize) -> Option<String> {
    let majority = left * 2 > all;
    match (left, tolerated_failures(left, all)) {
        (0, _) => Some("no voter is left: the cell accepts no changes until one is back".into()),
        _ if !majority => Some(format!(
            "{left} of {all} voters is not a majority: the cell accepts no changes until another one is back"
        )),
        (1, _) => Some("one voter is left: if it fails, the cell accepts no changes until it is back".into()),
        (_, 0) => Some(format!(
            "{left} of {all} voters are left: if one of them fails, the cell accepts no changes until one is back"
        )),
        _ => None,
    }
}

/// Describes the risk of switching off `node`, given the available nodes `here`. Returns `None` if that is
/// safe or another node can take over its vote.
pub fn consequence_without(
    node: NodeId,
    voters: &BTreeSet<NodeId>,
    here: &BTreeSet<NodeId>,
) -> Option<String> {
    let others: BTreeSet<NodeId> = here.iter().copied().filter(|other| *other != node).collect();
    // A single voter is the leader, and keeps its vote until it leaves the cell.
    let replaced = voters.len() > 1 && others.len() >= voters.len();
    if !voters.contains(&node) || replaced {
        return None;
    }
    consequence(others.intersection(voters).count(), voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
        ids.into_iter().map(NodeId).collect()
    }

    #[test]
    fn consequences_of_the_next_loss() {
        let without =
            |node, voters, here| consequence_without(NodeId(node), &ids(1..=voters), &ids(1..=here));
        // Another node votes instead, or there are enough; or it does not vote.
        for (node, voters, here) in [(1, 3, 4), (1, 5, 5), (2, 1, 2)] {
            assert_eq!(without(node, voters, here), None, "{voters} voters, {here} nodes");
        }
        let said = without(3, 3, 3).unwrap_or_default();
        assert!(said.starts_with("2 of 3 voters are left: if one of them fails"), "{said}");
        let said = without(1, 1, 2).unwrap_or_default();
        assert!(said.starts_with("no voter is left"), "{said}");
        // The third is dead already.
        let said = without(1, 3, 2).unwrap_or_default();
        assert!(said.starts_with("1 of 3 voters is not a majority"), "{said}");
    }
}
