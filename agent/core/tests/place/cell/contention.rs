//! The random cell with more tasks than fit, of different priorities: the rules of preemption
//! (PROTOCOL victims-in-offer, victim-priority, deferred-victims, wait-for-victims) under late messages,
//! changing placers and crashing agents.

mod checks;
mod rules;

use std::{collections::BTreeMap, env, panic::catch_unwind};

use ledger::{Command, Expect};
use model::{
    ids::{JobKey, NodeId},
    job::Band,
    resources::Resources,
};
use serde_json::json;

use self::{
    checks::{Accident, Checks},
    rules::Rule,
};
use super::{
    Cell, NODES,
    node::{self, Node},
};
use crate::node::random::dice::Dice;

const SEEDS: u64 = 20;
const STEPS: u32 = 1_500;
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// A device, for which production preempts too.
const GPU: &str = "gpu";

/// Intercepts the messages between the placer and the nodes.
pub(super) struct Contention {
    pub(super) checks: Checks,
    without: Option<Rule>,
    /// For `Rule::PromiseEnds`: the room of tasks that were stopped while they waited.
    promised: BTreeMap<NodeId, Resources>,
}

/// The properties of a job that stay constant during a test run.
#[derive(Debug, Clone)]
struct Shape {
    priority: u32,
    is_batch: bool,
    cpu: u64,
    gpu: u64,
    max_unavailable: Option<usize>,
}

impl Shape {
    fn random(dice: &mut Dice) -> Shape {
        let priority = dice.pick(&[0, 50, 100, 100, 101, 150, 150, 210, 390]).unwrap();
        Shape {
            priority,
            is_batch: dice.chance(15),
            // Production would overcommit the CPU, and these nodes reclaim nothing.
            cpu: if priority >= 200 { 10 } else { dice.pick(&[300, 300, 600, 900]).unwrap() },
            gpu: dice.pick(&[1, 1, 2, 3, 4]).unwrap(),
            max_unavailable: dice.pick(&[None, Some(1), Some(1), Some(2)]).unwrap(),
        }
    }

    fn band(&self) -> Band {
        Band::ALL[self.priority as usize / 100]
    }

    fn submit(&self, job: JobKey, count: u32) -> Command {
        let mut document = json!({
            "name": job.name, "kind": if self.is_batch { "batch" } else { "service" }, "count": count,
            "band": self.band(), "priority": self.priority,
            "task": {"image": "hello:1", "network": "none", "cpu": format!("{}m", self.cpu), "memory": "128MiB",
                "resources": {GPU: self.gpu}, "settle": "0s"},
        });
        if let Some(most) = self.max_unavailable {
            document["max_unavailable"] = json!(most);
        }
        let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
        Command::submit(job, document, images, Expect::Any)
    }
}

impl Cell {
    fn contend(&mut self) {
        let id = NodeId(1 + self.dice.below(NODES as usize) as u64);
        match self.dice.below(1_000) {
            0..15 => self.change_demand(),
            15..18 => self.activate(),
            18..21 => self.hang_up(id),
            21..24 => self.crash(id, false),
            24..60 => self.pass(100),
            60..80 => self.commit(),
            80..150 => self.connect(id),
            150..300 => self.agent_hears(id),
            300..550 => self.placer_hears(id),
            550..700 => self.on_node(id, |node, _| node.stored()),
            _ => self.on_node(id, |node, dice| node.moves(dice)),
        }
        self.check();
    }

    /// Adds, scales or removes a job.
    fn change_demand(&mut self) {
        let job = JobKey { owner: "me".into(), name: self.dice.pick(&NAMES).unwrap().into() };
        let command = match self.dice.chance(70) {
            true => {
                self.contention.as_ref().unwrap().submitted(&job).submit(job, 1 + self.dice.below(6) as u32)
            }
            false => Command::Stop { job, index: None },
        };
        self.entry(command);
        self.contention.as_mut().unwrap().checks.demand_changed(&self.ledger);
    }
}

/// Returns how often each thing has happened.
fn play(seed: u64, print: bool, without: Option<(Rule, Accident)>) -> BTreeMap<String, u32> {
    let mut cell = Cell::new(seed, print);
    let benign = cell.dice.chance(75);
    for (id, node) in &mut cell.nodes {
        let mut config = node::config(*id, node.config.node.capacity.clone());
        config.node.capacity.set(GPU, 4 + cell.dice.below(3) as u64);
        *node = Node::with(config);
        node.benign = benign;
    }
    let shapes = NAMES.map(|name| (name.to_string(), Shape::random(&mut cell.dice))).into();
    let (without, only) = without.unzip();
    cell.contention =
        Some(Contention { checks: Checks::new(shapes, only), without, promised: BTreeMap::new() });
    (0..STEPS).for_each(|_| cell.contend());
    cell.settle();
    cell.reached
        .extend(cell.contention.unwrap().checks.reached.into_iter().map(|(what, n)| (what.to_string(), n)));
    cell.reached
}

#[test]
fn preemption_keeps_its_rules() {
    if let Ok(seed) = env::var("SEED") {
        play(seed.parse().unwrap(), true, None);
        return;
    }
    let seeds = env::var("SEEDS").map_or(SEEDS, |n| n.parse().unwrap());
    let mut reached: BTreeMap<String, u64> = BTreeMap::new();
    for seed in 0..seeds {
        let counts =
            catch_unwind(|| play(seed, false, None)).unwrap_or_else(|_| panic!("SEED={seed} plays it alone"));
        counts.into_iter().for_each(|(what, n)| *reached.entry(what).or_default() += u64::from(n));
    }
    println!("{seeds} seeds: {reached:?}");
    for what in ["preempted", "next stage", "given back", "preemptor started", "for production"] {
        assert!(reached.get(what).is_some_and(|n| *n > seeds / 10), "{what} is rare: {reached:?}");
    }
}

#[test]
fn each_rule_of_preemption_that_is_left_out_is_missed() {
    for (rule, accident, stored_seed) in rules::ACCIDENTS {
        // A change to the model can make the stored seed harmless. The search then prints a new one.
        let noticed = [stored_seed].into_iter().chain(0..500).find_map(|seed| {
            let text = catch_unwind(|| play(seed, false, Some((rule, accident))))
                .err()?
                .downcast::<String>()
                .ok()?;
            text.starts_with(&format!("{accident:?}:")).then_some((seed, text))
        });
        let (seed, text) = noticed.unwrap_or_else(|| panic!("no check misses {rule:?}"));
        println!("without {rule:?}: seed {seed}: {text}");
    }
}
