//! A failover whose dead node was the placer.

use std::sync::Arc;

use agent_core::place::{PlacerAction, PlacerConfig, PlacerCore, PlacerEvent, mirror_events};
use ledger::{
    Command, Entry, Expect, Ledger, MirrorChange, MirrorStep, PairChange, VolumeChange, VolumeCopy,
    VolumeStep, VolumeUpdate,
};
use model::{
    ids::{CellId, Generation, JobKey, NodeId},
    mirror::{CopyReport, CopyState, Epoch, MirrorId},
    time::Now,
    volume::VolumeKey,
};
use serde_json::json;
use wire::{FromAgent, SessionId};

use crate::place::models::NodeModel;

const ID: MirrorId = MirrorId(7);
const PRIMARY: NodeId = NodeId(1);
const SECONDARY: NodeId = NodeId(2);

fn key() -> VolumeKey {
    VolumeKey { job: JobKey { owner: "ann".into(), name: "db".into() }, index: 0 }
}

fn step(change: MirrorChange) -> Command {
    Command::Mirror(MirrorStep { key: key(), id: ID, change })
}

fn in_sync() -> Ledger {
    let volumes = json!([{"name": "data", "path": "/data", "copies": 2}]);
    let document = json!({"name": "db", "band": "batch", "task": {"image": "hello:1", "volumes": volumes}});
    let images = [("hello:1".to_string(), format!("sha256:{}", "0".repeat(64)))].into();
    let copy =
        VolumeCopy { node: PRIMARY, generation: Generation::default(), names: ["data".to_string()].into() };
    let record =
        VolumeUpdate { key: key(), revision: None, change: VolumeChange::Current { copy, stack: None } };
    let mut ledger = Ledger::default();
    for command in [
        Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 },
        Command::Admit { node: PRIMARY, name: "n1".into() },
        Command::Admit { node: SECONDARY, name: "n2".into() },
        Command::Submit { job: key().job, document, images, expect: Expect::Any, again: false, force: false },
        Command::Volumes(VolumeStep::Update(vec![record])),
        step(MirrorChange::Create { node: PRIMARY, bytes: 4 << 30, as_of: u64::MAX }),
        step(MirrorChange::Pair { revision: 1, change: PairChange::SetSecondary(SECONDARY) }),
        step(MirrorChange::Pair { revision: 2, change: PairChange::MarkInSync }),
        Command::Activate { node: SECONDARY },
    ] {
        ledger.apply(ledger.applied + 1, &Entry::new(None, 0, command));
    }
    ledger
}

#[test]
fn a_new_placer_promotes_when_it_gives_up_the_primary_and_repeats_a_lost_proposal() {
    let before = in_sync();
    let mut node = NodeModel::new(SECONDARY, "n2", 4, 4);
    node.info.mirrors.push(CopyReport {
        id: ID,
        state: CopyState::Receiving,
        epoch: Epoch(1),
        consistent: true,
        bytes: 4 << 30,
        used_percent: None,
        resync_percent: None,
        problem: None,
        awaited_image: None,
    });
    let session = SessionId { placer: 1, agent: 1 };
    let message = Box::new(FromAgent { session, number: 0, report: node.full(), profiles: Vec::new() });
    let promote = step(MirrorChange::Pair { revision: 3, change: PairChange::Promote });
    let mut core = PlacerCore::new(PlacerConfig { checks_plans: true, ..PlacerConfig::default() });
    let mut promotes = |ms: u64, events: Vec<PlacerEvent>| {
        core.handle_all(Now { mono_ms: ms, wall_ms: ms }, events)
            .contains(&PlacerAction::Propose(promote.clone()))
    };
    let start = vec![
        PlacerEvent::Activated { activation: before.activation, ledger: Arc::new(before.clone()) },
        PlacerEvent::MemberDead(PRIMARY),
        PlacerEvent::SessionOpened { node: SECONDARY, session },
        PlacerEvent::Report { node: SECONDARY, message },
    ];
    assert!(!promotes(1_000, start));
    let gone_ms = 1_000 + before.settings.lost_after_ms;
    assert!(promotes(gone_ms, vec![PlacerEvent::TimerFired]));
    assert!(!promotes(gone_ms + 500, vec![PlacerEvent::MemberAlive(SECONDARY)]));
    assert!(promotes(gone_ms + 1_000, vec![PlacerEvent::TimerFired]));

    let mut after = before.clone();
    after.apply(after.applied + 1, &Entry::new(None, 0, promote.clone()));
    assert_eq!(mirror_events(&before, &after)[0].text, "its volumes failed over from n1 to n2");
    assert!(!promotes(gone_ms + 1_001, vec![PlacerEvent::Ledger(Arc::new(after))]));
    assert_eq!(core.view().unwrap().1.nodes[&SECONDARY].offers.len(), 1);
}
