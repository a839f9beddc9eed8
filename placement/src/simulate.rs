//! A cell without a ledger, whose nodes carry out every command instantly. The planner's tests and the lab's
//! simulations use it.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use ledger::level::LEVEL;
use model::{
    ids::{Generation, JobKey, NodeId, Uid},
    job::Job,
    node::NodeInfo,
    resources::Resources,
};

use crate::{
    forecast::carry_out,
    intent::{DesiredJob, Intent},
    plan::{Plan, PlannedStop, Planner},
    view::{NodeStatus, NodeView, View},
};

/// A machine in the simulated cell.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Node {
    pub name: String,
    pub capacity: Resources,
    pub labels: BTreeMap<String, String>,
}

/// A simulated cell. Code that changes `view` must notify `planner`.
#[derive(Debug, Clone, Default)]
pub struct Cell {
    pub intent: Intent,
    pub view: View,
    pub planner: Planner,
    /// How many tasks were preempted, or evicted for prod.
    pub preempted: usize,
    next: Generation,
}

impl Node {
    /// Returns the properties that this node would report.
    pub fn info(&self, id: NodeId) -> NodeInfo {
        NodeInfo {
            id,
            name: self.name.clone(),

            ledger_level: LEVEL,
            labels: self.labels.clone(),
            capacity: self.capacity.clone(),
            ..NodeInfo::default()
        }
    }
}

impl Cell {
    /// Creates a cell in which each node's id is its position in `nodes`.
    pub fn new(nodes: &[Node]) -> Cell {
        let live = |(id, node): (NodeId, &Node)| {
            let name = node.name.clone();
            let info = Some(node.info(id));
            (id, NodeView { name, info, status: NodeStatus::Live, ..NodeView::default() })
        };
        let nodes = (0..).map(NodeId).zip(nodes).map(live).collect();
        Cell { view: View { nodes, ..View::default() }, ..Cell::default() }
    }

    /// Creates a job. Uid indexes are assigned consecutively from 1.
    pub fn submit(&mut self, owner: &str, job: Job) -> Uid {
        self.intent.applied += 1;
        let uid = Uid { cell: 0, index: self.intent.applied, part: 0 };
        let key = JobKey { owner: owner.into(), name: job.name.clone() };
        self.insert(Arc::new(DesiredJob::without_document(key, uid, job)));
        uid
    }

    /// Adds or replaces a job, and notifies the planner.
    pub fn insert(&mut self, job: Arc<DesiredJob>) {
        self.planner.job_changed(&job.key);
        self.intent.insert(job);
    }

    /// Deletes a job.
    pub fn withdraw(&mut self, uid: Uid) -> Option<Arc<DesiredJob>> {
        let key = self.intent.by_uid(uid)?.key.clone();
        self.planner.job_changed(&key);
        self.intent.remove(&key)
    }

    /// Computes the next plan without carrying it out.
    pub fn plan(&mut self) -> Plan {
        self.planner.plan(&self.intent, &self.view)
    }

    /// Carries out plans until one is empty, and returns that one.
    pub fn settle(&mut self) -> Plan {
        loop {
            let plan = self.plan();
            self.view.reserved_for = plan.reservations.keys().copied().collect();
            if plan.is_empty() {
                return plan;
            }
            self.carry_out(&plan);
        }
    }

    /// Carries out a plan, then evicts tasks as if prod used its full limits.
    pub fn carry_out(&mut self, plan: &Plan) {
        let victims = plan.victims().map(|victim| victim.key);
        self.preempted += victims.collect::<std::collections::BTreeSet<_>>().len();
        for id in carry_out(&mut self.view, plan, &mut self.next) {
            self.planner.node_changed(id);
            while let Some(eviction) = self.reclaim(id) {
                self.preempted += 1;
                carry_out(&mut self.view, &eviction, &mut self.next);
            }
        }
    }

    /// Carries out a plan, and leaves the tasks that run in reclaimed resources on their nodes.
    pub fn carry_out_without_evictions(&mut self, plan: &Plan) {
        for id in carry_out(&mut self.view, plan, &mut self.next) {
            self.planner.node_changed(id);
        }
    }

    /// Plans the next eviction on an overcommitted node: the largest task with the lowest priority.
    fn reclaim(&self, id: NodeId) -> Option<Plan> {
        let node = self.view.nodes.get(&id)?;
        let limits = node.allocations.limits();
        let (short, ..) = node.info.as_ref()?.capacity.first_shortage(&limits)?;
        let holders = node
            .tasks
            .values()
            .filter(|copy| !copy.band.is_prod() && copy.alloc.is_none() && copy.request.get(short) > 0);
        let victim = holders.min_by_key(|copy| (copy.priority, Reverse(copy.request.get(short))))?;
        let key = victim.key;
        let generation = victim.generation;
        let stop = PlannedStop { node: id, key, generation, reason: String::new(), if_down: false };
        Some(Plan { stops: Vec::from([stop]), ..Plan::default() })
    }
}
