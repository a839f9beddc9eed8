//! Findings about workers.

use ledger::{JobRecord, Ledger};

use super::{Problem, ProblemKind, Severity, broken, list};

/// The hint shown on a worker when no full node is available.
pub const WITHOUT_FULL_NODE: &str = "start a full node. If all are lost, a worker cannot recover the cell: it has neither the ledger nor the \
authority. Start a new cell, run `covey cell snapshot restore FILE` there, and join this machine to it (docs/nodes.md)";

/// Returns the finding that `covey cell doctor` shows on a worker. `hint` is used if no full node is alive.
pub fn on_worker(name: &str, has_full_node: bool, hint: &str) -> Problem {
    let nodes = vec![name.to_owned()];
    if has_full_node {
        let text = format!("{name} is a worker");
        let means = "only this node was examined";
        let hint = "for the whole cell, run `covey cell doctor` on a full node";
        let found = broken(ProblemKind::Worker, nodes, text, means, hint);
        return Problem { severity: Severity::Hint, ..found };
    }
    let means = "its tasks keep running, but nothing can be changed, placed or recovered, and no secret can be fetched";
    let text = format!("{name} is a worker, and no full node is alive");
    broken(ProblemKind::NoFullNode, nodes, text, means, hint)
}

/// Returns the finding on a node that was demoted, and whose agent has yet to restart as a worker.
pub fn demoted(name: &str) -> Problem {
    Problem { cause: format!("{name} is becoming a worker"), ..on_worker(name, true, "") }
}

/// Reports tasks on workers whose jobs have since come to require a full node. Such tasks stay until they are
/// moved.
pub fn misplaced(ledger: &Ledger) -> Vec<Problem> {
    let of_worker = |(node, entrusted): (_, &std::sync::Arc<ledger::Entrusted>)| {
        let jobs: std::collections::BTreeSet<_> = entrusted.tasks.values().map(|task| &task.job).collect();
        let is_barred = |it: &JobRecord| !it.is_ended() && it.job().is_ok_and(|job| !job.allows_workers());
        let jobs = jobs.into_iter().filter(|job| ledger.jobs.get(job).is_some_and(|it| is_barred(it)));
        let jobs: Vec<String> = jobs.map(ToString::to_string).collect();
        let name = &ledger.roster.get(node).filter(|_| !jobs.is_empty())?.name;
        let text = format!("the worker {name} still runs tasks that now need a full node: {}", list(&jobs));
        let means = "it has their secrets, and their volumes are not backed up";
        let hint = format!(
            "covey node drain {name}; a task with a volume cannot leave a worker, so undo the change to its job, or, if you trust the node with the secrets of the whole cell: covey node promote {name}"
        );
        Some(broken(ProblemKind::OnWorker, vec![name.clone()], text, means, &hint))
    };
    ledger.entrusted.iter().filter_map(of_worker).collect()
}
