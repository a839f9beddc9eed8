//! The states, counts and addresses that `covey ps` shows.

use api::documents::job::JobSummary;
use model::task::{Cause, Exit, Report, State};
use serde_json::json;

use super::cell::{ALL, Cell, key};

fn web(cell: &Cell) -> JobSummary {
    cell.core.job(&key("web")).unwrap()
}

fn report(cell: &mut Cell, change: impl FnOnce(&mut Report)) {
    cell.change("web", 0, |node, task| change(node.tasks.get_mut(&task).unwrap()));
}

/// Checks the word for the job, for its only task, and in the page's counts.
#[track_caller]
fn assert_word(cell: &Cell, word: &str) {
    assert_eq!(web(cell).state.to_string(), word);
    assert_eq!(json!(cell.core.job_tasks(&key("web"))[0].condition), word);
    assert_eq!(json!(cell.job("web", None, ALL).job.conditions), json!({word: 1}));
}

#[test]
fn a_crash_loop_is_starting_and_then_failing_until_a_run_settles() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({}));
    for (failures, word) in [(0, "starting"), (1, "starting"), (2, "failing"), (3, "failing")] {
        for state in [State::Starting, State::Running] {
            report(&mut cell, |task| {
                task.failures = failures;
                task.state = state;
                task.ready = state == State::Running;
                task.settling_ms = task.ready.then_some(3_000);
            });
            assert_word(&cell, word);
        }
    }
    assert_eq!(web(&cell).ready, 0);
    report(&mut cell, |task| task.settling_ms = None);
    assert_word(&cell, "running");
    assert_eq!(web(&cell).ready, 1);
}

#[test]
fn a_task_that_was_restarted_for_its_health_is_failing_until_a_check_passes() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({}));
    for state in [State::Starting, State::Running, State::Stopping] {
        report(&mut cell, |task| {
            task.failures = 1;
            task.exit = Some(Exit { code: None, signal: Some(15), cause: Cause::Unhealthy });
            task.state = state;
            task.ready = false;
            task.healthy = (state == State::Stopping).then_some(false);
        });
        assert_word(&cell, "failing");
    }
}

#[test]
fn a_job_whose_port_stays_closed_becomes_unhealthy() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({"task": {"ports": ["http"]}}));
    report(&mut cell, |task| {
        task.ready = false;
        task.ports = [("http".into(), 80)].into();
    });
    assert_word(&cell, "starting");
    cell.pass(31_000);
    assert_word(&cell, "unhealthy");
}

#[test]
fn a_task_keeps_its_restarts_and_its_word_when_it_moves_and_the_placer_is_lost() {
    let mut cell = Cell::new(2);
    cell.submit("web", 1, "1", json!({}));
    report(&mut cell, |task| task.restarts = 3);
    let first = cell.change("web", 0, |node, task| node.fails(task));
    assert_ne!(cell.change("web", 0, |_, _| ()), first);
    report(&mut cell, |task| {
        task.restarts = 1;
        task.watched = false;
    });
    assert_word(&cell, "failing");
    assert_eq!(web(&cell).restarts, 4);
    report(&mut cell, |task| task.watched = true);
    assert_word(&cell, "running");
    cell.without_placer(2);
    assert_eq!(web(&cell).restarts, 4);
}

#[test]
fn a_job_lists_its_urls_and_hides_its_domains_from_others() {
    let mut cell = Cell::new(1);
    let publish = ["8080:80", "127.0.0.1:5433:5432"];
    let task = json!({"ports": ["http", "pg=5432"]});
    cell.submit("web", 1, "1", json!({"domain": "example.org/shop", "publish": publish, "task": task}));
    cell.change("web", 0, |node, _| node.info.addr = "10.0.0.7:7411".into());
    assert!(web(&cell).urls.iter().all(|url| !url.contains("example.org")), "no node is public");
    cell.change("web", 0, |node, _| _ = node.info.labels.insert("public".into(), "true".into()));
    let mut urls = web(&cell).urls;
    assert_eq!(urls.remove(0), "https://example.org/shop");
    assert_eq!(cell.job("web", None, &|_| false).job.job.urls, urls);
    assert_eq!(cell.survey().summary(&|_| false).jobs[0].job.urls, urls);
    urls.sort();
    assert_eq!(urls, ["http://10.0.0.7:8080", "tcp://127.0.0.1:5433"]);
    assert_eq!(web(&cell).cell_addresses, ["web:80", "web:5432"]);
}

#[test]
fn a_task_is_failing_until_it_has_clearly_outlasted_its_last_run() {
    for (kind, failed_run_ms, recovery_ms) in [
        ("service", 500, 6_000),
        ("service", 10_000, 120_000),
        ("service", 60_000, 120_000),
        ("batch", 5, 10_000),
        ("batch", 600_000, 1_200_000),
    ] {
        let mut cell = Cell::new(1);
        cell.submit("web", 1, "1", json!({"kind": kind, "band": "batch"}));
        report(&mut cell, |task| {
            task.failures = 2;
            task.failed_run_ms = failed_run_ms;
            task.since_ms = 1_000;
        });
        cell.pass(recovery_ms - 2_000);
        assert_word(&cell, "failing");
        cell.pass(2_000);
        assert_word(&cell, "running");
    }
}

#[test]
fn a_service_that_crashes_once_a_day_is_running() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({}));
    report(&mut cell, |task| {
        task.failures = 5;
        task.failed_run_ms = 86_400_000;
    });
    assert_word(&cell, "running");
}

#[test]
fn a_strict_singleton_counts_a_crash_and_a_lost_lease_once_each() {
    let mut cell = Cell::new(2);
    cell.submit("web", 1, "1", json!({"singleton": "strict"}));
    report(&mut cell, |task| task.restarts = 1);
    cell.change("web", 0, |node, task| node.fails(task));
    assert_eq!(web(&cell).restarts, 1);
    report(&mut cell, |task| {
        task.state = State::Failed;
        assert_eq!(task.restarts_of_next_copy(true), 2);
        assert_eq!(task.restarts_of_next_copy(false), 1);
    });
}
