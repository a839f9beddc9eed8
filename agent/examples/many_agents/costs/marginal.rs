//! Measures what one change costs the placer.
//!
//! The reports of 10,000 idle nodes cost far more than a change does, so the caller pauses them. Each round makes several changes, one after
//! another, and subtracts the load that remains just before and after them. The result is the median of the rounds.

use std::time::{Duration, Instant};

use agent_core::place::PlacerConfig;
use tokio::time::sleep;

use super::cell::{TASKS_PER_NODE, TestCell, job, offers, submit, until};
use crate::voter;

const ROUNDS: usize = 3;
const SUBMISSIONS_PER_ROUND: usize = 20;
/// A cell of 100 nodes has room for the tasks of 16.
const LOSSES_PER_ROUND: usize = 5;
/// Small enough to fit beside the tasks of a full node.
const SUBMITTED_CPU: &str = "0.01";
/// Lets the placer finish one change before the next, so that they do not share a plan.
const CHANGE_PAUSE: Duration = Duration::from_millis(50);
/// Work that the placer defers by up to this time counts towards the changes.
const DEFERRED_TIME: Duration = Duration::from_secs(1);
const BASELINE_TIME: Duration = Duration::from_millis(500);
/// The shortest `lost-after` that a cell accepts. Waiting longer would only add noise.
const SHORT_LOST_AFTER_MS: u64 = 100;
const REPORTS_PER_BATCH: usize = 100;
const BATCH_PAUSE: Duration = Duration::from_millis(15);

/// Submits jobs of one task, and waits until each runs.
pub(super) async fn submissions(cell: &mut TestCell) {
    let submit_one = async |cell: &mut TestCell| {
        let offered = offers();
        voter::commit(&cell.voters, submit(job(cell.tasks), 1, SUBMITTED_CPU)).await;
        cell.tasks += 1;
        until("the task runs", async || offers() > offered).await;
    };
    measure("submission", cell, SUBMISSIONS_PER_ROUND, submit_one).await;
}

/// Switches off single nodes, and waits until the tasks of each run elsewhere.
pub(super) async fn lost_nodes(cell: &mut TestCell) {
    cell.set_lost_after(SHORT_LOST_AFTER_MS).await;
    let offered = offers();
    let lose_one = async |cell: &mut TestCell| {
        // Nodes differ in their number of tasks, but the change must have the same size in every cell.
        let deviation = |at: &usize| cell.nodes[*at].node.task_count().abs_diff(TASKS_PER_NODE);
        let typical = (0..cell.nodes.len()).min_by_key(deviation).unwrap();
        let lost = cell.nodes.swap_remove(typical);
        let expected = offers() + lost.node.task_count();
        lost.switch_off();
        cell.declare_dead(&[lost]);
        until("the tasks run elsewhere", async || offers() >= expected).await;
    };
    measure("lost_node", cell, LOSSES_PER_ROUND, lose_one).await;
    println!("lost_node_tasks {}", (offers() - offered) as f64 / (ROUNDS * LOSSES_PER_ROUND) as f64);
    cell.set_lost_after(PlacerConfig::default().lost_after_ms).await;
}

async fn measure(name: &str, cell: &mut TestCell, count: usize, mut change: impl AsyncFnMut(&mut TestCell)) {
    let mut costs = Vec::new();
    for round in 0..ROUNDS {
        postpone_heartbeats(cell).await;
        let placer = cell.placer_index().await;
        let load_before = cell.voters[placer].load_during(BASELINE_TIME).await;
        println!("{name}_{round}_baseline_percent {}", load_before * 100.0);
        let begun = Instant::now();
        let before = cell.voters[placer].cpu();
        for _ in 0..count {
            change(cell).await;
            sleep(CHANGE_PAUSE).await;
        }
        sleep(DEFERRED_TIME).await;
        let used = (cell.voters[placer].cpu() - before).as_secs_f64();
        let elapsed = begun.elapsed().as_secs_f64();
        // The lower load is subtracted, so that a burst of other work cannot make the changes look cheap.
        let load = load_before.min(cell.voters[placer].load_during(BASELINE_TIME).await);
        let cost_ms = (used - load * elapsed) * 1e3 / count as f64;
        println!("{name}_{round}_ms {cost_ms}");
        costs.push(cost_ms);
        cell.await_all_tasks().await;
    }
    costs.sort_by(f64::total_cmp);
    println!("{name}_ms {}", costs[ROUNDS / 2]);
}

/// Sends an empty report from each node. In a large cell, its session then needs no heartbeat for ten seconds
/// (PROTOCOL voter-connections), which is longer than a round.
async fn postpone_heartbeats(cell: &TestCell) {
    for batch in cell.nodes.chunks(REPORTS_PER_BATCH) {
        batch.iter().for_each(|each| each.node.report_no_change());
        sleep(BATCH_PAUSE).await;
    }
    sleep(BASELINE_TIME).await;
}
