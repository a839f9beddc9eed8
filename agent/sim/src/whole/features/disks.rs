//! Disks that turn read-only or fill up (PROTOCOL failed-disk).

use std::collections::BTreeMap;

use ledger::{Command, Expect};
use model::ids::{JobKey, NodeId};
use serde_json::{Value, json};

use crate::{
    runtime::{chance, run},
    seeds::{Violation, run_seeds, seeds},
    whole::{
        CONVERGENCE_TIMEOUT_MS, RECOVERY_TIMEOUT_MS, convergence, machine::NEWER, rules::Rule,
        simulation::Simulation, world::TraceMode,
    },
};

/// Longer than the detection of a failed disk and the moves that would follow.
const FULL_DISK_MS: u64 = 10_000;
/// The tasks of each job. There are enough for all nodes.
const COUNT: usize = 4;

fn submit(name: &str, volumes: Value) -> Command {
    let document = json!({
        "name": name, "count": COUNT, "band": "production",
        "task": {
            "image": "hello:1", "cpu": "100m", "memory": "128MiB", "grace": "400ms", "settle": "300ms", "volumes": volumes,
        },
    });
    let job = JobKey { owner: "me".into(), name: name.into() };
    let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
    Command::submit(job, document, images, Expect::Any)
}

/// Four nodes without random faults, which run the job `web` without volumes and the job `db` with volumes.
async fn calm_cell(without: Option<Rule>) -> Result<Simulation, Violation> {
    let mut cell = Simulation::begin_at_level(4, 0, TraceMode::Off, without, Some(NEWER)).await;
    cell.stop_faults();
    cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    cell.propose_until_acknowledged(submit("web", json!([]))).await;
    cell.propose_until_acknowledged(submit("db", json!([{"name": "data", "path": "/data"}]))).await;
    cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    Ok(cell)
}

/// Checks that all tasks of `stateless` run on other nodes, and that the placer knows the remaining ones to be unhealthy.
fn has_given_up_its_work(cell: &Simulation, failed: NodeId, stateless: &str) -> Result<(), Violation> {
    let leader = cell.cell.leader().ok_or("there is no leader")?;
    let world = cell.world.lock().unwrap();
    let running = world.checks.running().into_iter().filter(|((job, _), _)| job.name == stateless);
    let nodes: Vec<NodeId> = running.flat_map(|(_, runs)| runs).map(|(node, _)| node).collect();
    if nodes.len() != COUNT || nodes.contains(&failed) {
        return Err(format!("{stateless} runs on {nodes:?}, and the disk of n{} has failed", failed.0).into());
    }
    let (_, view) = world.agents[&leader].placer.core.view().ok_or("there is no placer")?;
    let node = &view.nodes[&failed];
    if !view.all_reported()
        || !node.has_failed_disk()
        || node.tasks.values().any(|task| task.healthy != Some(false))
    {
        return Err(
            format!("the placer does not know that the disk of n{} has failed: {node:?}", failed.0).into()
        );
    }
    Ok(())
}

async fn read_only_disk(without: Option<Rule>) -> Result<(), Violation> {
    let mut cell = calm_cell(without).await?;
    let failed = if chance(400) { cell.cell.leader().unwrap() } else { cell.any_node() };
    cell.fail_disk(failed);
    cell.wait_until(RECOVERY_TIMEOUT_MS, |cell| has_given_up_its_work(cell, failed, "web")).await?;

    // The node must open a session with the next placer, although it cannot store its promise.
    let placer = cell.cell.leader().unwrap();
    cell.crash(placer, false);
    cell.start(placer).await;
    cell.propose_until_acknowledged(submit("api", json!([]))).await;
    cell.wait_until(RECOVERY_TIMEOUT_MS, |cell| has_given_up_its_work(cell, failed, "api")).await?;

    cell.end_disk_faults().await;
    cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await.map(drop)
}

async fn full_disk(without: Option<Rule>) -> Result<(), Violation> {
    let mut cell = calm_cell(without).await?;
    let before = cell.world.lock().unwrap().checks.running();
    let full = cell.any_node();
    cell.fill_disk(full);
    cell.advance(FULL_DISK_MS).await;
    let after = cell.world.lock().unwrap().checks.running();
    if after != before {
        return Err(format!("a full disk on n{} has moved tasks: {before:?} became {after:?}", full.0).into());
    }
    cell.end_disk_faults().await;
    cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await.map(drop)
}

#[test]
fn a_node_with_a_read_only_disk_gives_up_its_work() {
    assert_eq!(run_seeds(seeds(10), |seed| run(seed, read_only_disk(None)).0), None);
}

#[test]
fn a_node_that_does_not_notice_its_read_only_disk_fails_a_check() {
    let failure = run(0, read_only_disk(Some(Rule::NoticeFailedDisk))).0.unwrap_err();
    assert!(failure.0.contains("has failed"), "{failure}");
}

#[test]
fn a_node_with_a_full_disk_keeps_its_tasks() {
    assert_eq!(run_seeds(seeds(5), |seed| run(seed, full_disk(None)).0), None);
}

#[test]
fn a_node_that_takes_a_full_disk_for_a_failed_one_fails_a_check() {
    let failure = run(0, full_disk(Some(Rule::FullIsNotFailed))).0.unwrap_err();
    assert!(failure.0.contains("has moved tasks"), "{failure}");
}
