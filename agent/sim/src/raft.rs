//! Three voters with crashes, partitions, message loss and full disks.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use ledger::{Answer, Command, Entry, RequestStamp};
use model::ids::{CellId, NodeId, Principal, RequestId};

use super::{
    cell::{Cell, propose},
    runtime::{chance, now, random_in, run, sleep, spawn},
    seeds::{run_seeds, seeds},
};

/// Statistics of a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Outcome {
    acknowledged: usize,
    elections: usize,
    /// Snapshot chunks that were delivered.
    chunks: u64,
    crashes: usize,
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub(crate) fn admit(number: u64) -> Entry {
    Entry::new(
        Some(RequestStamp {
            principal: Principal(format!("client{}", number % 4)),
            id: RequestId(number.to_string()),
            node: None,
        }),
        number,
        Command::Admit { node: NodeId(1000 + number), name: format!("n{number}") },
    )
}

/// Proposes the entry through the current leader until it is acknowledged.
pub(crate) async fn propose_until_acknowledged(cell: &mut Cell, entry: &Entry) -> Answer {
    let limit = now() + 20_000_000_000;
    loop {
        if let Some(raft) = cell.leader().and_then(|id| cell.raft(id))
            && let Some(answer) = propose(&raft, entry).await
        {
            return answer;
        }
        assert!(now() < limit, "nothing is committed though nothing is broken");
        sleep(Duration::from_millis(50)).await;
        cell.remove_stopped();
        cell.start_all().await;
        cell.check();
    }
}

/// State that the clients share.
#[derive(Default)]
pub(crate) struct Clients {
    pub(super) acknowledged: Mutex<Vec<u64>>,
    pub(super) active: AtomicUsize,
}

/// Starts a client. It sends the same request to one node after another, until it is acknowledged or the client
/// gives up.
pub(crate) fn spawn_client(cell: &Cell, number: u64, clients: &Arc<Clients>) {
    let rafts: Vec<_> = cell.ids().into_iter().filter_map(|id| cell.raft(id)).collect();
    let clients = clients.clone();
    clients.active.fetch_add(1, Ordering::Relaxed);
    spawn(async move {
        let entry = admit(number);
        for _ in 0..6 {
            let Some(raft) = rafts.get(random_in(0..rafts.len().max(1) as u64) as usize) else { break };
            if let Some(answer) = propose(raft, &entry).await {
                // The request must take effect exactly once, in this attempt or an earlier one.
                assert_eq!(
                    answer,
                    Answer::Done { job: None, access: None, changed: true },
                    "request {number}"
                );
                clients.acknowledged.lock().unwrap().push(number);
                break;
            }
            sleep(Duration::from_millis(random_in(1..200))).await;
        }
        clients.active.fetch_sub(1, Ordering::Relaxed);
    });
}

async fn scenario() -> Outcome {
    let mut cell = Cell::new(3).await;
    let found = Command::CreateCell { cell: CellId("ab".repeat(32)), name: "sim".into(), generation: 1 };
    propose_until_acknowledged(&mut cell, &Entry::new(None, 0, found)).await;
    let clients = Arc::<Clients>::default();
    let mut outcome = Outcome::default();
    let mut number = 0;
    for _ in 0..40 {
        let ids = cell.ids();
        let anyone = ids[random_in(0..ids.len() as u64) as usize];
        match random_in(0..20) {
            0 => {
                if let Some(leader) = cell.leader() {
                    cell.crash(leader);
                    outcome.crashes += 1;
                }
            }
            1 => {
                cell.crash(anyone);
                outcome.crashes += 1;
            }
            2 | 3 => cell.start_all().await,
            4 => cell.partition(&BTreeSet::from([anyone]), true),
            5 => cell.partition(&BTreeSet::from([anyone]), false),
            6 | 7 => cell.net.heal(),
            8 => cell.net.set_loss(if chance(500) { random_in(10..300) } else { 0 }),
            9 => cell.set_disk_full(anyone, true),
            10 => ids.iter().for_each(|id| cell.set_disk_full(*id, false)),
            _ => {
                for _ in 0..random_in(1..4) {
                    number += 1;
                    spawn_client(&cell, number, &clients);
                }
            }
        }
        // The next action usually follows quickly, but sometimes leaves time for an election.
        let micros = if chance(150) { random_in(500_000..1_500_000) } else { random_in(0..100_000) };
        sleep(Duration::from_micros(micros)).await;
        cell.remove_stopped();
        cell.check();
    }

    // All faults end. Now the ledger must work, with all acknowledged entries.
    cell.net.heal();
    cell.net.set_loss(0);
    cell.ids().into_iter().for_each(|id| cell.set_disk_full(id, false));
    cell.start_all().await;
    propose_until_acknowledged(&mut cell, &admit(number + 1)).await;
    let limit = now() + 20_000_000_000;
    while clients.active.load(Ordering::Relaxed) > 0
        || cell.ids().iter().any(|id| cell.ledger(*id) != cell.ledger(NodeId(1)))
    {
        assert!(now() < limit, "a voter does not catch up though nothing is broken");
        sleep(Duration::from_millis(50)).await;
        cell.check();
    }
    let ledger = cell.ledger(NodeId(1));
    let acknowledged = clients.acknowledged.lock().unwrap().clone();
    for number in &acknowledged {
        assert!(ledger.roster.contains_key(&NodeId(1000 + number)), "acknowledged request {number} is lost");
    }
    outcome.acknowledged = acknowledged.len();
    outcome.elections = cell.elections();
    outcome.chunks = cell.net.chunks();
    outcome
}

#[test]
fn nothing_acknowledged_is_lost_and_the_ledger_comes_back() {
    let seeds = seeds(50);
    let all = Mutex::new(Outcome::default());
    let count = seeds.clone().count();
    run_seeds(seeds, |seed| {
        let (outcome, _) = run(seed, scenario());
        let mut all = all.lock().unwrap();
        all.acknowledged += outcome.acknowledged;
        all.elections += outcome.elections;
        all.chunks += outcome.chunks;
        all.crashes += outcome.crashes;
        Ok(())
    });
    let all = all.into_inner().unwrap();
    println!("{count} seeds: {all:?}");
    if count >= 50 {
        // Make sure that the runs actually exercised commits, elections and snapshots.
        assert!(all.acknowledged > 10 * count, "{all:?}");
        assert!(all.elections > 2 * count, "{all:?}");
        assert!(all.chunks as usize > count, "{all:?}");
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let mut hashes = BTreeSet::new();
    for seed in 0..10 {
        let first = run(seed, scenario());
        let again = run(seed, scenario());
        assert_eq!(first, again, "seed {seed}");
        hashes.insert(first.1);
    }
    assert_eq!(hashes.len(), 10, "different seeds are different runs");
}

#[test]
fn a_new_leader_stands_about_a_second_after_the_old_one_fell_silent() {
    for seed in 0..20 {
        let (took, _) = run(seed, async {
            let mut cell = Cell::new(3).await;
            let found =
                Command::CreateCell { cell: CellId("ab".repeat(32)), name: "sim".into(), generation: 1 };
            propose_until_acknowledged(&mut cell, &Entry::new(None, 0, found)).await;
            let start = now();
            let leader = cell.leader().unwrap();
            cell.crash(leader);
            while cell.leader().is_none() {
                sleep(Duration::from_millis(10)).await;
            }
            Duration::from_nanos(now() - start)
        });
        assert!(took < seconds(2), "seed {seed}: {took:?}");
    }
}
