//! A cell that grows from one node to seven, loses all but two, and gets them back. Its voters follow
//! `placement::voters`.

mod lost_ledger;
mod removed_voter;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use ledger::{Command, Entry};
use model::ids::{CellId, NodeId};
use openraft::Raft;
use placement::voters::{Candidate, ReplaceTimeouts, VoterStep, next_step, target_size};
use raft::{ResponseTracker, VoterChangeError, change_voters, voter_set};

use super::{
    cell::{Cell, propose},
    net::{Net, SimTypeConfig},
    raft::{Clients, admit, spawn_client},
    runtime::{chance, now, random_in, run, sleep, spawn_in},
    seeds::{run_seeds, seeds},
};

const NODES: u64 = 7;
/// Time between two checks of a node.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The number of consecutive checks that must find a node dead before its state changes. These checks stand
/// in for SWIM.
const CHECKS_UNTIL_DEAD: u64 = 40;
const CHECKS_UNTIL_ALIVE: u64 = 10;
/// After the last fault the voters must be correct within this time: it covers the detection, the replacement
/// timeouts and an election.
const SETTLE_TIMEOUT_SECONDS: u64 = 15;

/// Statistics of a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Outcome {
    acknowledged: usize,
    elections: usize,
    changes: usize,
    chunks: u64,
    crashes: usize,
    /// The longest time until the voters were correct, in milliseconds.
    slowest: u64,
    steps: Steps,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Steps {
    done: usize,
    finished: usize,
    late: usize,
    refused: usize,
}

/// The nodes that have joined, with their racks.
type Roster = Arc<Mutex<BTreeMap<NodeId, String>>>;

/// Changes the voters like the daemon does: one step at a time while this node leads.
async fn manage_voters(
    raft: Raft<SimTypeConfig>,
    id: NodeId,
    net: Net,
    responses: ResponseTracker,
    roster: Roster,
    steps: Arc<Mutex<Steps>>,
) {
    let mut known: BTreeMap<NodeId, Candidate> = BTreeMap::new();
    let mut mismatches: BTreeMap<NodeId, u64> = BTreeMap::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let now_ms = now() / 1_000_000;
        for (node, rack) in roster.lock().unwrap().clone() {
            let reached = node == id || net.reaches(id, node);
            let known = known.entry(node).or_insert(Candidate {
                rack,
                alive: reached,
                drained: false,
                leaving: false,
                lost_ledger: false,
                zone: String::new(),
                handicap: 0,
                since_ms: now_ms,
            });
            let mismatch_count = mismatches.entry(node).or_default();
            *mismatch_count = if known.alive == reached { 0 } else { *mismatch_count + 1 };
            let enough = if reached { CHECKS_UNTIL_ALIVE } else { CHECKS_UNTIL_DEAD };
            // Occasionally declare a live node dead by mistake.
            if *mismatch_count >= enough || (node != id && known.alive && chance(2)) {
                known.alive = !known.alive;
                known.since_ms = now_ms;
                *mismatch_count = 0;
            }
        }
        let current = voter_set(&raft.metrics().borrow());
        let Some(current) = current else { continue };
        let found = |(node, known): (&NodeId, &Candidate)| {
            let lost_ledger = responses.has_lost_ledger(*node);
            let known = Candidate { lost_ledger, ..known.clone() };
            (*node, known.with_unresponsive(responses.unresponsive(*node, now_ms)))
        };
        let found = known.iter().map(found).collect();
        let Some(step) = next_step(&current, &found, ReplaceTimeouts::default(), now_ms) else { continue };
        if let VoterStep::AddLearner(node) = step {
            if !net.reaches(id, node) {
                continue;
            }
            net.admit(node);
            responses.forget(node);
        }
        let taken = change_voters(&raft, step).await;
        let mut steps = steps.lock().unwrap();
        match taken {
            Ok(()) if step == VoterStep::Finish => steps.finished += 1,
            Ok(()) => steps.done += 1,
            Err(VoterChangeError::Timeout { .. }) => steps.late += 1,
            Err(_) => steps.refused += 1,
        }
    }
}

struct Scenario {
    cell: Cell,
    roster: Roster,
    steps: Arc<Mutex<Steps>>,
    clients: Arc<Clients>,
    /// The group of each node for which `manage_voters` runs.
    managed: BTreeMap<NodeId, u64>,
    number: u64,
    slowest: u64,
}

impl Scenario {
    async fn begin() -> Scenario {
        let mut cell = Cell::new(1).await;
        let roster = Roster::default();
        roster.lock().unwrap().insert(NodeId(1), "rack1".into());
        // The only node elects itself.
        while cell.leader().is_none() {
            sleep(CHECK_INTERVAL).await;
        }
        cell.check();
        let mut scenario = Scenario {
            cell,
            roster,
            steps: Arc::default(),
            clients: Arc::default(),
            managed: BTreeMap::new(),
            number: 0,
            slowest: 0,
        };
        let found = Command::CreateCell { cell: CellId("ab".repeat(32)), name: "sim".into(), generation: 1 };
        scenario.propose_until_acknowledged(&Entry::new(None, 0, found), &BTreeSet::new()).await;
        scenario
    }

    /// Starts `manage_voters` once for each running node.
    fn start_voter_managers(&mut self) {
        for id in self.cell.live() {
            let (Some(group), Some(raft)) = (self.cell.group(id), self.cell.raft(id)) else { continue };
            if self.managed.insert(id, group) != Some(group) {
                let net = self.cell.net.clone();
                let responses = self.cell.responses(id);
                let roster = self.roster.clone();
                spawn_in(group, manage_voters(raft, id, net, responses, roster, self.steps.clone()));
            }
        }
    }

    fn tick(&mut self) {
        self.start_voter_managers();
        self.cell.remove_stopped();
        self.cell.check();
    }

    async fn join(&mut self, id: NodeId) {
        self.roster.lock().unwrap().insert(id, format!("rack{}", id.0 % 3));
        self.cell.add(id).await;
        self.tick();
    }

    fn submit(&mut self) {
        for _ in 0..random_in(1..4) {
            self.number += 1;
            spawn_client(&self.cell, self.number, &self.clients);
        }
    }

    /// Starts every node that is neither running nor in `stopped`.
    async fn start_except(&mut self, stopped: &BTreeSet<NodeId>) {
        for id in self.cell.ids() {
            if !stopped.contains(&id) && !self.cell.live().contains(&id) {
                self.cell.start(id).await;
            }
        }
        self.tick();
    }

    async fn propose_until_acknowledged(&mut self, entry: &Entry, stopped: &BTreeSet<NodeId>) {
        let limit = now() + SETTLE_TIMEOUT_SECONDS * 1_000_000_000;
        loop {
            if let Some(raft) = self.cell.leader().and_then(|id| self.cell.raft(id))
                && propose(&raft, entry).await.is_some()
            {
                return;
            }
            assert!(now() < limit, "nothing was committed despite a quorum");
            sleep(CHECK_INTERVAL).await;
            self.start_except(stopped).await;
        }
    }

    /// Whether the leader has the right voters for the running nodes.
    fn is_settled(&self) -> bool {
        let live = self.cell.live();
        let Some(leader) = self.cell.leader() else { return false };
        let Some(current) = self.cell.raft(leader).and_then(|raft| voter_set(&raft.metrics().borrow()))
        else {
            return false;
        };
        let roster = self.roster.lock().unwrap();
        let racks = |ids: &BTreeSet<NodeId>| ids.iter().map(|id| &roster[id]).collect::<BTreeSet<_>>().len();
        if live.len() == 2 && current.voters.len() == 3 {
            // The last node that stopped is still a voter: two of three are needed to remove it.
            return live.is_subset(&current.voters) && current.learners.is_empty();
        }
        current.voters.len() == target_size(live.len())
            && current.voters.is_subset(&live)
            && current.learners.is_empty()
            && racks(&current.voters) == racks(&live).min(current.voters.len())
    }

    /// Waits for the right voters, and commits an entry.
    async fn wait_until_settled(&mut self, stopped: &BTreeSet<NodeId>) {
        let start = now();
        let limit = now() + SETTLE_TIMEOUT_SECONDS * 1_000_000_000;
        while !self.is_settled() {
            if now() >= limit {
                let leader = self.cell.leader().and_then(|id| self.cell.raft(id));
                let shown = leader.map(|raft| raft.metrics().borrow().to_string());
                panic!("the voters do not settle; live: {:?}, leader: {shown:?}", self.cell.live());
            }
            sleep(CHECK_INTERVAL).await;
            self.start_except(stopped).await;
        }
        self.slowest = self.slowest.max((now() - start) / 1_000_000);
        self.number += 1;
        self.propose_until_acknowledged(&admit(self.number), stopped).await;
    }

    /// Waits until a change of voters is in progress. Returns its leader.
    async fn wait_for_voter_change(&self) -> Option<NodeId> {
        let limit = now() + 4_000_000_000;
        while now() < limit {
            if let Some(leader) = self.cell.leader()
                && let Some(raft) = self.cell.raft(leader)
            {
                let metrics = raft.metrics();
                // The leader changes less often, so it is not looked up each time.
                for _ in 0..50 {
                    let changing = {
                        let metrics = metrics.borrow();
                        let members = &metrics.membership_config;
                        let under_way = metrics.last_applied < *members.log_id();
                        under_way || members.membership().get_joint_config().len() > 1
                    };
                    if changing {
                        return Some(leader);
                    }
                    sleep(Duration::from_millis(1)).await;
                }
            } else {
                sleep(CHECK_INTERVAL).await;
            }
        }
        None
    }

    async fn inject_fault(&mut self) -> usize {
        let mut crashes = 0;
        let ids = self.cell.ids();
        let anyone = ids[random_in(0..ids.len() as u64) as usize];
        let some = ids.iter().filter(|_| chance(400)).copied().collect();
        match random_in(0..22) {
            0 => {
                if let Some(leader) = self.cell.leader() {
                    self.cell.crash(leader);
                    crashes += 1;
                }
            }
            1 | 2 => {
                self.cell.crash(anyone);
                crashes += 1;
            }
            3..=5 => self.start_except(&BTreeSet::new()).await,
            6 => self.cell.partition(&some, true),
            7 => self.cell.partition(&some, false),
            8..=10 => self.cell.net.heal(),
            11 => self.cell.net.set_loss(if chance(500) { random_in(10..200) } else { 0 }),
            12 => self.cell.set_disk_full(anyone, true),
            // A node crashes. While the voters change because of it, the leader crashes or is cut off, or the
            // node returns.
            13..=16 => {
                self.cell.crash(anyone);
                crashes += 1;
                if let Some(leader) = self.wait_for_voter_change().await {
                    match random_in(0..4) {
                        0 => self.cell.partition(&BTreeSet::from([leader]), chance(500)),
                        1 => self.start_except(&BTreeSet::new()).await,
                        _ => {
                            self.cell.crash(leader);
                            crashes += 1;
                        }
                    }
                }
            }
            17 => ids.iter().for_each(|id| self.cell.set_disk_full(*id, false)),
            _ => self.submit(),
        }
        // Most pauses are short. Some are long enough for an election, or for a dead node to be detected and
        // replaced.
        let millis = match random_in(0..20) {
            0 => 9_000,
            1..=4 => 1_500,
            _ => 200,
        };
        sleep(Duration::from_millis(random_in(1..millis))).await;
        self.tick();
        crashes
    }

    fn heal(&mut self) {
        self.cell.net.heal();
        self.cell.net.set_loss(0);
        self.cell.ids().into_iter().for_each(|id| self.cell.set_disk_full(id, false));
    }
}

async fn scenario() -> Outcome {
    let mut scenario = Scenario::begin().await;
    let none_stopped = BTreeSet::new();
    let mut crashes = 0;
    for id in 2..=NODES {
        scenario.join(NodeId(id)).await;
        scenario.submit();
        if chance(300) {
            scenario.wait_until_settled(&none_stopped).await;
        }
        sleep(Duration::from_millis(random_in(1..1_000))).await;
    }
    scenario.wait_until_settled(&none_stopped).await;
    for _ in 0..30 {
        crashes += scenario.inject_fault().await;
    }
    scenario.heal();
    scenario.start_except(&none_stopped).await;
    scenario.wait_until_settled(&none_stopped).await;
    // Stops one node after another until two are left. No command is needed.
    let mut stopped = BTreeSet::new();
    while scenario.cell.live().len() > 2 {
        let live: Vec<_> = scenario.cell.live().into_iter().collect();
        let next = scenario.cell.leader().filter(|_| chance(300));
        let next = next.unwrap_or(live[random_in(0..live.len() as u64) as usize]);
        stopped.insert(next);
        scenario.cell.crash(next);
        crashes += 1;
        scenario.submit();
        scenario.wait_until_settled(&stopped).await;
    }
    scenario.start_except(&none_stopped).await;
    scenario.wait_until_settled(&none_stopped).await;
    finish(scenario, crashes).await
}

/// Checks that all acknowledged entries are there, and that all voters have them.
async fn finish(mut scenario: Scenario, crashes: usize) -> Outcome {
    let limit = now() + 20_000_000_000;
    loop {
        let leader = scenario.cell.leader().unwrap();
        let voters: Vec<_> =
            scenario.cell.raft(leader).unwrap().metrics().borrow().membership_config.voter_ids().collect();
        let ledger = scenario.cell.ledger(leader);
        let same = voters.iter().all(|id| scenario.cell.ledger(*id) == ledger);
        if same && scenario.clients.active.load(Ordering::Relaxed) == 0 {
            break;
        }
        assert!(now() < limit, "a voter does not catch up though nothing is broken");
        sleep(CHECK_INTERVAL).await;
        scenario.tick();
    }
    let ledger = scenario.cell.ledger(scenario.cell.leader().unwrap());
    let acknowledged = scenario.clients.acknowledged.lock().unwrap().clone();
    for number in &acknowledged {
        assert!(ledger.roster.contains_key(&NodeId(1000 + number)), "acknowledged request {number} is lost");
    }
    let steps = scenario.steps.lock().unwrap().clone();
    Outcome {
        acknowledged: acknowledged.len(),
        elections: scenario.cell.elections(),
        changes: scenario.cell.membership_changes(),
        chunks: scenario.cell.net.chunks(),
        crashes,
        slowest: scenario.slowest,
        steps,
    }
}

#[test]
fn voters_follow_the_nodes_and_nothing_is_lost() {
    let seeds = seeds(10);
    let all = Mutex::new(Outcome::default());
    let count = seeds.clone().count();
    run_seeds(seeds, |seed| {
        let (outcome, _) = run(seed, scenario());
        let mut all = all.lock().unwrap();
        all.acknowledged += outcome.acknowledged;
        all.elections += outcome.elections;
        all.changes += outcome.changes;
        all.chunks += outcome.chunks;
        all.crashes += outcome.crashes;
        all.slowest = all.slowest.max(outcome.slowest);
        all.steps.done += outcome.steps.done;
        all.steps.finished += outcome.steps.finished;
        all.steps.late += outcome.steps.late;
        all.steps.refused += outcome.steps.refused;
        Ok(())
    });
    let all = all.into_inner().unwrap();
    println!("{count} seeds: {all:?}");
    if count >= 10 {
        // Make sure that the runs actually exercised voter changes and elections.
        assert!(all.steps.done > 20 * count, "{all:?}");
        assert!(all.elections > 3 * count, "{all:?}");
    }
    if count >= 100 {
        assert!(all.steps.finished > 0, "no change was left half done: {all:?}");
    }
}

#[test]
#[ignore = "slow: run by make long"]
fn the_same_seed_changes_voters_in_the_same_way() {
    for seed in 0..5 {
        assert_eq!(run(seed, scenario()), run(seed, scenario()), "seed {seed}");
    }
}
