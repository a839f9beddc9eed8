#![allow(clippy::unwrap_used)]

mod paths;

use model::{
    ids::{CellId, JobKey},
    task::{Cause, OomKills},
};
use wire::diagnosis::{DiskState, NodeWarning, OomKilled, Orphan, Reachability};

use super::*;

const NOW: u64 = 1_777_896_000_000;

/// Three healthy nodes. n1 is the placer and queries the others.
fn well() -> CellFacts {
    let ids = [NodeId(1), NodeId(2), NodeId(3)];
    let node = |id: NodeId| NodeDiagnosis {
        node: id,
        name: format!("n{}", id.0),
        version: "0.1.0".into(),
        ledger_level: 1,
        capacity: Resources::new(4_000, 8 << 30),
        applied: 40,
        voter: true,
        is_placer: id.0 == 1,
        disk: Some(DiskState {
            free_bytes: 10 << 30,
            size_bytes: 20 << 30,
            few_inodes: None,
            weighed: Some(true),
        }),
        certificate_begins_ms: Some(NOW - 2 * 24 * 3_600_000),
        certificate_ends_ms: Some(NOW + 5 * 24 * 3_600_000),
        peers: ids
            .into_iter()
            .filter(|other| *other != id)
            .map(|node| Reachability {
                node,
                rtt_us: Some(300),
                clock_offset_ms: Some(1),
                ..Default::default()
            })
            .collect(),
        ..NodeDiagnosis::default()
    };
    CellFacts {
        this_node: NodeId(1),
        ledger_level: 1,
        now_ms: NOW,
        roster: ids.map(|id| (id, format!("n{}", id.0))).into(),
        alive: ids.into(),
        voters: ids.into(),
        examined: ids.map(|id| (id, node(id))).into(),
        ..CellFacts::default()
    }
}

impl CellFacts {
    fn node(&mut self, id: u64) -> &mut NodeDiagnosis {
        self.examined.get_mut(&NodeId(id)).unwrap()
    }

    fn loses(&mut self, id: u64) {
        self.examined.remove(&NodeId(id));
        self.unresponsive.insert(NodeId(id), "it does not answer".into());
        for node in self.examined.values_mut() {
            for reach in node.peers.iter_mut().filter(|reach| reach.node == NodeId(id)) {
                reach.rtt_us = None;
                reach.clock_offset_ms = None;
                reach.error = Some("it does not answer".into());
            }
        }
    }

    fn kinds(&self) -> Vec<(ProblemKind, Vec<String>)> {
        diagnose(self).into_iter().map(|finding| (finding.kind, finding.nodes)).collect()
    }
}

fn of(kind: ProblemKind, nodes: &[&str]) -> (ProblemKind, Vec<String>) {
    (kind, nodes.iter().map(|node| (*node).to_owned()).collect())
}

#[test]
fn a_cell_that_is_well_has_no_findings() {
    assert_eq!(diagnose(&well()), []);
}

#[test]
fn a_removed_node_says_so_and_not_that_all_others_are_gone() {
    let mut facts = well();
    facts.node(1).removed = true;
    facts.examined.retain(|id, _| *id == facts.this_node);
    facts.alive = [facts.this_node].into();
    assert_eq!(facts.kinds(), [of(ProblemKind::Removed, &["n1"])]);
}

#[test]
fn a_clock_in_the_past_is_named_on_both_sides_and_nothing_is_to_be_removed() {
    // From the other nodes' point of view, n3 rejects their certificates.
    let mut facts = well();
    facts.loses(3);
    facts.alive.remove(&NodeId(3));
    facts.clock_conflicts = [NodeId(3)].into();
    let found = diagnose(&facts);
    assert_eq!((found[0].kind, found[0].nodes.as_slice()), (ProblemKind::Clock, &["n3".to_owned()][..]));
    assert!(found.iter().all(|finding| !finding.hint.contains("node rm")), "{found:?}");
    // From n3's point of view, no node is reachable. A voter may have issued itself a certificate that
    // matches its own clock.
    let mut facts = well();
    facts.this_node = NodeId(3);
    facts.loses(1);
    facts.loses(2);
    let mut early = CellFacts { now_ms: 946_684_800_000, ..facts };
    assert_eq!(early.kinds(), [of(ProblemKind::Clock, &["n3"])]);
    early.node(3).certificate_begins_ms = Some(0);
    early.clock_conflicts = [NodeId(1), NodeId(2)].into();
    assert_eq!(early.kinds(), [of(ProblemKind::Clock, &["n3"])]);
    assert!(diagnose(&early)[0].hint.contains("timedatectl"));
}

#[test]
fn another_cell_at_the_address_of_a_node_is_named() {
    let mut facts = well();
    facts.loses(3);
    facts.other_cells = [NodeId(3)].into();
    assert_eq!(facts.kinds()[0], of(ProblemKind::OtherCell, &["n3"]));
}

#[test]
fn both_sides_of_a_new_authority_are_told_to_trust_it() {
    let mut facts = well();
    facts.loses(3);
    facts.other_authorities = [NodeId(3)].into();
    assert_eq!(facts.kinds()[0], of(ProblemKind::OtherAuthority, &["n3"]));
    assert!(diagnose(&facts)[0].hint.contains("`covey cell recover trust` command here"));
    facts.trust_command = Some("covey cell recover trust A F".into());
    assert_eq!(diagnose(&facts)[0].hint, "on n3: covey cell recover trust A F");
}

#[test]
fn lost_changes_are_reported_for_the_node_that_has_the_file() {
    let mut facts = well();
    facts.node(2).lost_changes = Some("user:ann was removed".into());
    assert_eq!(facts.kinds(), [of(ProblemKind::LostChanges, &["n2"])]);
}

#[test]
fn orphans_are_reported_with_the_command_that_removes_them() {
    let mut facts = well();
    facts.node(2).orphans = vec![Orphan { node: NodeId(9), dir: "/var/lib/covey".into(), containers: 2 }];
    let found = diagnose(&facts);
    assert_eq!(facts.kinds(), [of(ProblemKind::Orphans, &["n2"])]);
    assert!(found[0].cause.contains("/var/lib/covey") && found[0].hint == "covey node prune n2", "{found:?}");
}

#[test]
fn equal_warnings_of_several_nodes_are_one_finding() {
    let mut facts = well();
    let warned =
        |text: &str, ago_s: u64| NodeWarning { text: text.into(), at_ms: NOW - ago_s * 1000, stuck: false };
    facts.node(1).warnings = vec![warned("no PSI", 600)];
    facts.node(3).warnings = vec![warned("no PSI", 60), warned("its cgroups lie", 7)];
    let found = diagnose(&facts);
    let said: Vec<_> =
        found.iter().map(|f| (f.severity, f.cause.as_str(), f.effect.split(';').next().unwrap())).collect();
    assert_eq!(
        said,
        [
            (Severity::Note, "n1 and n3 warn: no PSI", "that was noticed 60 s ago"),
            (Severity::Note, "n3 warns: its cgroups lie", "that was noticed 7 s ago"),
        ]
    );
}

#[test]
fn a_dead_voter_is_gone_and_its_vote_away() {
    let mut facts = well();
    facts.loses(3);
    facts.alive.remove(&NodeId(3));
    assert_eq!(facts.kinds(), [of(ProblemKind::Gone, &["n3"]), of(ProblemKind::VoterAway, &["n3"])]);
    let means = &diagnose(&facts)[1].effect;
    assert!(means.starts_with("2 of 3 voters are left: if one of them fails"), "{means}");
    facts.loses(2);
    // Membership has not noticed yet.
    assert_eq!(
        facts.kinds(),
        [
            of(ProblemKind::Gone, &["n3"]),
            of(ProblemKind::NoMajority, &["n2", "n3"]),
            of(ProblemKind::NotAnswering, &["n2"])
        ]
    );
    assert!(diagnose(&facts)[0].effect.ends_with("if they have capacity"));
    facts.node(1).is_placer = false;
    assert!(diagnose(&facts)[0].effect.ends_with("once there is a placer"));
}

#[test]
fn a_node_that_refuses_tasks_for_its_disk_is_named() {
    let mut facts = well();
    facts.node(2).min_free_disk = Some(400 << 20);
    assert_eq!(facts.kinds(), [of(ProblemKind::Disk, &["n2"])]);
}

#[test]
fn tasks_that_fill_a_disk_are_named() {
    let mut facts = well();
    let grower = Some("ann/db/0".to_owned());
    facts.node(2).disk_forecast = Some(wire::diagnosis::DiskForecast { left_ms: 3 * 3_600_000, grower });
    assert_eq!(diagnose(&facts)[0].cause, "the disk of n2 will be full in about 3 h: ann/db/0 is growing");
    facts.node(2).disk_forecast = None;
    facts.node(2).disk_fillers = vec!["ann/app/0".to_owned()];
    assert_eq!(diagnose(&facts)[0].cause, "n2 has stopped ann/app/0 for filling its disk");
}

#[test]
fn a_drained_voter_that_nobody_can_replace_is_noted() {
    let mut facts = well();
    facts.drained.insert(NodeId(3));
    assert_eq!(facts.kinds(), [of(ProblemKind::DrainedVoter, &["n3"])]);
    let means = &diagnose(&facts)[0].effect;
    assert!(means.starts_with("while it is off, 2 of 3 voters are left"), "{means}");
}

#[test]
fn a_cut_is_named_by_its_ends() {
    let mut facts = well();
    let reach = &mut facts.node(2).peers[1];
    assert_eq!(reach.node, NodeId(3));
    reach.rtt_us = None;
    reach.error = Some("it does not answer".into());
    let found = diagnose(&facts);
    assert_eq!(found.len(), 1);
    assert_eq!(
        found[0].cause,
        "n2 does not reach n3: it does not answer; the link works only in the other direction"
    );

    // A node that is unreachable only from the querying node.
    let mut facts = well();
    facts.examined.remove(&NodeId(3));
    facts.unresponsive.insert(NodeId(3), "no answer in 3 s".into());
    facts.node(1).peers[1].rtt_us = None;
    let found = diagnose(&facts);
    assert_eq!(found[0].kind, ProblemKind::Unreachable);
    assert_eq!(found[0].cause, "n3 answers n2, but not n1: no answer in 3 s");

    // If it answers the querying node's pings, its agent hangs.
    facts.node(1).peers[1].rtt_us = Some(300);
    assert_eq!(diagnose(&facts)[0].kind, ProblemKind::NotAnswering);
}

#[test]
fn the_clock_that_differs_from_the_time_of_the_cell_is_the_wrong_one() {
    let me = NodeDiagnosis { node: NodeId(1), cell_time_ahead_ms: Some(9_000), ..NodeDiagnosis::default() };
    let facts = CellFacts { this_node: me.node, examined: [(me.node, me)].into(), ..CellFacts::default() };
    assert_eq!(facts.clock_offsets_ms(), [(NodeId(1), -9_000)].into());
}

#[test]
fn the_clock_that_is_alone_is_the_wrong_one() {
    let mut facts = well();
    let skew = |facts: &mut CellFacts, skews: [i64; 2]| {
        for (reach, ahead) in facts.node(1).peers.iter_mut().zip(skews) {
            reach.clock_offset_ms = Some(ahead);
        }
    };
    skew(&mut facts, [3_600_000, 0]);
    assert_eq!(diagnose(&facts)[0].cause, "the clock of n2 is 60 min ahead of the others'");
    skew(&mut facts, [-5000, -5000]);
    assert_eq!(diagnose(&facts)[0].cause, "the clock of n1 is 5 s ahead of the others'");
    skew(&mut facts, [-1500, 1500]);
    assert_eq!(diagnose(&facts), []);
}

#[test]
fn each_problem_of_a_node_is_a_finding() {
    type Harm = fn(&mut NodeDiagnosis);
    let harms: [(ProblemKind, Harm); 6] = [
        (ProblemKind::LedgerBroken, |node| node.ledger_failed = true),
        (ProblemKind::DuplicateNode, |node| node.duplicate = true),
        (ProblemKind::Disk, |node| {
            node.disk = Some(DiskState {
                free_bytes: 100 << 20,
                size_bytes: 10 << 30,
                few_inodes: None,
                weighed: None,
            })
        }),
        (ProblemKind::Certificate, |node| node.certificate_ends_ms = Some(NOW + 3_600_000)),
        (ProblemKind::Certificate, |node| node.certificate_ends_ms = Some(NOW - 1)),
        (ProblemKind::Versions, |node| node.version = "0.2.0".into()),
    ];
    for (kind, harm) in harms {
        let mut facts = well();
        harm(facts.node(2));
        let found = diagnose(&facts);
        assert_eq!(found.iter().map(|finding| finding.kind).collect::<Vec<_>>(), [kind]);
        assert_eq!(found[0].severity == Severity::Note, kind == ProblemKind::Versions);
    }
    let mut facts = well();
    facts.node(3).applied = 1_000_000;
    assert_eq!(
        facts.kinds(),
        [of(ProblemKind::LedgerBehind, &["n1"]), of(ProblemKind::LedgerBehind, &["n2"])]
    );
    // A small disk that is half empty.
    let mut facts = well();
    facts.node(2).disk =
        Some(DiskState { free_bytes: 100 << 20, size_bytes: 200 << 20, few_inodes: None, weighed: None });
    assert_eq!(diagnose(&facts), []);
}

#[test]
fn a_disk_without_inodes_is_not_said_to_lack_space() {
    let mut facts = well();
    facts.node(2).min_free_disk = Some(1 << 30);
    facts.node(2).disk.as_mut().unwrap().few_inodes = Some(3);
    let causes: Vec<String> = diagnose(&facts).into_iter().map(|problem| problem.cause).collect();
    assert_eq!(causes, ["the disk of n2 is running out of inodes: it can hold 3 more files"]);
}

#[test]
fn placers_and_those_who_do_not_report_to_them() {
    let mut facts = well();
    facts.node(1).not_reporting = vec![NodeId(2)];
    assert_eq!(facts.kinds(), [of(ProblemKind::NotReporting, &["n2"])]);
    let mut facts = well();
    facts.node(2).is_placer = true;
    assert_eq!(facts.kinds(), [of(ProblemKind::Placers, &["n1", "n2"])]);
    let mut facts = well();
    facts.node(1).is_placer = false;
    assert_eq!(facts.kinds(), [of(ProblemKind::NoPlacer, &[])]);
    let mut facts = well();
    facts.voters = [NodeId(1)].into();
    for id in [2, 3] {
        facts.node(id).voter = false;
    }
    assert_eq!(facts.kinds(), [of(ProblemKind::VotersSettling, &[])]);
}

#[test]
fn disks_that_could_be_shared_better_are_a_hint_that_comes_last() {
    let mut facts = well();
    for id in [1, 3] {
        facts.node(id).disk = Some(DiskState {
            free_bytes: 10 << 30,
            size_bytes: 20 << 30,
            few_inodes: None,
            weighed: Some(false),
        });
    }
    let found = diagnose(&facts);
    assert_eq!(
        (found.len(), found[0].severity, &found[0].nodes[..]),
        (1, Severity::Hint, &["n1", "n3"].map(String::from)[..])
    );
    assert_eq!(found[0].cause, "the disks of n1 and n3 are not shared by weight");
    facts.node(2).version = "0.2.0".into();
    assert_eq!(diagnose(&facts).last().unwrap().kind, ProblemKind::NoIoWeights);
}

#[test]
fn oom_kills_are_reported_by_job() {
    let mut facts = well();
    let submit = ledger::Command::submit(
        JobKey { owner: "ann".into(), name: "web".into() },
        serde_json::json!({"name": "web", "task": {"image": "hello:1", "memory": "64MiB"}}),
        [("hello:1".to_owned(), "sha256:00".to_owned())].into(),
        ledger::Expect::Any,
    );
    let create = ledger::Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 };
    for command in [create, submit] {
        Arc::make_mut(&mut facts.ledger).try_command(NOW, command).unwrap();
    }
    let killed = |index: u32, count: u64, cause: Cause| OomKilled {
        job: JobKey { owner: "ann".into(), name: "web".into() },
        index,
        kills: OomKills { count, cause, limit_bytes: 64 << 20 },
    };
    facts.node(1).oom_killed = vec![killed(0, 3, Cause::OomLimit), killed(2, 4, Cause::OomLimit)];
    facts.node(2).oom_killed = vec![killed(1, 1, Cause::OomLimit), killed(3, 1, Cause::OomHost)];
    let found = diagnose(&facts);
    let said: Vec<_> = found.iter().map(|f| (f.severity, f.nodes.len(), f.cause.as_str())).collect();
    assert_eq!(
        said,
        [
            (
                Severity::Note,
                2,
                "ann/web: the kernel killed 8 processes of 3 tasks of it, at the memory limit of 64MiB"
            ),
            (
                Severity::Note,
                1,
                "ann/web: the kernel killed 1 process of 1 task of it, since n2 was out of memory"
            ),
        ]
    );
    assert!(found[0].hint.contains("/web task.memory=128MiB"), "{}", found[0].hint);
}

#[test]
fn quotas_that_promise_more_than_the_cell_has_are_a_problem() {
    let mut facts = well();
    facts.promised = Resources::new(10_000, 8 << 30);
    assert_eq!(facts.kinds(), []);
    facts.examined.values_mut().for_each(|node| node.capacity = Resources::new(3_000, 8 << 30));
    assert_eq!(facts.kinds(), [of(ProblemKind::Promised, &[])]);
    let text = &diagnose(&facts)[0].cause;
    assert_eq!(text, "cpu: the quotas of production promise 10, and the nodes that respond have 9");
}

/// The findings of n1 if they have changed: their kinds, peers and times.
fn judge(
    check: &mut SelfCheck,
    facts: &CellFacts,
    later_ms: u64,
) -> Option<Vec<(ProblemKind, Option<u64>, u64)>> {
    let own = facts.examined[&NodeId(1)].clone();
    let alive = facts.roster.clone();
    let found = check.judge(own, alive, &BTreeMap::new(), NOW + later_ms)?;
    Some(
        found
            .into_iter()
            .map(|found| (found.kind, found.peer.map(|id| id.0), found.since_ms.unwrap() - NOW))
            .collect(),
    )
}

#[test]
fn a_node_reports_only_its_own_problems_and_keeps_their_times() {
    let mut facts = well();
    let check = &mut SelfCheck::default();
    facts.node(1).peers[0].clock_offset_ms = Some(9_000);
    assert_eq!(judge(check, &facts, 0), None, "the clock of n2 is wrong");
    facts.node(1).peers[1].clock_offset_ms = Some(9_000);
    judge(check, &facts, 0);
    facts.node(1).min_free_disk = Some(1);
    facts.node(1).peers[1].error = Some("timeout".into());
    let expected = [
        (ProblemKind::Clock, None, 0),
        (ProblemKind::Disk, None, 5),
        (ProblemKind::NoConnection, Some(3), 5),
    ];
    assert_eq!(judge(check, &facts, 5).unwrap(), expected);
}

#[test]
fn a_ledger_is_behind_if_it_lacks_what_others_had_at_the_check_before() {
    let mut facts = well();
    let check = &mut SelfCheck::default();
    for index in [1_000, 2_000] {
        (facts.node(1).applied, facts.node(1).peers[0].applied) = (index - 500, Some(index));
        assert_eq!((judge(check, &facts, 0), check.pause_ms()), (None, 15_000), "it follows a busy cell");
    }
    assert_eq!(judge(check, &facts, 0).unwrap(), [(ProblemKind::LedgerBehind, None, 0)]);
    facts.node(1).applied = 2_000;
    assert_eq!(judge(check, &facts, 0), Some(vec![]));
}

#[test]
fn a_node_pings_all_its_neighbours_in_turn_and_a_note_causes_no_more_checks() {
    let mut facts = well();
    let check = &mut SelfCheck::default();
    facts.node(1).warnings.push(NodeWarning { text: "it is dark".into(), at_ms: NOW, stuck: false });
    let neighbours: Vec<_> = (2..9).map(NodeId).collect();
    let mut pinged: BTreeSet<_> = BTreeSet::new();
    for round in 0..4 {
        assert_eq!(check.peers(&neighbours).len(), 2);
        pinged.extend(check.peers(&neighbours));
        let changed = judge(check, &facts, round * 60_000);
        assert_eq!(
            (changed, check.pause_ms()),
            ((round == 0).then(|| vec![(ProblemKind::Warning, None, 0)]), 60_000)
        );
    }
    assert_eq!((Vec::from_iter(pinged), check.peers(&[]).len()), (neighbours, 0));
}

#[test]
fn a_slow_node_reports_the_finding_that_placement_reads() {
    let mut facts = well();
    facts.node(1).slow = Some(wire::diagnosis::SlowPart::Disk);
    let found =
        SelfCheck::default().judge(facts.node(1).clone(), BTreeMap::new(), &BTreeMap::new(), NOW).unwrap();
    assert_eq!(found[0].kind, ProblemKind::SlowNode);
    assert!(found[0].cause.starts_with("n1 is slow: for five minutes, waits for its disk"), "{found:?}");
}

#[test]
fn an_operation_that_keeps_failing_is_a_problem_in_the_self_check() {
    let warning = NodeWarning { text: "cannot write: full".into(), at_ms: NOW, stuck: true };
    let own = NodeDiagnosis { name: "n1".into(), warnings: vec![warning], ..Default::default() };
    let found =
        SelfCheck::default().judge(own, Default::default(), &Default::default(), NOW).unwrap_or_default();
    let text = "n1 keeps retrying: cannot write: full";
    assert!(found.iter().any(|finding| finding.severity.is_problem() && finding.cause == text), "{found:?}");
}
