//! The placer's decisions about mirrored volumes. Every plan is compared with one made from scratch.

mod failover;
mod handover;
mod secondary;

use ledger::{
    Command, Ledger, Mirror, MirrorChange, MirrorStep, PairChange, VolumeChange, VolumeCopy, VolumeStep,
    VolumeUpdate,
};
use model::{
    ids::NodeId,
    mirror::{CopyReport, CopyState, MirrorId},
    node::NodeInfo,
    volume::VolumeKey,
};
use placement::{
    intent::Intent,
    mirrors::{MirrorHealth, Reviewer, health},
    plan::{Plan, Planner},
    view::View,
};
use serde_json::{Value, json};

use crate::world::{G, World, job, pending, three};

/// Three nodes, and the placer's state for them. The mirror of `db/INDEX` has the id `INDEX`.
struct Cell {
    world: World,
    reviewer: Reviewer,
    planner: Planner,
    intent: Intent,
    planned_ledger: Ledger,
    planned_view: View,
}

fn key(index: u32) -> VolumeKey {
    VolumeKey { job: job("me", "db"), index }
}

fn database(mut keys: Value) -> Value {
    keys["task.volumes"] = json!([{"name": "data", "path": "/data", "copies": 2}]);
    keys
}

impl Cell {
    fn of(world: World) -> Cell {
        let (reviewer, planner, intent, planned_ledger, planned_view) = Default::default();
        Cell { world, reviewer, planner, intent, planned_ledger, planned_view }
    }

    /// `db/0` runs on n1, which has the only copy.
    fn alone(keys: Value) -> Cell {
        let mut cell = Cell::of(three());
        cell.world.submit("me", "db", database(keys));
        cell.create(0, 1);
        cell.settle();
        cell
    }

    /// `db/0` runs on n1, and n2 is in sync.
    fn in_sync(keys: Value) -> Cell {
        let mut cell = Cell::alone(keys);
        cell.resync(0, 2);
        cell.settle();
        cell
    }

    fn create(&mut self, index: u32, node: u64) {
        let copy = VolumeCopy {
            node: NodeId(node),
            generation: self.world.generation(0),
            names: ["data".to_string()].into(),
        };
        let update = VolumeUpdate {
            key: key(index),
            revision: None,
            change: VolumeChange::Current { copy, stack: None },
        };
        self.world.entry(Command::Volumes(VolumeStep::Update(vec![update])));
        self.change(index, MirrorChange::Create { node: NodeId(node), bytes: 4 * G, as_of: u64::MAX });
        self.report(index, node, CopyState::Serving);
    }

    fn resync(&mut self, index: u32, node: u64) {
        self.change_pair(index, PairChange::SetSecondary(NodeId(node)));
        self.report(index, node, CopyState::Receiving);
        self.change_pair(index, PairChange::MarkInSync);
    }

    fn mirror(&self, index: u32) -> &Mirror {
        self.world.ledger.volumes.mirror(MirrorId(index.into())).unwrap().1
    }

    fn health(&self) -> MirrorHealth {
        health(self.mirror(0), &self.world.intent(), &self.world.view)
    }

    fn change(&mut self, index: u32, change: MirrorChange) {
        self.world.entry(Command::Mirror(MirrorStep { key: key(index), id: MirrorId(index.into()), change }));
    }

    fn change_pair(&mut self, index: u32, change: PairChange) {
        self.change(index, MirrorChange::Pair { revision: self.mirror(index).pair.revision, change });
    }

    fn info(&mut self, node: u64) -> &mut NodeInfo {
        self.world.node(node).info.as_mut().unwrap()
    }

    fn report(&mut self, index: u32, node: u64, state: CopyState) -> &mut CopyReport {
        let Mirror { id, pair, bytes, .. } = *self.mirror(index);
        let copies = &mut self.info(node).mirrors;
        copies.retain(|copy| copy.id != id);
        copies.push(CopyReport {
            id,
            state,
            epoch: pair.epoch,
            consistent: true,
            bytes,
            used_percent: None,
            resync_percent: None,
            problem: None,
            is_too_small: false,
            awaited_image: None,
            reached: None,
            acknowledged: Default::default(),
            is_behind: false,
        });
        copies.last_mut().unwrap()
    }

    /// Commits what the placer decides now, and returns a description of it.
    fn review(&mut self) -> String {
        let mut shown = Vec::new();
        for step in self.reviewer.review(&self.world.intent(), &self.world.view).steps {
            shown.push(match step.change {
                MirrorChange::Pair { change: PairChange::SetSecondary(node), .. } => {
                    format!("secondary n{}", node.0)
                }
                MirrorChange::Discarded(node) => format!("discarded n{}", node.0),
                MirrorChange::Pair { change, .. } => format!("{change:?}"),
                change => format!("{change:?}"),
            });
            self.world.entry(Command::Mirror(step));
        }
        shown.join(", ")
    }

    fn plan(&mut self) -> Plan {
        for job in self.intent.update(&self.planned_ledger, &self.world.ledger) {
            self.planner.job_changed(&job);
        }
        for (id, node) in &self.planned_view.nodes {
            if self.world.view.nodes.get(id) != Some(node) {
                self.planner.node_changed(*id);
            }
        }
        self.planned_ledger = self.world.ledger.clone();
        self.planned_view = self.world.view.clone();
        let plan = self.planner.plan(&self.intent, &self.world.view);
        assert_eq!(plan, self.world.plan());
        plan
    }

    fn settle(&mut self) {
        for _ in 0..50 {
            let plan = self.plan();
            if plan.is_empty() {
                return;
            }
            self.world.obey(&plan);
        }
        panic!("it does not settle: {:#?}", self.plan());
    }

    /// Settles, and returns the nodes that have tasks of the job, by index.
    fn nodes_of(&mut self, name: &str) -> Vec<u64> {
        self.settle();
        self.world.at("me", name).into_iter().map(|(_, node)| node).collect()
    }

    fn why_pending(&mut self, name: &str) -> String {
        self.settle();
        pending(&self.plan(), self.world.key("me", name, 0)).join("; ")
    }
}
