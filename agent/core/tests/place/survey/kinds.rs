//! Schedules, system jobs and allocs.

use ledger::Command;
use model::ids::NodeId;
use serde_json::json;

use super::cell::{ALL, Cell};

#[test]
fn of_a_schedule_only_the_last_result_is_a_problem() {
    let mut cell = Cell::new(3);
    cell.submit("backup", 1, "1", json!({"kind": "batch", "schedule": "@every 2s", "deadline": "1s"}));
    assert_eq!(cell.problems(), [""; 0]);
    assert_eq!(json!(cell.survey().summary(ALL).tasks), json!({}));
    (0..4).for_each(|_| cell.pass(1_000));
    let problem = cell.only_problem();
    assert!(problem.starts_with("broken backup.2,") && problem.contains("deadline"), "{problem}");
    let job = cell.job("backup", None, ALL);
    assert_eq!((job.problems.len(), job.tasks.len(), job.schedule.unwrap().runs.len()), (1, 0, 2));
}

#[test]
fn a_system_job_has_tasks_only_for_the_nodes_that_fit() {
    let mut cell = Cell::new(5);
    cell.submit("exporter", 0, "1", json!({"kind": "system", "require": ["rack=r0"]}));
    cell.entry(Command::Label { node: NodeId(1), labels: [("rack".into(), Some("r1".into()))].into() });
    assert_eq!(cell.problems(), [""; 0]);
    assert_eq!(json!(cell.survey().summary(ALL).tasks), json!({"running": 3}));
    cell.submit("nowhere", 0, "1", json!({"kind": "system", "require": ["rack=r9"]}));
    assert!(cell.only_problem().starts_with("broken nowhere, 0 tasks: no node fits"));
    cell.kill(3..4);
    cell.pass(60_000);
    assert!(cell.problems()[0].starts_with("broken n3, 0 tasks: n3 is gone =>"));
}

#[test]
fn an_alloc_and_its_tasks_are_summed_once() {
    let mut cell = Cell::new(3);
    cell.submit("slots", 2, "2", json!({"kind": "alloc"}));
    cell.submit("web", 1, "1", json!({"alloc": "slots"}));
    assert_eq!(cell.problems(), [""; 0]);
    assert_eq!(cell.survey().summary(ALL).sums.limit.cpu_milli, 4000);
    assert_eq!(cell.job("web", None, ALL).job.sums.limit.cpu_milli, 1000);
}

#[test]
fn a_run_that_blocks_its_schedule_is_a_problem_with_the_number_of_missed_runs() {
    for overlap in ["wait", "skip"] {
        let mut cell = Cell::new(3);
        cell.submit("hung", 1, "1", json!({"kind": "batch", "schedule": "@every 2s", "overlap": overlap}));
        cell.pass(1_000);
        assert_eq!(cell.problems(), [""; 0]);
        (0..6).for_each(|_| cell.pass(1_000));
        let problem = cell.only_problem();
        assert!(problem.starts_with("broken hung,") && problem.contains("missed 3 runs"), "{problem}");
        let of_job = cell.job("hung", None, ALL).problems;
        assert!(of_job[0].fixes.iter().any(|fix| fix.command == "covey stop ann/hung.1"), "{of_job:?}");
    }
}

#[test]
fn a_system_job_is_not_blamed_for_a_blocked_drain() {
    let mut cell = Cell::new(2);
    cell.submit("exporter", 0, "100m", json!({"kind": "system"}));
    cell.submit("web", 2, "1500m", json!({}));
    // The system task is listed only until the ledger has recorded that its job is leaving the node.
    cell.entry_without_effects(Command::drain(NodeId(1), true));
    let problems = cell.problems().join("\n");
    assert!(problems.contains("waits for 1 task that cannot move (ann/web/"), "{problems}");
    let blocked = cell.core.drain_status(NodeId(1)).unwrap().blocked;
    assert_eq!(blocked[0].job, "web");
    assert!(blocked[1].text.contains("stops last"), "{blocked:?}");
}
