use ledger::Member;
use wire::diagnosis::{MeshDiagnosis, RelayedPath};

use super::*;

/// A cell in which n2 and n3 talk through n1. If n3 is closed, its router changes ports.
fn relayed_cell(closed: &[u64]) -> CellFacts {
    let mut facts = well();
    let member = |id: u64| {
        let mut member = Member { name: format!("n{id}"), ..Member::default() };
        member.network.reach.is_closed = closed.contains(&id);
        member.network.reach.has_random_ports = id == 3 && closed.contains(&id);
        (NodeId(id), member)
    };
    facts.ledger = Arc::new(Ledger { roster: (1..=3).map(member).collect(), ..Ledger::at_newest_level() });
    for [from, to] in [[2, 3], [3, 2]] {
        let path = RelayedPath { node: NodeId(to), relay: NodeId(1), rtt_us: Some(24_000) };
        facts.node(from).mesh = Some(MeshDiagnosis { relayed_paths: vec![path], ..MeshDiagnosis::default() });
    }
    facts
}

#[test]
fn a_relayed_pair_and_a_single_relay_are_notes() {
    let found = diagnose(&relayed_cell(&[2, 3]));
    let texts: Vec<&str> = found.iter().map(|found| found.cause.as_str()).collect();
    let relayed = "n2 and n3 talk through n1 (24 ms): n3's router changes ports";
    assert_eq!(texts, ["if n1 fails, n2 and n3 may lose contact with each other", relayed]);
    assert!(found.iter().all(|found| found.severity == Severity::Note));
}

#[test]
fn a_router_is_not_blamed_for_a_relayed_path_to_an_open_node() {
    let facts = relayed_cell(&[3]);
    assert_eq!(facts.kinds(), [of(ProblemKind::Relayed, &["n2", "n3"])]);
    assert!(diagnose(&facts)[0].hint.ends_with("in both directions"));
}

#[test]
fn the_lack_of_an_open_node_is_a_problem_once_a_node_is_cut_off() {
    let severity = |facts: &CellFacts| {
        diagnose(facts).into_iter().find(|found| found.kind == ProblemKind::NoOpenNode).unwrap().severity
    };
    let mut facts = relayed_cell(&[1, 2, 3]);
    assert_eq!(severity(&facts), Severity::Note);
    facts.loses(3);
    assert_eq!(severity(&facts), Severity::Broken);
}

#[test]
fn a_node_reports_its_relayed_paths_to_the_placer() {
    let mut facts = relayed_cell(&[2, 3]);
    let own = facts.node(2).clone();
    let mut check = SelfCheck::default();
    check.note_paths(&own, &facts.ledger);
    let found = check.judge(own, facts.roster, &BTreeMap::new(), NOW).unwrap();
    assert_eq!(found[0].kind, ProblemKind::Relayed);
    assert_eq!(found[0].peer, Some(NodeId(3)));
}

#[test]
fn voters_are_far_only_if_no_majority_is_close() {
    let mut facts = well();
    for ping in facts.examined.values_mut().flat_map(|node| &mut node.peers) {
        ping.network_rtt_us = Some(300_000);
    }
    assert_eq!(facts.kinds(), [of(ProblemKind::FarVoters, &["n1", "n2", "n3"])]);
    facts.node(1).peers[0].network_rtt_us = Some(500);
    assert_eq!(diagnose(&facts), []);
}

#[test]
fn a_missing_placer_is_explained_by_a_slow_disk_or_a_one_way_link() {
    let mut facts = well();
    facts.node(1).is_placer = false;
    facts.node(2).flush_ms = Some(500);
    assert_eq!(facts.kinds(), [of(ProblemKind::NoPlacer, &[]), of(ProblemKind::SlowVoterDisk, &["n2"])]);
    assert!(diagnose(&facts)[0].hint.contains("n2 takes 500 ms to flush"));
    facts.node(2).peers[1] =
        Reachability { node: NodeId(3), error: Some("silent".into()), ..Reachability::default() };
    let found = diagnose(&facts);
    assert!(found[0].cause.ends_with("only in the other direction"), "{found:?}");
    assert_eq!(found[1].hint, "allow UDP 7411 between the voters n2 and n3");
}
