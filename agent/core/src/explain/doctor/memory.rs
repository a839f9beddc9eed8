//! Findings about running tasks with OOM-killed processes.

use std::collections::{BTreeMap, BTreeSet};

use model::{ids::JobKey, obstacle::format_amount, resources::MEMORY, task::Cause};

use super::{CellFacts, Finding, list, note};

/// The OOM kills of one job, either at its own limit or because a node was out of memory.
#[derive(Default)]
struct Lost {
    nodes: BTreeSet<String>,
    tasks: usize,
    processes: u64,
    limit_bytes: u64,
}

/// Reports OOM kills, grouped by job.
pub(super) fn killed(facts: &CellFacts, found: &mut Vec<Finding>) {
    let mut jobs: BTreeMap<(&JobKey, bool), Lost> = BTreeMap::new();
    for node in facts.examined.values() {
        for task in &node.oom_killed {
            let lost = jobs.entry((&task.job, task.kills.cause == Cause::OomHost)).or_default();
            lost.nodes.insert(node.name.clone());
            lost.tasks += 1;
            lost.processes += task.kills.count;
            lost.limit_bytes = lost.limit_bytes.max(task.kills.limit_bytes);
        }
    }
    for ((job, host), lost) in jobs {
        let nodes: Vec<String> = lost.nodes.iter().cloned().collect();
        let processes = if lost.processes == 1 { "process" } else { "processes" };
        let tasks = if lost.tasks == 1 { "task" } else { "tasks" };
        let killed =
            format!("the kernel killed {} {processes} of {} {tasks} of it", lost.processes, lost.tasks);
        let (text, hint) = if host {
            let text = format!("{job}: {killed}, since {} was out of memory", list(&nodes));
            (text, "covey top shows which tasks use the memory; run fewer there, or add a node".to_owned())
        } else {
            let limit = format_amount(MEMORY, lost.limit_bytes);
            let more = format_amount(MEMORY, lost.limit_bytes.saturating_mul(2));
            let text = format!("{job}: {killed}, at the memory limit of {limit}");
            let run = format!("covey set {job} task.memory={more}");
            (text, format!("set a higher memory limit: {run} (covey advise {job} recommends one)"))
        };
        let means =
            "the work of these processes was interrupted; the tasks continue, and it may happen again";
        found.push(note("oom_kills", nodes, text, means, &hint));
    }
}
