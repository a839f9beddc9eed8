//! Builds the cell that is measured, and injects its failures.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant, SystemTime},
};

use agent_core::{cell::standby::MIN_LARGE_CELL_MEMBERS, place::PlacerConfig};
use futures_util::{StreamExt, stream};
use gossip::tls::{Authority, Credentials, Key};
use ledger::{Command, Expect, NodeLossSettings};
use model::ids::{JobKey, NodeId};
use placement::{
    view::{NodeStatus, View},
    voters::VoterStep,
};
use serde_json::json;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    time::sleep,
};

use crate::{
    Members,
    node::{self, COUNTS, Started},
    voter::{self, Voter},
};

pub(super) const TASKS_PER_NODE: usize = 10;
/// Jobs have the same size in every cell, because the cost of a change may grow with its job.
pub(super) const JOB_TASKS: usize = 100;
/// A node has room for 12 such tasks, so the tasks of a tenth of the nodes fit elsewhere.
const TASK_CPU: &str = "0.95";
/// The nodes that pull the service list in a large cell. One process cannot hold 10,000 lists.
const SERVICE_FOLLOWERS: usize = 8;
const MAX_PENDING_TASKS: usize = 2_000;
const TIMEOUT: Duration = Duration::from_secs(300);

/// Three voters, and nodes that are filled with tasks.
pub(super) struct TestCell {
    pub(super) voters: Vec<Voter>,
    /// The live nodes.
    pub(super) nodes: Vec<Started>,
    /// The number of tasks that should run.
    pub(super) tasks: usize,
    /// The nodes that the voters consider alive.
    live_nodes: watch::Sender<Members>,
    /// The voters that the nodes consider alive.
    live_voters: watch::Sender<Members>,
    /// Every tenth node runs on a separate thread, which stops when they lose power.
    tenth: BTreeSet<NodeId>,
    tenth_thread: Handle,
}

impl TestCell {
    pub(super) async fn start(count: usize, dir: &Path) -> TestCell {
        let made = Authority::create("large").unwrap();
        let authority = Authority::open(&made, "large").unwrap();
        let credentials = |name: String| {
            let key = Key::generate().unwrap();
            let certificate = authority.issue(key.public(), &name, SystemTime::now()).unwrap();
            Credentials::new(&key.pem(), &certificate, &made.certificate).unwrap()
        };
        let live_nodes = watch::Sender::new(Members::new());
        let mut voters: Vec<Voter> = Vec::new();
        for number in 0..3 {
            let seeds = voters.iter().map(|voter| voter.peer.addr).collect();
            voters.push(
                Voter::start(credentials(format!("voter{number}")), seeds, dir, live_nodes.subscribe()).await,
            );
        }
        form(
            &voters,
            Command::CreateCell { cell: authority.cell().clone(), name: "large".into(), generation: 1 },
        )
        .await;

        let threads = [(); 3].map(|()| node::thread());
        let tenth_thread = node::thread();
        let live_voters =
            watch::Sender::new(voters.iter().map(|voter| (voter.peer.id, voter.peer)).collect());
        let start = |number: usize| {
            let thread = if number % 10 == 9 { &tenth_thread } else { &threads[number % threads.len()] };
            thread.spawn(node::start(
                credentials(format!("node{number}")),
                number as u32,
                live_voters.subscribe(),
            ))
        };
        let nodes: Vec<Started> =
            stream::iter(0..count).map(start).buffered(16).map(Result::unwrap).collect().await;
        live_nodes.send_replace(nodes.iter().map(|node| (node.peer.id, node.peer)).collect());
        let tenth = nodes.iter().skip(9).step_by(10).map(|node| node.peer.id).collect();
        let mut cell = TestCell { voters, nodes, tasks: 0, live_nodes, live_voters, tenth, tenth_thread };
        cell.set_lost_after(PlacerConfig::default().lost_after_ms).await;
        cell.fill().await;
        cell
    }

    /// Admits the nodes and runs jobs on them.
    async fn fill(&mut self) {
        let count = self.nodes.len();
        node::pause();
        let admit = |(at, node): (usize, &Started)| {
            voter::commit(&self.voters, Command::Admit { node: node.peer.id, name: format!("node{at}") })
        };
        stream::iter(self.nodes.iter().enumerate()).map(admit).buffer_unordered(100).count().await;
        until("all nodes have reported", async || COUNTS.sessions.load(Relaxed) >= count).await;
        // Single losses prefer the first nodes, so the followers are the last.
        self.nodes.iter().rev().take(SERVICE_FOLLOWERS).for_each(|node| node.follow_services(count));
        for number in 0..count * TASKS_PER_NODE / JOB_TASKS {
            voter::commit(&self.voters, submit(job(number), JOB_TASKS, TASK_CPU)).await;
            self.tasks += JOB_TASKS;
            until("the nodes have their tasks", async || offers() + MAX_PENDING_TASKS > self.tasks).await;
        }
        until("the nodes have all tasks", async || offers() >= self.tasks).await;
        self.await_all_tasks().await;
        node::begin_pulls(self.placer().await.cell.state().applied, count);
        self.resume().await;
    }

    /// Sets `lost-after`, and disables the brake, which would replace 20 tasks a second however fast the placer is.
    pub(super) async fn set_lost_after(&self, lost_after_ms: u64) {
        let settings = Command::Set {
            images: Default::default(),
            domains: Default::default(),
            lost_after_ms: Some(lost_after_ms),
            range: None,
            node_loss: NodeLossSettings { brake_nodes: Some(u32::MAX), ..NodeLossSettings::default() },
            logs: Default::default(),
        };
        voter::commit(&self.voters, settings).await;
    }

    pub(super) async fn placer_index(&self) -> usize {
        let mut found = None;
        until("a voter leads", async || {
            found = self.voters.iter().position(Voter::is_placer);
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    pub(super) async fn placer(&self) -> &Voter {
        &self.voters[self.placer_index().await]
    }

    /// Resumes the nodes' periodic work, and waits until the voters have current standby reports.
    pub(super) async fn resume(&self) {
        node::resume(self.placer().await.cell.state().applied);
        let count = self.nodes.len();
        if count >= MIN_LARGE_CELL_MEMBERS {
            sleep(node::INTERVAL).await;
            let has_all = |voter: &Voter| voter.is_placer() || voter.cell.kept_reports.count() >= count;
            until("the voters have the standby reports", async || self.voters.iter().all(has_all)).await;
        }
    }

    /// Waits until the placer sees all tasks on live nodes, and has listed their endpoints. This visits every node in the placer's
    /// loop, so it must not run while CPU time is measured.
    pub(super) async fn await_all_tasks(&self) {
        let running = |view: &View| -> usize {
            view.nodes
                .values()
                .filter(|node| node.status == NodeStatus::Live)
                .map(|node| node.tasks.len())
                .sum()
        };
        until("all tasks run", async || {
            sleep(Duration::from_millis(100)).await;
            let is_listed = self.placer().await.node.endpoint_count() == self.tasks;
            is_listed && voter::read(&self.voters, running).await == Some(self.tasks)
        })
        .await;
    }

    pub(super) async fn kill_placer(&mut self) {
        let placer = self.placer_index().await;
        let old = self.voters.remove(placer);
        let id = old.peer.id;
        old.kill();
        // The nodes hear of its death when the voters do.
        let mut members = self.voters[0].cell.peers.watch();
        let live_voters = self.live_voters.clone();
        tokio::spawn(async move {
            drop(members.wait_for(|alive| !alive.contains_key(&id)).await);
            live_voters.send_modify(|voters| _ = voters.remove(&id));
        });
    }

    /// Stops every tenth node as a power failure would, and returns those nodes.
    pub(super) async fn freeze_a_tenth(&mut self) -> Vec<Started> {
        let (tell, frozen) = oneshot::channel();
        self.tenth_thread.spawn(async {
            tell.send(()).unwrap();
            std::thread::sleep(Duration::MAX);
        });
        frozen.await.unwrap();
        self.nodes.extract_if(.., |node| self.tenth.contains(&node.peer.id)).collect()
    }

    /// Does what the voters' membership threads would do after a verdict.
    pub(super) fn declare_dead(&self, lost: &[Started]) {
        self.live_nodes.send_modify(|alive| lost.iter().for_each(|node| _ = alive.remove(&node.peer.id)));
    }
}

/// Creates the cell, and gives all three a vote.
async fn form(voters: &[Voter], create: Command) {
    let admit = voters
        .iter()
        .enumerate()
        .map(|(at, voter)| Command::Admit { node: voter.peer.id, name: format!("voter{at}") });
    let first = [create].into_iter().chain(admit);
    let leader = &voters[0].cell.ledger;
    leader.initialize(first.map(voter::entry).collect()).await.unwrap();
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

pub(super) fn job(number: usize) -> JobKey {
    JobKey { owner: format!("team{}", number % 50), name: format!("job{number}") }
}

pub(super) fn submit(job: JobKey, count: usize, cpu: &str) -> Command {
    let document = json!({"name": job.name, "band": "production", "count": count,
        "task": {"image": "hello:1", "cpu": cpu, "memory": "256MiB", "ports": ["http"]}});
    let images = [("hello:1".to_string(), format!("sha256:{}", "0".repeat(64)))].into();
    Command::submit(job, document, images, Expect::Any)
}

/// The number of tasks that the nodes have started. Reading it costs the placer nothing.
pub(super) fn offers() -> usize {
    COUNTS.offers.load(Relaxed)
}

pub(super) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting until {what}");
        sleep(Duration::from_millis(5)).await;
    }
}
