//! `covey report whatif` predicts what a change would do to a cell's tasks, by comparing forecasts with and without
//! the change.

pub mod more;

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Command, UpdateState, UpdateVerb, VolumeRecord};
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, TaskKey},
    node::{Allocations, NodeInfo, PredictedUsage},
    resources::Resources,
    task::Report,
    util::{open_enum::OpenEnum, text::truncate},
    volume::VolumeKey,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    forecast::{Forecast, HasTime},
    intent::{Mirrored, Verdict},
    mirrors::{Access, access, node_name, standby, start_problem},
    plan::Plan,
    view::{NodeStatus, NodeView, View},
};

pub use self::more::{More, more};

/// Maximum number of nodes that one query can add.
pub const MAX_NEW_NODES: u32 = 1_000;
/// Maximum number of tasks listed in a response.
const MAX_LISTED_TASKS: usize = 5_000;

/// A hypothetical change.
#[derive(Debug, Clone, PartialEq)]
pub enum Scenario {
    /// No change. The reported state is compared with the steady state.
    AsItIs,
    Crash(BTreeSet<NodeId>),
    Drain(BTreeSet<NodeId>),
    /// Empty nodes join. Any capacity and labels that are not given are copied from the node `like`.
    AddNodes {
        count: u32,
        like: Option<NodeId>,
        capacity: Resources,
        labels: BTreeMap<String, String>,
    },
    /// Entries of the ledger, such as the submission of jobs.
    Commands(Vec<Command>),
}

/// What happens to a task, ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The task cannot be placed.
    Pending,
    /// The task should move or be replaced, but cannot.
    Blocked,
    Stop,
    Move,
    /// The task restarts on the same node.
    Restart,
    InPlace,
    Start,
}

/// The predicted effect of a change on one task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskOutcome {
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub change: OpenEnum<Outcome>,
    /// The task's node without the change. `to` is its node with the change.
    pub node: Option<String>,
    pub to: Option<String>,
    /// The task that preempts this one, as `OWNER/JOB/INDEX`.
    pub evicted_by: Option<String>,
    /// Why the task cannot be placed, or a remark about its start.
    pub text: String,
}

/// The effect of a change once the cell has reached a steady state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WhatIf {
    /// The affected tasks, worst outcomes first.
    pub tasks: Vec<TaskOutcome>,
    /// The number of affected tasks that did not fit in the response.
    pub omitted: usize,
    /// The number of pending tasks in the cell without the change. `pending` is the number with it.
    pub pending_before: usize,
    pub pending: usize,
    /// Whether the cell would lose its quorum. Nothing is placed until the quorum is back.
    pub loses_quorum: bool,
    /// The volumes that have a copy on a crashed node, worst outcomes first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeOutcome>,
}

/// Predicts the effect of a scenario. The caller must set `loses_quorum`, because a forecast does not know
/// the voters.
///
/// # Errors
/// Fails if the ledger would reject the change, or the computation times out.
pub fn whatif(mut before: Forecast, scenario: &Scenario, has_time: HasTime<'_>) -> Result<WhatIf, Refusal> {
    if let Scenario::Commands(commands) = scenario {
        commands.iter().for_each(|command| hold_update(&mut before, command));
    }
    let mut volumes = match scenario {
        Scenario::Crash(nodes) => after_crash(&before, nodes),
        _ => Vec::new(),
    };
    volumes.truncate(MAX_LISTED_TASKS);
    let old_rest = match scenario {
        Scenario::AsItIs => Plan::default(),
        _ => before.settle(has_time, |_| ()).ok_or_else(out_of_time)?,
    };
    let mut after = before.clone();
    apply_scenario(&mut after, scenario)?;
    let mut evicted = BTreeMap::new();
    let mut remarks = BTreeMap::new();
    let observe = |plan: &Plan| {
        for offer in &plan.offers {
            evicted.extend(
                offer.victims.iter().map(|victim| (victim.key, (offer.spec.job.clone(), offer.key.index))),
            );
            remarks.extend(offer.remark.clone().map(|remark| (offer.key, remark)));
        }
    };
    let rest = after.settle(has_time, observe).ok_or_else(out_of_time)?;

    let old = copies(&before.view);
    let new = copies(&after.view);
    let wanted =
        after.intent.jobs.values().flat_map(|job| job.indexes().map(|index| (job.task(index), &job.key)));
    let unwanted = old.iter().filter(|(key, _)| after.intent.verdict(**key) != Verdict::Wanted);
    let mut tasks = Vec::new();
    for (key, job) in wanted.chain(unwanted.map(|(key, (.., copy))| (*key, &copy.job))) {
        let old = old.get(&key);
        let new = new.get(&key);
        let is_asked = |id: &NodeId| matches!(scenario, Scenario::Drain(nodes) if nodes.contains(id));
        let outcome = match (old, new) {
            (_, None) if rest.pending.lacks_place(&key) && !old_rest.pending.lacks_place(&key) => {
                Outcome::Pending
            }
            (None, None) => continue,
            (Some(_), None) => Outcome::Stop,
            (None, Some(_)) => Outcome::Start,
            (Some((from, ..)), Some((to, ..))) if from != to => Outcome::Move,
            (_, Some((id, ..)))
                if rest.blocked.contains_key(&key)
                    && (is_asked(id) || !old_rest.blocked.contains_key(&key)) =>
            {
                Outcome::Blocked
            }
            (Some((.., old)), Some((.., new)))
                if (old.generation, old.restart_at) != (new.generation, new.restart_at) =>
            {
                Outcome::Restart
            }
            (Some((.., old)), Some((.., new))) if old.version != new.version => Outcome::InPlace,
            (Some(_), Some(_)) => continue,
        };
        if !has_time() {
            return Err(out_of_time());
        }
        let texts = rest.obstacles_of(key).iter().map(ToString::to_string).chain(remarks.remove(&key));
        let [node, to] = [old, new].map(|copy| copy.map(|(_, name, _)| name.to_string()));
        let evicted_by = evicted.remove(&key).map(|(job, index)| format!("{job}/{index}"));
        let text = truncate(texts.collect::<Vec<_>>().join("; "), model::obstacle::MAX_SHOWN_BYTES);
        let owner = job.owner.clone();
        let job = job.name.clone();
        let change = outcome.into();
        tasks.push(TaskOutcome { job, owner, index: key.index, change, node, to, evicted_by, text });
    }
    tasks.sort_by(|a, b| {
        (a.change.known(), &a.owner, &a.job, a.index).cmp(&(b.change.known(), &b.owner, &b.job, b.index))
    });
    let pending_before = match scenario {
        Scenario::AsItIs => tasks.iter().filter(|task| task.node.is_none()).count(),
        _ => old_rest.pending.lacking_place(),
    };
    let omitted = tasks.len().saturating_sub(MAX_LISTED_TASKS);
    tasks.truncate(MAX_LISTED_TASKS);
    Ok(WhatIf {
        tasks,
        omitted,
        pending_before,
        pending: rest.pending.lacking_place(),
        loses_quorum: false,
        volumes,
    })
}

/// Pauses the update that a command controls, so that the command is compared with the update as it is now.
/// Otherwise the baseline forecast would complete the update first.
fn hold_update(cell: &mut Forecast, command: &Command) {
    if let Command::ControlUpdate { job, verb } = command
        && *verb != UpdateVerb::Resume
        && let Some(update) = cell.ledger.jobs.get(job).and_then(|job| job.open_update())
        && update.state == UpdateState::Moving
    {
        // If the pause is refused, the command itself is refused later, which reports the error.
        let _ = cell.apply(Command::ControlUpdate { job: job.clone(), verb: UpdateVerb::Pause });
    }
}

/// The error for a query that timed out.
pub fn out_of_time() -> Refusal {
    let hint = "try again when the placer's node is less busy, or ask about a smaller change";
    Refusal::new(ErrorCode::Busy, "the forecast could not be computed in time", Some(hint))
}

/// The tasks that run, with the id and the name of their node.
fn copies(view: &View) -> BTreeMap<TaskKey, (NodeId, &str, &Report)> {
    let nodes = view.nodes.iter().filter(|(_, node)| node.status != NodeStatus::Gone);
    let all = nodes
        .flat_map(|(id, node)| node.tasks.values().map(|copy| (copy.key, (*id, node.name.as_str(), copy))));
    all.filter(|(_, (.., copy))| copy.state.holds_resources()).collect()
}

fn apply_scenario(cell: &mut Forecast, scenario: &Scenario) -> Result<(), Refusal> {
    match scenario {
        Scenario::AsItIs => Ok(()),
        Scenario::Crash(nodes) => {
            for (_, node) in cell.view.nodes.iter_mut().filter(|(id, _)| nodes.contains(id)) {
                node.status = NodeStatus::Gone;
                node.offers.clear();
            }
            Ok(())
        }
        Scenario::Drain(nodes) => nodes.iter().try_for_each(|node| cell.apply(Command::drain(*node, true))),
        Scenario::Commands(commands) => commands.iter().try_for_each(|command| cell.apply(command.clone())),
        Scenario::AddNodes { count, .. } if !(1..=MAX_NEW_NODES).contains(count) => {
            let message = format_args!("the number of new nodes must be from 1 to {MAX_NEW_NODES}");
            Err(Refusal::new(ErrorCode::Invalid, message, None))
        }
        Scenario::AddNodes { count, like, capacity, labels } => {
            let mut new = empty_node(&cell.view, *like)?;
            new.labels.extend(labels.clone());
            new.info.iter_mut().for_each(|info| info.capacity.0.extend(capacity.0.clone()));
            let last = cell.view.nodes.keys().next_back().map_or(0, |id| id.0);
            for number in 1..=*count {
                // No member can have this name.
                let id = NodeId(last.wrapping_add(number.into()));
                let name = format!("new#{number}");
                let info = new.info.clone().map(|info| NodeInfo { id, name: name.clone(), ..info });
                cell.view.nodes.entry(id).or_insert(NodeView { name, info, ..new.clone() });
            }
            // PROTOCOL rebalance
            cell.view.rebalancing.extend(cell.intent.jobs.keys().cloned());
            Ok(())
        }
    }
}

/// A node without tasks, images and volumes. Without `like`, it has the most common capacity, and the labels that all nodes share.
fn empty_node(view: &View, like: Option<NodeId>) -> Result<NodeView, Refusal> {
    let nodes = view.nodes.iter().filter(|(id, _)| like.is_none_or(|like| like == **id));
    let nodes: Vec<(&NodeView, &NodeInfo)> =
        nodes.filter_map(|(_, node)| Some((node, node.info.as_ref()?))).collect();
    let mut counts: BTreeMap<&Resources, usize> = BTreeMap::new();
    nodes.iter().for_each(|(_, info)| *counts.entry(&info.capacity).or_default() += 1);
    let Some((model, info)) = nodes.iter().max_by_key(|(_, info)| counts.get(&info.capacity)) else {
        let hint = "name a node that is alive with --like";
        return Err(Refusal::invalid("the node to copy has not reported its capacity").with_hint(hint));
    };
    let mut labels = model.all_labels();
    labels.retain(|label, value| {
        label != "node" && nodes.iter().all(|(node, _)| node.label(label) == Some(value))
    });
    let (images, volumes, failures) = Default::default();
    let info = NodeInfo {
        labels,
        images,
        volumes,
        failures,
        mirrors: Vec::new(),
        network: Default::default(),
        ..(*info).clone()
    };
    let kept = model.allocations.predicted.as_ref().map(|predicted| predicted.kept.clone());
    let predicted = kept.map(|kept| PredictedUsage { kept, ..PredictedUsage::default() });
    let allocations = Allocations { predicted, ..Allocations::default() };
    Ok(NodeView { status: NodeStatus::Live, info: Some(info), allocations, ..NodeView::default() })
}

// What a crash would do to data.

/// What happens to the volumes of a task, ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VolumeRisk {
    /// No running node has all of the data. It is lost unless a node returns.
    AtRisk,
    /// The secondary takes over with every acknowledged write.
    FailsOver,
    /// One copy is left, and the primary does not change.
    Degraded,
}

/// The predicted effect of a crash on the volumes of one task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumeOutcome {
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub change: OpenEnum<VolumeRisk>,
    /// Which copies are left.
    pub text: String,
}

/// Lists the volumes that have a copy on one of the nodes, worst outcomes first.
fn after_crash(cell: &Forecast, lost: &BTreeSet<NodeId>) -> Vec<VolumeOutcome> {
    let outcomes = cell.intent.volumes.iter().filter_map(|(key, record)| {
        let (risk, text) = match cell.intent.mirrors.get(key) {
            Some(mirrored) => of_mirror(cell, mirrored, lost)?,
            None if lost.contains(&record.copy.node) && has_data(cell, key, record) => {
                (VolumeRisk::AtRisk, format!("the only copy is on {}", record.node_name))
            }
            None => return None,
        };
        let job = key.job.clone();
        Some(VolumeOutcome { job: job.name, owner: job.owner, index: key.index, change: risk.into(), text })
    });
    let mut outcomes: Vec<VolumeOutcome> = outcomes.collect();
    outcomes.sort_by(|a, b| Ord::cmp(&a.change.known(), &b.change.known()));
    outcomes
}

/// Whether any of the volumes is more than a cache.
fn has_data(cell: &Forecast, key: &VolumeKey, record: &VolumeRecord) -> bool {
    let task = cell.intent.jobs.get(&key.job).and_then(|wanted| wanted.template(key.index));
    record.copy.names.iter().any(|name| task.is_none_or(|task| !task.container.is_cache(name)))
}

fn of_mirror(cell: &Forecast, mirrored: &Mirrored, lost: &BTreeSet<NodeId>) -> Option<(VolumeRisk, String)> {
    let pair = &mirrored.mirror.pair;
    let loses_secondary = pair.secondary.is_some_and(|node| lost.contains(&node));
    if !lost.contains(&pair.primary) && !loses_secondary {
        return None;
    }
    let primary = node_name(&cell.view, pair.primary);
    let Some(secondary) = pair.secondary.map(|node| node_name(&cell.view, node)) else {
        return Some((VolumeRisk::AtRisk, format!("the only copy is on {primary}")));
    };
    Some(if !lost.contains(&pair.primary) && access(mirrored, &cell.view) == Access::Primary {
        (VolumeRisk::Degraded, format!("{primary} continues with the only copy"))
    } else if loses_secondary {
        (VolumeRisk::AtRisk, format!("neither {primary} nor {secondary} would be available"))
    } else if standby(&mirrored.mirror, &cell.view).is_none() {
        let state = if pair.in_sync { "not available" } else { "out of sync" };
        (VolumeRisk::AtRisk, format!("the copy on {secondary} is {state}"))
    } else if mirrored.is_pinned {
        (VolumeRisk::AtRisk, format!("its tasks also have data on {primary} that is not mirrored"))
    } else if let Some(problem) = start_problem(mirrored, &cell.intent, &cell.view) {
        (VolumeRisk::Degraded, format!("{secondary} has every acknowledged write, but {problem}"))
    } else {
        let when = if cell.intent.freeze.is_some() { " when the freeze ends" } else { "" };
        (
            VolumeRisk::FailsOver,
            format!("the task restarts on {secondary}{when}, with every acknowledged write"),
        )
    })
}
