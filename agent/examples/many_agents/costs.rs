//! `many_agents costs NODES` measures the CPU time of the leading voter: idle, for a submission, for a lost node and for a failover.
//!
//! Real, in each of three voters: the placer's loop and core, the ledger with Raft on disk, the service list, the responses to pulls, the
//! membership thread, and QUIC with mutual TLS. Each node has its own certificate, UDP socket and connections, and the agent's end of
//! the session.
//!
//! Not real: all of it runs in one process, on loopback. The voters have no API, and none of the daemon's other loops. The nodes run no
//! containers, write nothing to disk, and drop the entries that they pull. In a large cell, only a few of them pull the service list.
//! They take no part in membership: this program tells the voters which of them are alive.

mod cell;
mod marginal;

use std::{
    path::Path,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use ledger::{Command, Expect};
use tokio::time::sleep;

use self::cell::{JOB_TASKS, TestCell, job, offers, until};
use crate::{
    node::{self, COUNTS},
    voter::{self, Voter},
};

/// Two intervals of the nodes' reports and pulls.
const IDLE_TIME: Duration = Duration::from_secs(20);
/// How long to watch for offers that a new placer should not make.
const LATE_OFFER_TIME: Duration = Duration::from_secs(5);
const MIN_NODES: usize = 100;
/// After the single losses, a smaller cell has no room for the tasks of another tenth of its nodes.
const MIN_NODES_TO_LOSE_A_TENTH: usize = 300;
/// More heaps than threads. A voter that shared a heap would wait for the lock of a thread with the lowest priority.
const HEAPS: i32 = 256;

pub(crate) fn run(nodes: usize) {
    assert!(nodes >= MIN_NODES, "the cell needs at least {MIN_NODES} nodes");
    // SAFETY: changes only a parameter of the allocator.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, HEAPS) };
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(measure(nodes, dir.path()));
}

async fn measure(nodes: usize, dir: &Path) {
    let mut cell = TestCell::start(nodes, dir).await;
    println!("tasks {}", cell.tasks);
    phase("idle", idle(&cell)).await;
    node::pause();
    phase("submission", marginal::submissions(&mut cell)).await;
    phase("lost_node", marginal::lost_nodes(&mut cell)).await;
    cell.resume().await;
    phase("fail_over", fail_over(&mut cell)).await;
    if nodes >= MIN_NODES_TO_LOSE_A_TENTH {
        phase("tenth", lose_a_tenth(&mut cell)).await;
    }
    // A runtime cannot be dropped inside another runtime.
    std::mem::forget(cell);
}

/// Runs `work`, and prints how often a placer took over meanwhile.
async fn phase(name: &str, work: impl Future<Output = ()>) {
    let elections = COUNTS.elections.load(Relaxed);
    work.await;
    println!("{name}_elections {}", COUNTS.elections.load(Relaxed) - elections);
}

/// Measures the placer while each node reports its usage and pulls the ledger.
async fn idle(cell: &TestCell) {
    let placer = cell.placer().await;
    let sessions = COUNTS.sessions.load(Relaxed);
    let reports = COUNTS.reports.load(Relaxed);
    let cores = placer.load_during(IDLE_TIME).await;
    println!("idle_minute_per_node_ms {}", cores * 60e3 / cell.nodes.len() as f64);
    println!("new_sessions {}", COUNTS.sessions.load(Relaxed) - sessions);
    let due = cell.nodes.len() as f64 * IDLE_TIME.div_duration_f64(node::INTERVAL);
    println!("reports_percent {}", (COUNTS.reports.load(Relaxed) - reports) as f64 / due * 100.0);
}

/// Kills the placer and scales a job. The next placer may offer the new task only when all nodes have reported and the old placer's
/// node is gone (PROTOCOL wait-for-reports).
async fn fail_over(cell: &mut TestCell) {
    let nodes = cell.nodes.len();
    let sessions = COUNTS.sessions.load(Relaxed);
    let offered = offers();
    println!("fail_over_nodes {nodes}");
    cell.kill_placer().await;
    let begun = Instant::now();
    let before: Vec<Duration> = cell.voters.iter().map(Voter::cpu).collect();
    let scale = Command::Scale { job: job(0), count: JOB_TASKS as u32 + 1, expect: Expect::Any };
    voter::commit(&cell.voters, scale).await;
    cell.tasks += 1;
    println!("accepted_s {}", begun.elapsed().as_secs_f64());
    until("all nodes have a new session", async || COUNTS.sessions.load(Relaxed) >= sessions + nodes).await;
    println!("sessions_s {}", begun.elapsed().as_secs_f64());
    until("the job is scaled", async || offers() > offered).await;
    println!("acts_s {}", begun.elapsed().as_secs_f64());
    let placer = cell.placer_index().await;
    let used = cell.voters[placer].cpu() - before[placer];
    println!("fail_over_per_node_ms {}", used.as_secs_f64() * 1e3 / nodes as f64);
    sleep(LATE_OFFER_TIME).await;
    println!("placed_again {}", offers() - offered - 1);
}

/// Measures the time from the verdict on a tenth of the nodes until the placer knows that their tasks run elsewhere.
async fn lose_a_tenth(cell: &mut TestCell) {
    let offered = offers();
    let lost = cell.freeze_a_tenth().await;
    let tasks: usize = lost.iter().map(|lost| lost.node.task_count()).sum();
    let begun = Instant::now();
    cell.declare_dead(&lost);
    until("the tasks are offered again", async || offers() >= offered + tasks).await;
    cell.await_all_tasks().await;
    println!("replaced_s {}", begun.elapsed().as_secs_f64());
    println!("replaced {}", offers() - offered);
}
