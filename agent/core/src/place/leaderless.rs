//! A read-only view of the cell for when no placer responds. It is built from the newest available ledger and
//! the nodes' own reports.

use std::sync::Arc;

use ledger::Ledger;
use model::{ids::Activation, time::Now};
use placement::{plan::Plan, view::NodeStatus};
use wire::peer_request::NodeSnapshot;

use super::{Active, PlacerConfig, PlacerCore};
use crate::node::NodeCore;

/// A node's report about itself.
pub fn self_report(core: &NodeCore, applied: u64, voter: bool) -> NodeSnapshot {
    NodeSnapshot {
        node: core.node_info().clone(),
        allocations: core.allocations(),
        usage: core.usage(),
        tasks: core.reports(),
        promise: core.promise(),
        applied,
        voter,
        ended: core.exit_counts(),
        pressure: core.band_pressure().clone(),
    }
}

impl PlacerCore {
    /// Builds the view that a placer would have with only these nodes' reports. A desired task that no node
    /// reports is `unknown` if any member's report is missing, and `pending` otherwise.
    pub fn from_node_reports(ledger: Arc<Ledger>, parts: Vec<NodeSnapshot>, now: Now) -> PlacerCore {
        let mut active = Active::new(PlacerConfig::default(), Activation::default(), ledger, now);
        // There was no activation, so no member is newer than it.
        active.view.nodes.values_mut().for_each(|node| node.status = NodeStatus::NotReported);
        for part in parts {
            // Includes nodes that this ledger does not know yet.
            let node = active.view.nodes.entry(part.node.id).or_default();
            node.status = NodeStatus::Live;
            node.name.clone_from(&part.node.name);
            node.allocations = part.allocations;
            node.usage = part.usage;
            node.tasks = part.tasks.into_iter().map(|report| (report.key, report)).collect();
            node.info = Some(part.node.sanitized(now.wall_ms));
        }
        active.view.now_ms = now.mono_ms;
        let planned = active.planner.plan(&active.intent, &active.view);
        // The plan is not carried out. Only its reasons for pending tasks are shown.
        active.plan = Plan { pending: planned.pending, blocked: planned.blocked, ..Plan::default() };
        PlacerCore { config: PlacerConfig::default(), active: Some(active) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use ledger::{Command, Entry, Expect};
    use model::{
        ids::{CellId, Generation, JobKey, NodeId, TaskKey},
        job::Band,
        node::Allocations,
        task::{Report, State},
    };
    use serde_json::json;

    use super::*;
    use crate::explain::usage_summary::tests;

    /// A cell of nodes 1 to 3 that wants four copies of a job.
    fn ledger() -> Arc<Ledger> {
        let mut ledger = Ledger::at_newest_level();
        let mut commands =
            vec![Command::CreateCell { cell: CellId("ab".repeat(32)), name: "home".into(), generation: 1 }];
        for id in 1..=3 {
            commands.push(Command::Admit { node: NodeId(id), name: format!("n{id}") });
        }
        commands.push(Command::submit(
            job(),
            json!({"name": "web", "band": "batch", "count": 4, "task": {"image": "hello:1"}}),
            BTreeMap::from([("hello:1".into(), format!("sha256:{}", "0".repeat(64)))]),
            Expect::Any,
        ));
        for (index, command) in (1..).zip(commands) {
            ledger.apply(index, &Entry::new(None, 0, command));
        }
        Arc::new(ledger)
    }

    fn job() -> JobKey {
        JobKey { owner: "ann".into(), name: "web".into() }
    }

    /// Node `id`, with copies of these indexes: (index, activation of its generation).
    fn part(ledger: &Ledger, id: u64, copies: &[(u32, u64)]) -> NodeSnapshot {
        let record = &ledger.jobs[&job()];
        let report = |(index, activation): &(u32, u64)| Report {
            key: TaskKey { uid: record.uid, index: *index },
            generation: Generation { cell: 1, activation: *activation, seq: 0 },
            version: record.version,
            ..tests::report("web", *index, Band::Batch, State::Running, [100, 100, 0])
        };
        let tasks: Vec<Report> = copies.iter().map(report).collect();
        let mut books = Allocations::default();
        tasks.iter().for_each(|task| books.add(task.band, &task.request, &task.reservation));
        NodeSnapshot { allocations: books, applied: ledger.applied, ..tests::part(id, tasks, Vec::new()) }
    }

    fn rows(core: &PlacerCore) -> Vec<(u32, State, Option<u64>)> {
        core.job_tasks(&job()).into_iter().map(|t| (t.key.index, t.state, t.node.map(|n| n.0))).collect()
    }

    const NOW: Now = Now { mono_ms: 0, wall_ms: 0 };

    #[test]
    fn an_unreported_task_may_run_on_a_missing_node() {
        let ledger = ledger();
        let parts = vec![part(&ledger, 1, &[(0, 3)]), part(&ledger, 2, &[(1, 3)])];
        let core = PlacerCore::from_node_reports(ledger, parts, NOW);
        let running = State::Running;
        let unknown = State::Unknown;
        assert_eq!(
            rows(&core),
            [(0, running, Some(1)), (1, running, Some(2)), (2, unknown, None), (3, unknown, None)]
        );
        let reason = core.job_tasks(&job()).pop().unwrap().reason.unwrap();
        assert!(reason.contains("n3"), "{reason}");
        let job = core.job(&job()).unwrap();
        assert_eq!((job.running, job.pending), (2, 2));
        let nodes: Vec<_> = core.nodes().into_iter().map(|n| (n.name, n.status, n.tasks)).collect();
        let row = |name: &str, standing, tasks| (name.to_string(), standing, tasks);
        let live = NodeStatus::Live;
        let unheard = NodeStatus::NotReported;
        assert_eq!(nodes, [row("n1", live, 1), row("n2", live, 1), row("n3", unheard, 0)]);
    }

    #[test]
    fn with_all_reports_the_newest_copy_counts_and_the_others_are_pending() {
        let ledger = ledger();
        let parts = vec![
            part(&ledger, 1, &[(0, 3), (1, 3)]),
            part(&ledger, 2, &[(1, 7), (2, 3)]),
            part(&ledger, 3, &[]),
        ];
        let core = PlacerCore::from_node_reports(ledger, parts, NOW);
        let running = State::Running;
        assert_eq!(
            rows(&core),
            [(0, running, Some(1)), (1, running, Some(2)), (2, running, Some(2)), (3, State::Pending, None)]
        );
    }

    #[test]
    fn tasks_that_are_newer_than_the_ledger_are_shown() {
        let newer = ledger();
        let parts = vec![part(&newer, 1, &[(2, 3)])];
        let core = PlacerCore::from_node_reports(Arc::default(), parts, NOW);
        assert_eq!(rows(&core), [(2, State::Running, Some(1))]);
        assert_eq!((core.nodes().len(), core.nodes()[0].name.as_str()), (1, "n1"));
    }
}
