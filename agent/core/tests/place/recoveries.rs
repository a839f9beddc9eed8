//! Random partitions, submissions and recoveries, with the real decisions and ledgers. Raft is left out: the node that began a
//! generation commits by itself. `SEED=N` runs one seed, `SEEDS=N` that many.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::cell::recovery::{Survey, check_needed, gives_way, newest_copy, next_number};
use ledger::{Answer, Command, Entry, Expect, Ledger, Surplus};
use model::ids::{CellId, JobKey, NodeId};
use serde_json::json;
use wire::recovery::Standing;

use crate::node::random::dice::Dice;

const NODES: u64 = 5;

struct Node {
    ledger: Ledger,
    side: usize,
    /// The changes that the node has saved when it gave way.
    surplus: Surplus,
}

struct Cell {
    nodes: BTreeMap<NodeId, Node>,
    acknowledged: BTreeSet<JobKey>,
    numbers: BTreeSet<u64>,
}

fn commit(ledger: &mut Ledger, command: Command) {
    let answer = ledger.apply(ledger.applied + 1, &Entry::new(None, 0, command));
    assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
}

impl Cell {
    fn new() -> Cell {
        let mut ledger = Ledger::at_newest_level();
        commit(
            &mut ledger,
            Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 },
        );
        (1..=NODES)
            .for_each(|n| commit(&mut ledger, Command::Admit { node: NodeId(n), name: format!("n{n}") }));
        let node = |n| (NodeId(n), Node { ledger: ledger.clone(), side: 0, surplus: Surplus::default() });
        Cell {
            nodes: (1..=NODES).map(node).collect(),
            acknowledged: BTreeSet::new(),
            numbers: BTreeSet::new(),
        }
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn leads(&self, id: NodeId) -> bool {
        self.nodes[&id].ledger.cell_generation().by.unwrap_or(NodeId(1)) == id
    }

    fn submit(&mut self, id: NodeId) {
        let job = JobKey { owner: "ann".into(), name: format!("j{}", self.acknowledged.len()) };
        let document = json!({"name": job.name, "task": {"image": "a"}});
        let images = [("a".into(), "sha256:a".into())].into();
        self.acknowledged.insert(job.clone());
        let submit = Command::submit(job, document, images, Expect::Any);
        commit(&mut self.node(id).ledger, submit);
    }

    fn recover(&mut self, me: NodeId) {
        let standing = |(id, node): (&NodeId, &Node)| {
            let generation = node.ledger.cell_generation();
            let applied = node.ledger.applied;
            let is_placer = self.leads(*id);
            // A node remembers the numbers that it has granted.
            let granted = self.numbers.iter().rev().find(|number| (**number - 2) % NODES + 1 == id.0);
            let highest_number = generation.number.max(granted.copied().unwrap_or(0));
            (*id, Standing { generation, applied, highest_number, is_placer, ..Standing::default() })
        };
        let survey: Survey =
            self.nodes.iter().filter(|(_, node)| node.side == self.nodes[&me].side).map(standing).collect();
        let copy = self.nodes[&newest_copy(me, &survey)].ledger.clone();
        if check_needed(me, &survey, &copy).is_ok() {
            let (number, _) = next_number(&survey, &copy).unwrap();
            assert!(self.numbers.insert(number), "generation {number} exists twice");
            self.enter(me, copy.recovered(&copy, number, me, &BTreeSet::new(), 0));
        }
    }

    fn enter(&mut self, id: NodeId, ledger: Ledger) {
        let node = self.node(id);
        node.surplus.held.extend(node.ledger.surplus(id, &ledger).held);
        node.ledger = ledger;
    }

    /// `id` copies from `other`, or gives way to it.
    fn meet(&mut self, id: NodeId, other: NodeId) {
        let own = &self.nodes[&id].ledger;
        let theirs = self.nodes[&other].ledger.clone();
        let is_behind = own.cell_generation() == theirs.cell_generation() && own.applied < theirs.applied;
        if is_behind || gives_way(own.cell_generation(), theirs.cell_generation(), false) {
            self.enter(id, theirs);
        }
    }
}

/// Returns how many jobs only the nodes' files have at the end.
fn run(seed: u64) -> usize {
    let mut cell = Cell::new();
    let mut dice = Dice::new(seed);
    let ids: Vec<NodeId> = cell.nodes.keys().copied().collect();
    for _ in 0..80 {
        let id = dice.pick(&ids).unwrap();
        let other = dice.pick(&ids).unwrap();
        match dice.below(6) {
            0 => cell.node(id).side = dice.below(3),
            1 => cell.recover(id),
            2 | 3 if cell.leads(id) => cell.submit(id),
            _ if cell.nodes[&id].side == cell.nodes[&other].side => cell.meet(id, other),
            _ => {}
        }
    }
    let winner = *ids
        .iter()
        .filter(|id| cell.leads(**id))
        .max_by_key(|id| cell.nodes[id].ledger.cell_generation().number)
        .unwrap();
    ids.iter().for_each(|id| cell.meet(*id, winner));
    let ledger = &cell.nodes[&winner].ledger;
    let saved = cell.nodes.values().flat_map(|node| &node.surplus.held);
    let saved: BTreeSet<String> = saved.map(|held| held.item.name()).collect();
    let lost = || cell.acknowledged.iter().filter(|job| !ledger.jobs.contains_key(job));
    for job in lost() {
        assert!(saved.contains(&job.to_string()), "SEED={seed}: {job} is lost without a trace");
    }
    lost().count()
}

#[test]
fn each_acknowledged_job_is_in_the_ledger_or_saved() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    match number("SEED") {
        Some(seed) => _ = run(seed),
        None => {
            assert!((0..number("SEEDS").unwrap_or(200)).map(run).sum::<usize>() > 0, "nothing was ever held")
        }
    }
}
