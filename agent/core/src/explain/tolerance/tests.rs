#![allow(clippy::unwrap_used)]

use super::*;

const N2: NodeId = NodeId(2);

/// A cell of the nodes n1, n2 and so on, of which the first `voters` vote. All are alive and ready.
fn cell(nodes: u64, voters: u64) -> Observations {
    let ready = Readiness {
        applied: 10,
        voters: Some((1..=voters).map(NodeId).collect()),
        has_authority: true,
        sees_peers: true,
        has_stored_addresses: true,
        ..Readiness::default()
    };
    let node = |id| (NodeId(id), FullNode { name: format!("n{id}"), is_alive: true, is_leaving: false });
    Observations {
        nodes: (1..=nodes).map(node).collect(),
        placer: Some(Readiness { is_placer: true, ..ready.clone() }),
        second_holder: (voters == 1 && nodes > 1).then_some(N2),
        reports: (1..=nodes).map(|id| (NodeId(id), ready.clone())).collect(),
    }
}

fn with_down(mut cell: Observations, down: &[u64]) -> Observations {
    for id in down {
        cell.nodes.get_mut(&NodeId(*id)).unwrap().is_alive = false;
    }
    cell
}

/// Summarizes the cell's fault tolerance, for example `0 of 1, settled: n3 is down`.
fn summary(cell: &Observations) -> String {
    let Tolerance { now, allowed, settled, missing } = cell.tolerance();
    let state = if settled { "settled" } else { "waiting" };
    let texts: Vec<String> = missing.into_iter().map(|gap| gap.text).collect();
    format!("{now} of {allowed}, {state}: {}", texts.join("; "))
}

#[test]
fn a_ready_cell_can_lose_what_its_size_allows() {
    for (nodes, voters, lost) in [(1, 1, 0), (2, 1, 0), (3, 3, 1), (4, 3, 1), (5, 5, 2), (50, 5, 2)] {
        assert_eq!(summary(&cell(nodes, voters)), format!("{lost} of {lost}, settled: "));
    }
}

#[test]
fn a_growing_cell_can_lose_only_what_its_present_voters_allow() {
    let changing = "waiting: the cell has not finished choosing its voters";
    for (nodes, voters, figures) in [(3, 1, "0 of 1"), (3, 2, "0 of 1"), (5, 3, "1 of 2"), (5, 4, "1 of 2")] {
        assert_eq!(summary(&cell(nodes, voters)), format!("{figures}, {changing}"));
    }
    let mut uncommitted = cell(3, 3);
    uncommitted.placer.as_mut().unwrap().voters = None;
    assert_eq!(summary(&uncommitted), format!("0 of 1, {changing}"));
}

#[test]
fn nothing_is_claimed_without_a_placer() {
    let mut cell = cell(5, 5);
    cell.placer.as_mut().unwrap().is_placer = false;
    assert_eq!(summary(&cell), "0 of 2, waiting: no placer with a quorum responds");
    cell.placer = None;
    assert_eq!(summary(&cell), "0 of 2, waiting: no placer with a quorum responds");
}

#[test]
fn a_voter_that_lacks_anything_does_not_count() {
    let check = |damage: fn(&mut Readiness), text: &str| {
        for (nodes, figures) in [(3, "0 of 1"), (5, "1 of 2")] {
            let mut cell = cell(nodes, nodes);
            damage(cell.reports.get_mut(&N2).unwrap());
            assert_eq!(summary(&cell), format!("{figures}, waiting: n2 {text}"));
        }
    };
    let behind = "has not caught up with the ledger";
    check(|report| report.applied = 9, behind);
    check(|report| report.generation.number += 1, behind);
    check(|report| report.voters = None, behind);
    check(|report| report.voters = Some([NodeId(1), N2].into()), behind);
    check(|report| report.has_authority = false, "has not received the key of the cell's authority");
    check(|report| report.sees_peers = false, "cannot see all other nodes");
    check(|report| report.has_stored_addresses = false, "has not stored the addresses of the other nodes");
}

#[test]
fn a_voter_that_is_silent_leaving_or_unknown_does_not_count() {
    let mut silent = cell(3, 3);
    silent.reports.remove(&N2);
    assert_eq!(summary(&silent), "0 of 1, waiting: n2 is not responding");

    let mut leaving = cell(4, 3);
    leaving.nodes.get_mut(&N2).unwrap().is_leaving = true;
    assert_eq!(summary(&leaving), "0 of 1, waiting: n2 is leaving the cell");

    let mut unknown = cell(4, 3);
    unknown.nodes.remove(&N2);
    assert_eq!(summary(&unknown), "0 of 1, waiting: the cell has not finished choosing its voters");
}

#[test]
fn a_cell_with_dead_nodes_is_settled_once_it_has_replaced_the_voters_that_it_can() {
    assert_eq!(summary(&with_down(cell(3, 3), &[3])), "0 of 1, settled: n3 is down");
    assert_eq!(summary(&with_down(cell(4, 3), &[4])), "1 of 1, settled: ");
    assert_eq!(summary(&with_down(cell(5, 3), &[4, 5])), "1 of 2, settled: n4 and n5 are down");
    let changing = "waiting: the cell has not finished choosing its voters; n3 is down";
    assert_eq!(summary(&with_down(cell(4, 3), &[3])), format!("0 of 1, {changing}"));
    assert_eq!(summary(&with_down(cell(5, 5), &[3])), format!("1 of 2, {changing}"));
}

#[test]
fn two_nodes_are_settled_once_the_second_could_recover_the_cell() {
    let mut cell = cell(2, 1);
    // A node that has never voted has no log of its own.
    cell.reports.get_mut(&N2).unwrap().voters = None;
    assert_eq!(summary(&cell), "0 of 0, settled: ");
    cell.reports.get_mut(&N2).unwrap().has_authority = false;
    assert_eq!(summary(&cell), "0 of 0, waiting: n2 has not received the key of the cell's authority");
}
