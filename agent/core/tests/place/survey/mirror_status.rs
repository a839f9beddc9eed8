//! What users are told about mirrored volumes, and which copies they may promote.

use agent_core::explain::mirrors::{
    self,
    promotion::{self, Request},
};
use ledger::{Command, Entry, Ledger, MirrorChange, MirrorStep, PairChange};
use model::{
    error::Refusal,
    ids::NodeId,
    mirror::{CopyReport, CopyState, Epoch, MirrorId},
    node::IndexVolumes,
    volume::VolumeKey,
};
use placement::view::{NodeStatus, View};
use serde_json::json;
use wire::diagnosis::MirrorIssue;

use super::cell::{Cell, key};

const ID: MirrorId = MirrorId(7);
const BYTES: u64 = 64 << 20;
const PRIMARY: NodeId = NodeId(0);

fn db() -> VolumeKey {
    VolumeKey { job: key("db"), index: 0 }
}

fn step(change: MirrorChange) -> Command {
    Command::Mirror(MirrorStep { key: db(), id: ID, change })
}

fn copy(state: CopyState) -> CopyReport {
    CopyReport {
        id: ID,
        state,
        epoch: Epoch(1),
        consistent: true,
        bytes: BYTES,
        used_percent: None,
        resync_percent: None,
        problem: None,
        is_too_small: false,
        awaited_image: None,
        reached: None,
        acknowledged: Default::default(),
        is_behind: false,
    }
}

/// A cell of one node, which serves the volumes of `db`.
fn single_node() -> Cell {
    let mut cell = Cell::new(1);
    cell.submit("db", 1, "1", json!({"task": {"volumes": [{"name": "data", "path": "/data"}]}}));
    cell.change("db", 0, |node, _| {
        let held = IndexVolumes { names: ["data".to_owned()].into(), ..IndexVolumes::default() };
        node.info.volumes.insert("ann/db".into(), [(0, held)].into());
        node.info.mirrors = vec![copy(CopyState::Serving)];
    });
    assert!(matches!(mirrors::issues(&cell.core)[..], [MirrorIssue::UnknownCopy { id: ID, .. }]));
    cell.entry(step(MirrorChange::Create { node: PRIMARY, bytes: BYTES, as_of: u64::MAX }));
    cell
}

/// The inputs of a promotion, without a placer that would change them.
struct Copies {
    ledger: Ledger,
    view: View,
}

impl Copies {
    fn new(primary: NodeStatus) -> Copies {
        let cell = single_node();
        let mut view = cell.core.view().unwrap().1.clone();
        view.nodes.get_mut(&PRIMARY).unwrap().status = primary;
        Copies { ledger: Ledger::clone(&cell.seen().ledger), view }
    }

    fn with_secondary(mut self, id: u64, consistent: bool) -> Copies {
        let mut node = self.view.nodes[&PRIMARY].clone();
        node.name = format!("n{id}");
        node.status = NodeStatus::Live;
        node.info.as_mut().unwrap().mirrors = vec![CopyReport { consistent, ..copy(CopyState::Receiving) }];
        let revision = self.ledger.volumes.mirror(ID).unwrap().1.pair.revision;
        let admit = Command::Admit { node: NodeId(id), name: node.name.clone() };
        for command in
            [admit, step(MirrorChange::Pair { revision, change: PairChange::SetSecondary(NodeId(id)) })]
        {
            self.ledger.apply(self.ledger.applied + 1, &Entry::new(None, 1_000, command));
        }
        self.view.nodes.insert(NodeId(id), node);
        self
    }

    fn promote(&self, on: Option<u64>, accept_loss: bool) -> Result<u64, Refusal> {
        let request =
            Request { key: db(), on: on.map(NodeId), accept_loss, now_ms: 601_000, keeps_newer_copies: true };
        promotion::check(&request, &self.ledger.volumes, &self.view).map(|it| it.node.0)
    }
}

#[test]
fn a_mirror_with_one_copy_or_little_space_is_a_problem_even_while_its_task_runs() {
    let mut cell = single_node();
    cell.change("db", 0, |node, _| node.info.mirrors[0].used_percent = Some(79));
    assert!(cell.only_problem().contains("the volumes of ann/db/0 are degraded: there is no second copy"));
    assert!(matches!(mirrors::issues(&cell.core)[..], [MirrorIssue::Unhealthy(_)]));
    cell.change("db", 0, |node, _| node.info.mirrors[0].used_percent = Some(80));
    assert!(cell.problems()[1].contains("use 80 % of 64MiB"));
    cell.without_placer(1);
    assert_eq!(mirrors::of_task(&cell.core, &key("db"), 0).unwrap().status.used_percent, Some(80));
}

#[test]
fn a_promotion_names_the_age_and_the_loss_until_the_user_accepts_it() {
    let copies = Copies::new(NodeStatus::Gone).with_secondary(1, true);
    let refused = copies.promote(None, false).unwrap_err().message;
    assert!(refused.contains("for 10 min") && refused.contains("on n0 will be set aside"), "{refused}");
    assert_eq!(copies.promote(None, true), Ok(1));
}

#[test]
fn a_promotion_needs_a_lost_primary_and_a_consistent_copy() {
    let refused = |primary, consistent| {
        Copies::new(primary).with_secondary(1, consistent).promote(None, true).unwrap_err().message
    };
    assert!(refused(NodeStatus::Live, true).contains("is healthy"));
    assert!(refused(NodeStatus::NotReported, true).contains("not known yet"));
    assert!(refused(NodeStatus::Gone, false).contains("inconsistent"));
}

#[test]
fn a_promotion_falls_back_to_a_replaced_copy_and_never_guesses_between_two() {
    let rebuilt =
        |consistent| Copies::new(NodeStatus::Gone).with_secondary(1, true).with_secondary(2, consistent);
    assert_eq!(rebuilt(false).promote(None, true), Ok(1));
    assert!(rebuilt(true).promote(None, true).unwrap_err().message.contains("several copies"));
    assert_eq!(rebuilt(true).promote(Some(2), true), Ok(2));
}
