//! A decision of the placer, as it is recorded: its inputs and its orders (docs/replay.md). `place` makes them, `replay` reads them.
//!
//! The first decision of a *segment* has the whole state. Each later one has what changed since the one before. Orders are never
//! inputs: what they led to is recorded as it happened, so a decision that comes out differently does not affect the next.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use placement::{
    fnv::fnv1a,
    ids::{JobKey, NodeId, TaskKey, Uid},
    is_default,
    ledger::{Freeze, JobRecord, Recoveries, TimedStep},
    plan::{Plan, PlannedStep},
    task::TaskSpec,
    view::{NodeView, View},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// One plan that was not empty, or one set of steps by the clock.
#[derive(Debug, Clone)]
pub struct Decision {
    pub inputs: Inputs,
    pub outcome: Outcome,
}

/// What was decided.
#[derive(Debug, Clone)]
pub enum Outcome {
    /// Without the reasons why tasks wait.
    Plan(Box<Plan>),
    Timed(Vec<TimedStep>),
}

/// What a decision was made from.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inputs {
    /// Its position in its segment. 0: it has all jobs and nodes.
    pub number: u64,
    /// It was made by `placement::timed`, not by the planner.
    #[serde(skip_serializing_if = "is_default")]
    pub timed: bool,
    /// How many decisions before it were not recorded.
    #[serde(skip_serializing_if = "is_default")]
    pub unrecorded: u64,
    pub cell: CellInputs,
    /// None: unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recoveries: Option<Arc<Recoveries>>,
    /// Without nodes. Only the first of a segment has `older_jobs`, which do not change.
    pub view: View,
    /// The jobs and nodes that have changed. None: it was removed.
    pub jobs: Vec<(JobKey, Option<Arc<JobRecord>>)>,
    pub nodes: BTreeMap<NodeId, Option<NodeChange>>,
}

/// The small fields of the `Intent`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CellInputs {
    pub generation: u64,
    pub applied: u64,
    pub level: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub unheard: BTreeSet<NodeId>,
    #[serde(skip_serializing_if = "is_default")]
    pub freeze: Option<Freeze>,
    #[serde(skip_serializing_if = "is_default")]
    pub thawed_ms: u64,
}

/// A node that has changed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeChange {
    /// With only those tasks that have changed, and with `info` only if that has.
    pub node: NodeView,
    /// Its other tasks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<TaskKey>,
}

/// One thing to do, in the form in which record and replay are compared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// A word, so that orders of other versions can be read.
    pub kind: String,
    pub job: Uid,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// Its other fields, without those that are null, false or empty. A specification is there as its hash.
    pub detail: Value,
}

impl Decision {
    /// The number of jobs, nodes, reports and orders in it: a measure of its memory.
    pub fn weight(&self) -> usize {
        let Inputs { jobs, nodes, view, .. } = &self.inputs;
        let tasks: usize = nodes.values().flatten().map(|change| change.node.tasks.len()).sum();
        let orders = match &self.outcome {
            Outcome::Plan(plan) => plan.offers.len() + plan.stops.len() + plan.updates.len(),
            Outcome::Timed(steps) => steps.len(),
        };
        1 + jobs.len() + nodes.len() + tasks + orders + view.leases.len() + view.moving.len()
    }
}

impl Order {
    fn of_job(kind: &str, job: Uid, mut detail: Value) -> Order {
        if let Some(fields) = detail.as_object_mut() {
            fields
                .retain(|_, value| !matches!(value, Value::Null | Value::Bool(false)) && *value != json!([]));
        }
        Order { kind: kind.into(), job, index: None, node: None, detail }
    }

    fn of_task(kind: &str, (node, key): (NodeId, TaskKey), detail: Value) -> Order {
        Order { index: Some(key.index), node: Some(node), ..Order::of_job(kind, key.uid, detail) }
    }
}

impl Outcome {
    /// All that it says is to be done.
    pub fn orders(&self) -> Vec<Order> {
        let timed = |TimedStep { job: _, uid, revision, since_ms, action }: &TimedStep| {
            Order::of_job("timed", *uid, json!({"step": action, "revision": revision, "since_ms": since_ms}))
        };
        match self {
            Outcome::Plan(plan) => orders_of(plan),
            Outcome::Timed(steps) => steps.iter().map(timed).collect(),
        }
    }
}

fn orders_of(plan: &Plan) -> Vec<Order> {
    let (mut all, mut last) = (Vec::new(), None::<(&Arc<TaskSpec>, String)>);
    let destinations: BTreeMap<TaskKey, NodeId> = plan.destinations.iter().copied().collect();
    let mut add = |kind, task, detail| all.push(Order::of_task(kind, task, detail));
    for it in &plan.stops {
        let to = destinations.get(&it.key);
        let detail =
            json!({"generation": it.generation, "reason": it.reason, "if_down": it.if_down, "to": to});
        add("stop", (it.node, it.key), detail);
    }
    plan.forgets.iter().for_each(|task| add("forget", *task, json!({})));
    plan.keeps.iter().for_each(|it| add("keep", (it.node, it.key), json!({"generation": it.generation})));
    for (kind, copies) in [("cancel", &plan.cancels), ("end_gate", &plan.ended_gates)] {
        copies.iter().for_each(|(node, key, of)| add(kind, (*node, *key), json!({"generation": of})));
    }
    for it in &plan.restarts {
        let detail = json!({"generation": it.generation, "at": it.at, "if_down": it.if_down});
        add("restart", (it.node, it.key), detail);
    }
    for it in &plan.updates {
        let spec = hash(&it.spec);
        let detail =
            json!({"generation": it.generation, "version": it.version, "spec": spec, "added": it.added});
        add("update", (it.node, it.key), detail);
    }
    for it in &plan.offers {
        last.take_if(|(spec, _)| !Arc::ptr_eq(spec, &it.spec));
        let (_, spec) = last.get_or_insert_with(|| (&it.spec, hash(&it.spec)));
        let detail = json!({
            "version": it.version, "spec": spec, "remark": it.remark, "beside": it.beside, "victims": it.victims,
            "alternatives": it.alternatives,
        });
        add("start", (it.node, it.key), detail);
    }
    for PlannedStep { uid, update, seq, step } in &plan.steps {
        all.push(Order::of_job("step", *uid, json!({"step": step, "update": update, "seq": seq})));
    }
    for it in &plan.complete {
        let detail = json!({"success": it.success, "exit": it.exit, "restart_at": it.restart_at});
        all.push(Order { index: Some(it.index), ..Order::of_job("complete", it.uid, detail) });
    }
    all
}

/// FNV-1a of its JSON. It keeps orders short, and the job's environment out of what `covey replay` prints.
fn hash(spec: &TaskSpec) -> String {
    format!("{:016x}", fnv1a(serde_json::to_vec(spec).unwrap_or_default()))
}
