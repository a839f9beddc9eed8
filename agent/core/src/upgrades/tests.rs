#![allow(clippy::unwrap_used)]

use ledger::{Binary, UpgradeState};
use model::version::is_older;

use super::{choice::*, *};

fn release(archs: &[&str]) -> Release {
    let binary = |arch: &&str| Binary { arch: (*arch).into(), digest: format!("sha256:{arch}"), bytes: 1 };
    Release {
        version: "0.3.0".into(),
        level: 9,
        binaries: archs.iter().map(binary).collect(),
        signatures: Default::default(),
    }
}

/// Each node is a name that begins with its rack, and flags: `v`oter, `p`lacer, `l`ease, `a`rm, `g`one, `o`ld.
fn cell(text: &str) -> Vec<Node> {
    let node = |(id, word): (u64, &str)| {
        let (name, flags) = word.split_once(':').unwrap_or((word, ""));
        Node {
            id: NodeId(id),
            name: name.into(),
            status: if flags.contains('g') { NodeStatus::Gone } else { NodeStatus::Live },
            rack: name[..1].into(),
            arch: if flags.contains('a') { "aarch64" } else { "x86_64" }.into(),
            version: "2.0.0".into(),
            level: Some(if flags.contains('o') { 1 } else { 8 }),
            voter: flags.contains(['v', 'p']),
            placer: flags.contains('p'),
            has_lease: flags.contains('l'),
        }
    };
    (0..).zip(text.split(' ')).map(node).collect()
}

fn ledger(level: u32) -> Ledger {
    Ledger { level, ..Ledger::default() }
}

/// Formats the turns of the upgrade. A `!` marks the long watch.
fn order(text: &str, archs: &[&str]) -> String {
    let nodes = cell(text);
    let show = |turn: &Turn| {
        let names: Vec<&str> = turn.nodes.iter().map(|id| &*nodes[id.0 as usize].name).collect();
        names.join("+") + if turn.watch_ms == CANARY_WATCH_MS { "!" } else { "" }
    };
    match plan(&ledger(8), &nodes, &release(archs)) {
        Ok(turns) => turns.iter().map(show).collect::<Vec<_>>().join(" "),
        Err(refusal) => refusal.message,
    }
}

#[test]
fn one_node_goes_first_then_racks_each_voter_alone_and_the_placer_last() {
    let amd = &["amd64"];
    assert_eq!(order("a1:p a2:l a3 a4 b1:v b2 b3 c1:v c2:g", amd), "a3! a2+a4 b2+b3 b1 c1 a1");
    assert_eq!(order("a1:p", amd), "a1!");
    assert_eq!(order("a1:p a2", amd), "a2! a1");
    assert_eq!(order("a1:p a2 a3 b1:a b2:a", &["amd64", "arm64"]), "a2! b1! a3 b2 a1");
}

#[test]
fn what_a_node_or_the_ledger_cannot_take_is_refused() {
    assert_eq!(order("a1:p a2:a", &["amd64"]), "the binary is for amd64, and the processor of a2 is arm64");
    assert!(order("a1:p a2:v a3:vg", &["amd64"]).ends_with("no majority without a3"));
    let refusal = |level| plan(&ledger(level), &cell("a1:p"), &release(&["amd64"])).unwrap_err().message;
    assert!(refusal(10).contains("could not read the ledger"));
}

#[test]
fn the_placer_waits_for_a_turn_and_stops_at_a_failure() {
    let upgrade = Upgrade {
        id: 7,
        release: release(&["amd64"]),
        source: None,
        by: None,
        started_ms: 0,
        state: UpgradeState::Running,
        reason: None,
        turn: Turn { nodes: [NodeId(1)].into(), watch_ms: 1 },
        done: BTreeSet::new(),
        unknown_fields: BTreeMap::new(),
    };
    let step =
        |text, answer, waited_ms| next_step(&upgrade, &cell(text), &[(NodeId(1), answer)].into(), waited_ms);
    let failure = |step| match step {
        Some(UpgradeStep::End { failure: Some(why), .. }) => why.to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(step("a1:p a2", Switch::Working, 0), None);
    assert_eq!(step("a1:p a2:g", Switch::Well, 0), None);
    let next = Turn { nodes: [NodeId(0)].into(), watch_ms: WATCH_MS };
    let turn = UpgradeStep::Turn { id: 7, well: [NodeId(1)].into(), next };
    assert_eq!(step("a1:p a2", Switch::Well, 0), Some(turn));
    assert_eq!(failure(step("a1:p a2", Switch::Failed("no".into()), 0)), "a2: no");
    assert!(failure(step("a1:p a2", Switch::Working, TURN_TIMEOUT_MS)).contains("within 5 minutes"));
}

#[test]
fn the_level_rises_only_if_all_nodes_know_it() {
    let level = |text| finished_level(&ledger(1), &cell(text)).map_err(|refusal| refusal.message);
    assert_eq!(level("a1:p a2 a3:g"), Ok(8));
    assert_eq!(level("a1:po a2:o"), Ok(1));
    assert!(level("a1:p a2:o").unwrap_err().contains("on a2 does not know"));
    assert!(level("a1:p a2:v a3:vg").unwrap_err().contains("no report from a3"));
    let settled = |level, for_ms| is_settled(KnownLevel { level, for_ms }, 8);
    assert!(settled(8, FINISH_AFTER_MS) && !settled(8, FINISH_AFTER_MS - 1) && !settled(7, u64::MAX));
}

fn on_trial() -> Choice {
    let binary = |version: &str| Candidate { digest: version.into(), version: version.into() };
    let trial = Trial { binary: binary("0.10.0"), upgrade: 7, watch_ms: 1, starts: 1 };
    Choice { current: Some(binary("0.3.0")), trial: Some(trial), installed: "a".into(), ..Choice::default() }
}

fn start(choice: &mut Choice, version: &str, identity: &str) -> String {
    choice.start(version, identity);
    choice.chosen().map_or("installed".into(), |binary| binary.version.clone())
}

#[test]
fn the_previous_binary_runs_after_three_starts_that_did_not_get_well() {
    let mut choice = on_trial();
    assert_eq!([(); 4].map(|()| start(&mut choice, "0.2.0", "a")), ["0.10.0", "0.10.0", "0.3.0", "0.3.0"]);
    assert_eq!(choice.failed.unwrap().0, 7);
    let mut choice = on_trial();
    choice.confirm_trial();
    assert_eq!([(); 4].map(|()| start(&mut choice, "0.2.0", "a")), ["0.10.0"; 4]);
}

#[test]
fn a_package_wins_if_it_is_installed_later_and_is_not_older() {
    assert_eq!(start(&mut on_trial(), "0.11.0", "b"), "installed");
    assert_eq!(start(&mut on_trial(), "0.10.0", "b"), "installed");
    assert_eq!(start(&mut on_trial(), "0.10.0-rc1", "b"), "0.10.0");
    assert_eq!(start(&mut on_trial(), "0.9.0", "b"), "0.10.0");
    assert_eq!(start(&mut on_trial(), "0.11.0", "a"), "0.10.0");
}

/// Binaries of other versions read and write this file.
#[test]
fn the_format_of_the_choice_stays() {
    let text = r#"{"current":{"digest":"0.3.0","version":"0.3.0"},"trial":{"binary":{"digest":"0.10.0","version":"0.10.0"},"upgrade":7,"watch_ms":1,"starts":1},"failed":[6,"why"],"installed":"a","later":1}"#;
    let choice: Choice = serde_json::from_str(text).unwrap();
    assert_eq!((&choice.trial, serde_json::to_string(&choice).unwrap().as_str()), (&on_trial().trial, text));
}

#[test]
fn a_pre_release_comes_before_its_release() {
    let ordered = ["1.0.0", "2.0.0-0", "2.0.0-dev", "2.0.0-rc1", "2.0.0", "2.0.1-dev", "2.10.0"];
    for pair in ordered.windows(2) {
        assert!(is_older(pair[0], pair[1]) && !is_older(pair[1], pair[0]), "{pair:?}");
    }
}
