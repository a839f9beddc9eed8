//! A failover whose dead node was the placer.

use std::sync::Arc;

use agent_core::{
    network::services::ServiceList,
    place::{PlacerAction, PlacerConfig, PlacerCore, PlacerEvent, mirror_events},
};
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
use wire::{AgentReport, FromAgent, PlacerCommand, SessionId, service::Service};

use crate::place::models::NodeModel;

const ID: MirrorId = MirrorId(7);
const PRIMARY: NodeId = NodeId(1);
const SECONDARY: NodeId = NodeId(2);
const SESSION: SessionId = SessionId { placer: 1, agent: 1 };

fn key() -> VolumeKey {
    VolumeKey { job: JobKey { owner: "ann".into(), name: "db".into() }, index: 0 }
}

fn step(change: MirrorChange) -> Command {
    Command::Mirror(MirrorStep { key: key(), id: ID, change })
}

fn in_sync() -> Ledger {
    let volumes = json!([{"name": "data", "path": "/data", "copies": 2}]);
    let task = json!({"image": "hello:1", "volumes": volumes});
    let document = json!({"name": "db", "stack": "shop", "band": "batch", "task": task});
    let images = [("hello:1".to_string(), format!("sha256:{}", "0".repeat(64)))].into();
    let copy =
        VolumeCopy { node: PRIMARY, generation: Generation::default(), names: ["data".to_string()].into() };
    let record =
        VolumeUpdate { key: key(), revision: None, change: VolumeChange::Current { copy, stack: None } };
    let mut ledger = Ledger::at_newest_level();
    for command in [
        Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 },
        Command::Admit { node: PRIMARY, name: "n1".into() },
        Command::Admit { node: SECONDARY, name: "n2".into() },
        Command::submit(key().job, document, images, Expect::Any),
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

fn secondary() -> NodeModel {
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
        is_too_small: false,
        awaited_image: None,
        reached: None,
        acknowledged: Default::default(),
        is_behind: false,
    });
    node
}

fn reported(number: u64, report: AgentReport) -> PlacerEvent {
    let message = Box::new(FromAgent { session: SESSION, number, report, profiles: Vec::new() });
    PlacerEvent::Report { node: SECONDARY, message }
}

/// The events with which the secondary's node becomes the placer.
fn takeover(ledger: &Ledger) -> Vec<PlacerEvent> {
    vec![
        PlacerEvent::Activated { activation: ledger.activation, ledger: Arc::new(ledger.clone()) },
        PlacerEvent::MemberDead(PRIMARY),
        PlacerEvent::SessionOpened { node: SECONDARY, session: SESSION },
        reported(0, secondary().full()),
    ]
}

#[test]
fn a_new_placer_promotes_when_it_gives_up_the_primary_and_repeats_a_lost_proposal() {
    let before = in_sync();
    let promote = step(MirrorChange::Pair { revision: 3, change: PairChange::Promote });
    let mut core = PlacerCore::new(PlacerConfig { checks_plans: true, ..PlacerConfig::default() });
    let mut promotes = |ms: u64, events: Vec<PlacerEvent>| {
        core.handle_all(Now { mono_ms: ms, wall_ms: ms }, events)
            .contains(&PlacerAction::Propose(promote.clone()))
    };
    assert!(!promotes(1_000, takeover(&before)));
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

/// A placer, and what it has sent to the secondary's node.
struct Cell {
    core: PlacerCore,
    node: NodeModel,
    list: ServiceList,
    now_ms: u64,
}

impl Cell {
    /// Returns the database's entry in the node's service list after the events.
    fn handle(&mut self, events: Vec<PlacerEvent>) -> Service {
        // The timer sends the changes that the placer has delayed.
        for events in [events, vec![PlacerEvent::TimerFired]] {
            for action in self.core.handle_all(Now { mono_ms: self.now_ms, wall_ms: self.now_ms }, events) {
                let PlacerAction::Send { message, .. } = action else { continue };
                self.list.apply(message.services);
                if let PlacerCommand::Offer(offer) = message.command {
                    self.node.offers.insert(offer.key, *offer);
                }
            }
            self.now_ms += 10;
        }
        self.list.get(&key().job).map(|service| Service::clone(service)).unwrap_or_default()
    }

    fn commit(&mut self, ledger: &mut Ledger, command: Command) -> Service {
        ledger.apply(ledger.applied + 1, &Entry::new(None, 0, command));
        self.handle(vec![PlacerEvent::Ledger(Arc::new(ledger.clone()))])
    }
}

/// PROTOCOL unready-fallback
#[test]
fn the_service_list_tells_a_stack_when_its_database_fails_over_or_stops() {
    let mut ledger = in_sync();
    let core = PlacerCore::new(PlacerConfig { checks_plans: true, ..PlacerConfig::default() });
    let mut cell = Cell { core, node: secondary(), list: ServiceList::default(), now_ms: 1_000 };
    cell.handle(takeover(&ledger));
    cell.now_ms += ledger.settings.lost_after_ms;
    let failing_over = cell.handle(vec![PlacerEvent::TimerFired]);
    assert!(failing_over.starting && cell.node.offers.is_empty(), "{failing_over:?}");
    assert!(failing_over.stack.unwrap().is_mirrored);

    cell.commit(&mut ledger, step(MirrorChange::Pair { revision: 3, change: PairChange::Promote }));
    let task = cell.node.key(&key().job, 0).unwrap();
    let accepted = cell.node.accepted(task).unwrap();
    cell.handle(vec![reported(1, accepted)]);
    for (number, state) in (2..).zip(["running", "stopping", "starting", "running"]) {
        cell.node.becomes(task, &[state]);
        let report = reported(number, AgentReport::Delta(cell.node.delta(&[task])));
        assert_eq!(cell.handle(vec![report]).stack.unwrap().is_stopping, state == "stopping", "{state}");
    }
    // The placer's own order counts before the node confirms it.
    let told_to_stop = cell.commit(&mut ledger, Command::Stop { job: key().job, index: Some(0) });
    assert!(told_to_stop.stack.unwrap().is_stopping);
}
