//! Orders for people, with the names and reasons that the inputs of their decision give.

use placement::{
    ids::{JobKey, NodeId, TaskKey},
    intent::Intent,
    preemption::Victim,
    view::{NodeStatus, NodeView, View},
};
use serde::Deserialize;
use serde_json::Value;
use wire::documents::replay::ShownOrder;

use crate::{decision::Order, text::rfc3339};

/// Of the victims of an offer, and of the nodes that a task may have been on.
const MAX_NAMES: usize = 5;

fn task_of(order: &Order) -> Option<TaskKey> {
    Some(TaskKey { uid: order.job, index: order.index? })
}

/// A job that was deleted is still named in the reports of its tasks.
pub(super) fn job_of(order: &Order, intent: &Intent, view: &View) -> Option<JobKey> {
    let reported = || Some(view.nodes.get(&order.node?)?.tasks.get(&task_of(order)?)?.job.clone());
    intent.by_uid(order.job).map(|job| job.key.clone()).or_else(reported)
}

/// The jobs and indexes of the tasks that end for it.
pub(super) fn victims(order: &Order, view: &View) -> Vec<(JobKey, u32)> {
    let victims = order.detail.get("victims").and_then(|all| Vec::<Victim>::deserialize(all).ok());
    let node = order.node.and_then(|id| view.nodes.get(&id));
    let named = |victim: Victim| Some((node?.tasks.get(&victim.key)?.job.clone(), victim.key.index));
    victims.into_iter().flatten().filter_map(named).collect()
}

pub(super) fn order(order: &Order, placer: &str, intent: &Intent, view: &View) -> ShownOrder {
    let name = |id: NodeId| view.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.name.clone());
    let job = job_of(order, intent, view);
    let field = |name: &str| order.detail.get(name);
    let sentence = |name: &str| field(name).and_then(Value::as_str).map(String::from);
    let mut parts: Vec<String> = Vec::new();
    parts.extend(field("version").map(|version| format!("version {}", version["number"])));
    if order.kind == "start" {
        parts.extend(field("beside").map(|_| "beside its present copy".to_owned()));
        parts.extend(task_of(order).and_then(|key| origin(key, order.node, job.as_ref(), view)));
        let victims = victims(order, view);
        let names: Vec<_> =
            victims.iter().take(MAX_NAMES).map(|(job, index)| format!("{job}/{index}")).collect();
        let more = if victims.len() > MAX_NAMES { " and others" } else { "" };
        parts.extend(names.first().map(|_| format!("preempts {}{more}", names.join(", "))));
    }
    parts.extend(["reason", "remark", "alternatives"].into_iter().filter_map(sentence));
    parts
        .extend(field("to").and_then(|id| NodeId::deserialize(id).ok()).map(|id| format!("to {}", name(id))));
    parts.extend(field("step").map(words));
    if order.kind == "complete" {
        parts.push(if field("success").is_some() { "succeeded" } else { "failed" }.into());
    }
    let JobKey { owner, name: job } =
        job.unwrap_or_else(|| JobKey { owner: String::new(), name: order.job.to_string() });
    ShownOrder {
        time: rfc3339(view.wall_ms),
        placer: placer.into(),
        kind: order.kind.clone(),
        job,
        owner,
        index: order.index,
        node: order.node.map(name),
        text: parts.join("; "),
        detail: order.detail.clone(),
    }
}

/// Where a task was that starts on the node `to`, as far as the placer knew.
fn origin(key: TaskKey, to: Option<NodeId>, job: Option<&JobKey>, view: &View) -> Option<String> {
    if let Some(left) = view.moving.get(&key) {
        let node = view.nodes.get(left).filter(|_| Some(*left) != to)?;
        let why = match (view.preempted.contains(&key), node.draining) {
            (true, _) => ", where it was preempted",
            (_, true) => ", which was being drained",
            _ => ", where it was stopped",
        };
        return Some(format!("from {}{why}", node.name));
    }
    let gone = || view.nodes.values().filter(|node| node.status == NodeStatus::Gone);
    let generation = |node: &&NodeView| node.tasks.get(&key).map(|copy| copy.generation);
    if let Some(node) = gone().filter(|node| node.tasks.contains_key(&key)).max_by_key(generation) {
        return Some(format!("from {}, which was gone", node.name));
    }
    let unheard: Vec<&str> =
        gone().filter(|node| node.info.is_none()).map(|node| &*node.name).take(MAX_NAMES).collect();
    (!unheard.is_empty() && view.older_jobs.contains(job?))
        .then(|| format!("no node had it; gone since before this placer: {}", unheard.join(", ")))
}

/// `{"release": {"indexes": [1, 2]}}` is `release indexes 1, 2`.
fn words(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(words).collect::<Vec<_>>().join(", "),
        Value::Object(fields) if let Some(number) = fields.get("number") => number.to_string(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| format!("{name} {}", words(value)))
            .collect::<Vec<_>>()
            .join(", "),
        other => other.to_string(),
    }
}
