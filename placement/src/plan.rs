//! The planner compares the desired state (`Intent`) with the nodes' reports (`View`). The result is what the placer
//! sends to nodes and to the ledger next.
//!
//! A plan is a value that depends on these two only. The caller that executes it records in the `View` what it has sent,
//! so that the next plan does not repeat it. If nothing needs to change, the plan is empty. Comments cite the rules of
//! docs/protocol.md as PROTOCOL n.

mod allocs;
mod budgets;
mod choose;
mod copies;
mod directory;
mod disruption;
mod earlier_limits;
mod freeze;
mod lost_nodes;
mod max_per;
mod missing;
mod node_avoidance;
mod pending;
mod planner;
mod preempt;
mod preview;
mod rebalance;
mod replace;
mod request;
mod settle;
mod shutdown;
mod slow_nodes;
mod start_first;
mod strict;
pub mod system;
mod update_in_place;
mod update_step;
mod volumes;

use alloc::{collections::BTreeMap, string::String, sync::Arc, vec::Vec};

pub use self::{
    node_avoidance::{current_failure, is_current},
    pending::{Pending, PendingTasks},
    planner::Planner,
    preview::{TaskChange, TaskDiff, preview},
};

use crate::{
    ids::{Generation, JobKey, NodeId, TaskKey, Uid, Version},
    intent::Intent,
    ledger::{Completion, UpdateStep},
    obstacle::Obstacle,
    preemption::Victim,
    resources::Resources,
    task::TaskSpec,
    view::{OpenOffer, View},
};

/// What to do now, and the reasons why some tasks cannot run.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// In the order in which they were chosen: by priority, then round-robin over owners.
    pub offers: Vec<PlannedOffer>,
    pub stops: Vec<PlannedStop>,
    /// For the stops of drains and of rebalancing: where each task goes.
    pub destinations: Vec<(TaskKey, NodeId)>,
    pub keeps: Vec<PlannedKeep>,
    pub restarts: Vec<PlannedRestart>,
    /// Successors that must not take over any more.
    pub cancels: Vec<(NodeId, TaskKey, Generation)>,
    /// Copies whose gate is not needed any more.
    pub ended_gates: Vec<(NodeId, TaskKey, Generation)>,
    /// Updates in place.
    pub updates: Vec<PlannedUpdate>,
    /// Records of ended tasks that can be deleted.
    pub forgets: Vec<(NodeId, TaskKey)>,
    /// Indexes of batch jobs that have completed.
    pub complete: Vec<Completion>,
    /// The next steps of open updates.
    pub steps: Vec<PlannedStep>,
    /// Wall time at which an update or a preemption has to be looked at again, in milliseconds since 1970.
    pub wake_ms: Option<u64>,
    /// Tasks that should run, are on no node and are not offered by this plan. Each has at least one obstacle.
    pub pending: PendingTasks,
    /// Tasks that keep running in an old version or on a node where they fail repeatedly, and why they are not replaced
    /// now.
    pub blocked: BTreeMap<TaskKey, Arc<Vec<Obstacle>>>,
    /// The jobs of `View::rebalancing` whose spread no move improves.
    pub balanced: Vec<JobKey>,
    /// How many of the offers count against `View::brake`.
    pub braked_offers: u32,
}

/// A task to offer. The sender assigns its generation.
#[derive(Debug, Clone, PartialEq)]
pub struct PlannedOffer {
    pub node: NodeId,
    pub key: TaskKey,
    pub version: Version,
    pub spec: Arc<TaskSpec>,
    /// A remark about this start for the job's owner. A sentence.
    pub remark: Option<String>,
    /// It starts beside the copy of this generation, which ends once the new one is ready.
    pub beside: Option<Generation>,
    /// The tasks on that node that end for it, in this order.
    pub victims: Vec<Victim>,
    /// If there are victims: what else was considered. A clause.
    pub alternatives: Option<String>,
}

impl PlannedOffer {
    /// An offer that replaces nothing, and has no victims.
    fn new(node: NodeId, key: TaskKey, version: Version, spec: Arc<TaskSpec>) -> PlannedOffer {
        let (remark, beside, victims, alternatives) = Default::default();
        PlannedOffer { node, key, version, spec, remark, beside, victims, alternatives }
    }

    /// What the view records when it is sent with this generation.
    pub fn open(&self, generation: Generation) -> OpenOffer {
        OpenOffer {
            job: self.spec.job.clone(),
            generation,
            version: self.version,
            band: self.spec.band,
            restart_at: self.spec.restart_at,
            limit: self.spec.limit.clone(),
            ports: self.spec.ports.len() as u32,
            beside: self.beside,
            victims: self.victims.clone(),
            alloc: self.spec.alloc.as_ref().map(|alloc| alloc.generation),
        }
    }
}

/// Stops all generations up to this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedStop {
    pub node: NodeId,
    pub key: TaskKey,
    pub generation: Generation,
    pub reason: String,
    /// The task is not ready, so the limit for disruptions did not apply. The node refuses if it is by then (PROTOCOL 72).
    pub if_down: bool,
}

/// Confirms that a copy is the only one and may start (PROTOCOL 23).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedKeep {
    pub node: NodeId,
    pub key: TaskKey,
    pub generation: Generation,
}

/// A restart in place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedRestart {
    pub node: NodeId,
    pub key: TaskKey,
    pub generation: Generation,
    pub at: u64,
    /// As for a stop.
    pub if_down: bool,
}

/// An update in place. The copy keeps its generation and its process.
#[derive(Debug, Clone, PartialEq)]
pub struct PlannedUpdate {
    pub node: NodeId,
    pub key: TaskKey,
    pub generation: Generation,
    pub version: Version,
    pub spec: TaskSpec,
    /// Resources that the update needs beyond those that the copy has. What it releases counts once the node has
    /// reported it.
    pub added: Resources,
}

/// The step number `seq` of an update, for the ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedStep {
    pub uid: Uid,
    /// The update's id. 0: the job has none.
    pub update: u64,
    pub seq: u32,
    pub step: UpdateStep,
}

impl Plan {
    /// Whether there is nothing to do. Tasks may still be pending.
    pub fn is_empty(&self) -> bool {
        self.commands() == 0
    }

    /// The number of things to do.
    fn commands(&self) -> usize {
        self.offers.len()
            + self.stops.len()
            + self.keeps.len()
            + self.restarts.len()
            + self.cancels.len()
            + self.ended_gates.len()
            + self.updates.len()
            + self.forgets.len()
            + self.complete.len()
            + self.steps.len()
    }

    /// The victims of all offers.
    pub(crate) fn victims(&self) -> impl Iterator<Item = &Victim> {
        self.offers.iter().flat_map(|offer| &offer.victims)
    }

    /// Whether a task has no place, or cannot be replaced.
    pub(crate) fn waits(&self, key: TaskKey) -> bool {
        self.pending.contains_key(&key) || self.blocked.contains_key(&key)
    }

    /// Why it does.
    pub(crate) fn obstacles_of(&self, key: TaskKey) -> &[Obstacle] {
        let pending = self.pending.get(&key).map(|pending| &pending.obstacles);
        pending.or_else(|| self.blocked.get(&key)).map_or(&[], |obstacles| obstacles)
    }

    fn block(&mut self, key: TaskKey, obstacle: Obstacle) {
        self.blocked.insert(key, Arc::new(Vec::from([obstacle])));
    }

    fn wake_at(&mut self, wall_ms: u64) {
        self.wake_ms = Some(self.wake_ms.map_or(wall_ms, |other| other.min(wall_ms)));
    }
}

/// Plans the next steps for the whole cell, from scratch. Deterministic: equal inputs give equal plans.
pub fn plan(intent: &Intent, view: &View) -> Plan {
    Planner::default().plan(intent, view)
}
