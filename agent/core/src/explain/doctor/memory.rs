//! Findings about running tasks with OOM-killed processes.

use std::collections::{BTreeMap, BTreeSet};

use model::{ids::JobKey, obstacle::format_amount, resources::MEMORY, task::Cause};
use placement::why::LimitKill;

use super::{CellFacts, Problem, ProblemKind, list, note};

/// The OOM kills of one job, either at its own limit or because a node was out of memory.
#[derive(Default)]
struct Lost {
    nodes: BTreeSet<String>,
    tasks: usize,
    processes: u64,
    /// The highest limit that a task has reached, with its index and the memory of its node.
    limit_bytes: u64,
    index: u32,
    node_bytes: u64,
}

/// Reports OOM kills, grouped by job.
pub(super) fn killed(facts: &CellFacts, found: &mut Vec<Problem>) {
    let mut jobs: BTreeMap<(&JobKey, bool), Lost> = BTreeMap::new();
    for node in facts.examined.values() {
        for task in &node.oom_killed {
            let lost = jobs.entry((&task.job, task.kills.cause == Cause::OomHost)).or_default();
            lost.nodes.insert(node.name.clone());
            lost.tasks += 1;
            lost.processes += task.kills.count;
            if task.kills.limit_bytes > lost.limit_bytes {
                lost.limit_bytes = task.kills.limit_bytes;
                lost.index = task.index;
                lost.node_bytes = node.capacity.get(MEMORY);
            }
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
            (
                text,
                "covey report top shows which tasks use the memory; run fewer there, or add a node and drain this one"
                    .to_owned(),
            )
        } else {
            let limit = format_amount(MEMORY, lost.limit_bytes);
            let text = format!("{job}: {killed}, at the memory limit of {limit}");
            let kill = LimitKill {
                job,
                index: lost.index,
                limit_bytes: Some(lost.limit_bytes),
                node_bytes: Some(lost.node_bytes),
            };
            let fix = kill.fix(&facts.ledger).map(|fix| fix.sentence());
            (text, fix.unwrap_or_else(|| format!("`covey why {job}` shows what would help")))
        };
        let means =
            "the work of these processes was interrupted; the tasks continue, and it may happen again";
        let topic = Some(if host { format!("{job} out of node memory") } else { job.to_string() });
        found.push(Problem { topic, ..note(ProblemKind::OomKills, nodes, text, means, &hint) });
    }
}
