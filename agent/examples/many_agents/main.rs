//! The sessions of many agents with one placer: `many_agents NODES`. Prints one figure a line: its name and its value.
//!
//! Real, in each of three voters: the placer's loop and core, the ledger with Raft on disk, the answers to pulls, the membership thread,
//! and QUIC with mutual TLS. Each node has its own certificate, UDP socket and connections, and the agent's end of the session.
//!
//! Not real: all of it runs in one process, on loopback. The nodes run no containers, write nothing to disk, and drop the entries that
//! they pull. They take no part in membership: this program tells the voters which of them are alive. Jobs have no ports.
#![allow(clippy::unwrap_used, clippy::expect_used)]

#[allow(dead_code)]
#[path = "../../core/tests/place/models.rs"]
mod models;
mod node;
mod voter;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant, SystemTime},
};

use agent_core::cell::standby::MIN_LARGE_CELL_MEMBERS;
use futures_util::{StreamExt, stream};
use gossip::{
    peer::Peer,
    tls::{Authority, Credentials, Key},
};
use ledger::{Command, Expect, NodeLossSettings};
use model::ids::{JobKey, NodeId};
use nix::time::ClockId;
use placement::{view::NodeStatus, voters::VoterStep};
use serde_json::json;
use tokio::{sync::watch, time::sleep};

use self::{node::COUNTS, voter::Voter};

/// A node has room for 12 tasks, and the cell has 10 for each node. So those of a tenth of the nodes fit elsewhere.
const NODE_CORES: u64 = 12;
const TASKS_PER_NODE: usize = 10;
const JOB_TASKS: usize = 100;
/// Two intervals of the nodes' reports and pulls.
const STEADY_TIME: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(300);

type Members = BTreeMap<NodeId, Peer>;

fn main() {
    let count = std::env::args().nth(1).and_then(|text| text.parse().ok()).expect("usage: many_agents NODES");
    agent_node::machine::limits::prepare();
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(run(count, dir.path()));
    drop(dir);
    std::process::exit(0);
}

async fn run(count: usize, dir: &std::path::Path) {
    let made = Authority::create("large").unwrap();
    let authority = Authority::open(&made, "large").unwrap();
    let credentials = |name: String| {
        let key = Key::generate().unwrap();
        let certificate = authority.issue(key.public(), &name, SystemTime::now()).unwrap();
        Credentials::new(&key.pem(), &certificate, &made.certificate).unwrap()
    };
    let alive = watch::Sender::new(Members::new());
    let mut voters: Vec<Voter> = Vec::new();
    for number in 0..3 {
        let seeds = voters.iter().map(|voter| voter.peer.addr).collect();
        voters.push(Voter::start(credentials(format!("voter{number}")), seeds, dir, alive.subscribe()).await);
    }
    form(
        &voters,
        Command::CreateCell { cell: authority.cell().clone(), name: "large".into(), generation: 1 },
    )
    .await;

    // Every tenth node runs on a thread of its own, which stops when they lose power. One thread for all others would be
    // busy while the machine is not.
    let most = [(); 3].map(|()| node::thread());
    let tenth = node::thread();
    let known = watch::Sender::new(voters.iter().map(|voter| (voter.peer.id, voter.peer)).collect());
    let start = |number: usize| {
        let thread = if number % 10 == 9 { &tenth } else { &most[number % most.len()] };
        thread.spawn(node::start(credentials(format!("node{number}")), number as u32, known.subscribe()))
    };
    let nodes: Vec<Peer> = stream::iter(0..count).map(start).buffered(6).map(Result::unwrap).collect().await;
    alive.send_replace(nodes.iter().map(|node| (node.id, *node)).collect());
    let tasks = fill(&voters, &nodes).await;
    println!("tasks {tasks}");

    if count >= MIN_LARGE_CELL_MEMBERS {
        let has_all = |voter: &Voter| voter.is_placer() || voter.cell.kept_reports.count() >= count;
        until("the voters have the standby reports", async || voters.iter().all(has_all)).await;
    }
    phase("steady", steady(&voters)).await;
    phase("fail_over", fail_over(&mut voters, &known, count)).await;
    tenth.spawn(async { std::thread::sleep(Duration::MAX) });
    let lost = nodes.into_iter().skip(9).step_by(10).map(|node| node.id).collect();
    phase("loss", lose(&voters, &alive, lost, tasks + 2)).await;
    // A runtime cannot be dropped inside another runtime.
    std::mem::forget(voters);
}

/// Runs `work`, and prints the cores that this process has used meanwhile, and the elections. Voters that wait for a core elect
/// new placers; the times then describe the machine.
async fn phase(name: &str, work: impl Future<Output = ()>) {
    let cpu = || Duration::from(ClockId::CLOCK_PROCESS_CPUTIME_ID.now().unwrap());
    let begun = Instant::now();
    let used = cpu();
    let elections = COUNTS.elections.load(Relaxed);
    work.await;
    println!("{name}_cores {}", (cpu() - used).div_duration_f64(begun.elapsed()));
    println!("{name}_elections {}", COUNTS.elections.load(Relaxed) - elections);
}

/// Creates the cell, and gives all three a vote.
async fn form(voters: &[Voter], create: Command) {
    // The brake would replace 20 tasks a second, however fast the placer is.
    let node_loss = NodeLossSettings { brake_nodes: Some(10_000), ..NodeLossSettings::default() };
    let admit = voters
        .iter()
        .enumerate()
        .map(|(at, voter)| Command::Admit { node: voter.peer.id, name: format!("voter{at}") });
    let first = [create].into_iter().chain(admit);
    let leader = &voters[0].cell.ledger;
    leader.initialize(first.map(voter::entry).collect()).await.unwrap();
    voter::commit(
        voters,
        Command::Set {
            domains: Default::default(),
            lost_after_ms: None,
            range: None,
            node_loss,
            logs: Default::default(),
        },
    )
    .await;
    for voter in &voters[1..] {
        voter.cell.ledger.admit();
        let id = voter.peer.id;
        until("a node votes", async || {
            let is_learner = leader.voter_set().is_some_and(|set| set.learners.contains_key(&id));
            let step = if is_learner { VoterStep::Promote(id) } else { VoterStep::AddLearner(id) };
            leader.change_voters(step).await.is_ok() && is_learner
        })
        .await;
    }
}

/// Admits the nodes and runs jobs on them. Returns the number of tasks.
async fn fill(voters: &[Voter], nodes: &[Peer]) -> usize {
    let admit = |(at, node): (usize, &Peer)| {
        voter::commit(voters, Command::Admit { node: node.id, name: format!("node{at}") })
    };
    stream::iter(nodes.iter().enumerate()).map(admit).buffer_unordered(100).count().await;
    until("all nodes have reported", async || COUNTS.sessions.load(Relaxed) >= nodes.len()).await;
    let jobs = (nodes.len() * TASKS_PER_NODE / JOB_TASKS).max(1);
    for number in 0..jobs {
        voter::commit(voters, submit(job(number), JOB_TASKS)).await;
        until("the nodes have their tasks", async || COUNTS.offers.load(Relaxed) / JOB_TASKS + 20 > number)
            .await;
    }
    until("all tasks run", async || running(voters).await == jobs * JOB_TASKS).await;
    node::begin_pulls(voters[0].cell.state().applied, nodes.len());
    jobs * JOB_TASKS
}

fn job(number: usize) -> JobKey {
    JobKey { owner: format!("team{}", number % 50), name: format!("job{number}") }
}

fn submit(job: JobKey, count: usize) -> Command {
    let document = json!({"name": job.name, "band": "production", "count": count,
        "task": {"image": "hello:1", "cpu": "1", "memory": "1GiB"}});
    let images = [("hello:1".to_string(), format!("sha256:{}", "0".repeat(64)))].into();
    Command::Submit { job, document, images, expect: Expect::Any, again: false, force: false }
}

/// The CPU of the voters while each node reports its usage and pulls the ledger.
async fn steady(voters: &[Voter]) {
    sleep(STEADY_TIME / 2).await;
    let before = (
        COUNTS.sessions.load(Relaxed),
        COUNTS.reports.load(Relaxed),
        voters.iter().map(Voter::cpu).collect::<Vec<_>>(),
    );
    sleep(STEADY_TIME).await;
    let mut others: f64 = 0.0;
    for (voter, before) in voters.iter().zip(before.2) {
        let percent = (voter.cpu() - before).as_secs_f64() / STEADY_TIME.as_secs_f64() * 100.0;
        match voter.is_placer() {
            true => println!("placer_percent {percent}"),
            false => others = others.max(percent),
        }
    }
    println!("voter_percent {others}\nnew_sessions {}", COUNTS.sessions.load(Relaxed) - before.0);
    println!("reports_per_s {}", (COUNTS.reports.load(Relaxed) - before.1) as u64 / STEADY_TIME.as_secs());
}

/// Kills the placer, scales a job that existed before, and submits a new one. The next placer may offer the task of the old job only when
/// all nodes have reported and the old placer's node is gone (PROTOCOL wait-for-reports).
async fn fail_over(voters: &mut Vec<Voter>, known: &watch::Sender<Members>, nodes: usize) {
    let old = voters.remove(voters.iter().position(Voter::is_placer).expect("there is a placer"));
    let fewest = voters.iter().map(|voter| voter.cell.peers.transport().connections()).min();
    println!("connections {}", fewest.unwrap_or(0));
    let sessions = COUNTS.sessions.load(Relaxed);
    let offers = COUNTS.offers.load(Relaxed);
    let begun = Instant::now();
    let id = old.peer.id;
    let cpu = voters.iter().map(Voter::cpu).collect::<Vec<_>>();
    old.kill();
    // The nodes hear of its death when the voters do.
    let mut members = voters[0].cell.peers.watch();
    let known = known.clone();
    tokio::spawn(async move {
        drop(members.wait_for(|alive| !alive.contains_key(&id)).await);
        known.send_modify(|voters| _ = voters.remove(&id));
    });
    let show = |name: &str| println!("{name} {}", begun.elapsed().as_secs_f64());
    voter::commit(voters, Command::Scale { job: job(0), count: JOB_TASKS as u32 + 1, expect: Expect::Any })
        .await;
    show("accepted_s");
    until("the new placer is active", async || COUNTS.sessions.load(Relaxed) > sessions).await;
    voter::commit(voters, submit(JobKey { name: "new".into(), ..job(0) }, 1)).await;
    until("the new job is placed", async || COUNTS.offers.load(Relaxed) > offers).await;
    show("new_job_s");
    until("all nodes have a new session", async || COUNTS.sessions.load(Relaxed) >= sessions + nodes).await;
    show("sessions_s");
    until("the old job is scaled", async || COUNTS.offers.load(Relaxed) > offers + 1).await;
    show("acts_s");
    let used = voters.iter().zip(cpu).map(|(voter, before)| voter.cpu() - before).max();
    println!("placer_cpu_s {}", used.unwrap_or_default().as_secs_f64());
    sleep(STEADY_TIME / 4).await;
    println!("fail_over_offers {}", COUNTS.offers.load(Relaxed) - offers);
}

/// Declares nodes dead, and waits until all tasks run on the others.
async fn lose(voters: &[Voter], alive: &watch::Sender<Members>, lost: Vec<NodeId>, tasks: usize) {
    let offers = COUNTS.offers.load(Relaxed);
    let begun = Instant::now();
    let lost = Arc::new(lost);
    alive.send_modify(|alive| lost.iter().for_each(|id| _ = alive.remove(id)));
    for voter in voters {
        lost.iter().for_each(|id| voter.cell.peers.transport().disconnect(*id));
    }
    until("the tasks run elsewhere", async || {
        let lost = lost.clone();
        let are_gone =
            voter::read(voters, move |view| lost.iter().all(|id| view.nodes[id].status == NodeStatus::Gone));
        sleep(Duration::from_millis(50)).await;
        are_gone.await == Some(true) && running(voters).await == tasks
    })
    .await;
    println!(
        "replaced_s {}\nreplaced {}",
        begun.elapsed().as_secs_f64(),
        COUNTS.offers.load(Relaxed) - offers
    );
}

/// The tasks on live nodes, as the placer knows them.
async fn running(voters: &[Voter]) -> usize {
    let live = |view: &placement::view::View| {
        view.nodes.values().filter(|node| node.status == NodeStatus::Live).map(|node| node.tasks.len()).sum()
    };
    voter::read(voters, live).await.unwrap_or(0)
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting until {what}");
        sleep(Duration::from_millis(10)).await;
    }
}
