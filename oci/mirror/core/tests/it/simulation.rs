//! Random faults and delays. `SEED=N` runs one seed and prints its faults, and `SEEDS=N` runs the first N.

use mirror_core::{PairRequest, Primary, VerificationMode};
use model::{
    ids::NodeId,
    mirror::{Pair, PairChange},
};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

use crate::{
    disk::Medium,
    oracle::Violation,
    world::{NODES, Rule, World},
};

const SEEDS: u64 = 400;
const STEPS: usize = 4_000;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    PowerCut,
    BrokenConnection,
    Partition,
    LedgerPartition,
    StuckDisk,
    DiskError,
    NewDisk,
    FalseDeath,
    NewSecondary,
    Stop,
    Grow,
    Verify,
    Recovery,
}

const FAULTS: [Fault; 14] = {
    use Fault::*;
    [
        Kill,
        PowerCut,
        BrokenConnection,
        Partition,
        LedgerPartition,
        StuckDisk,
        DiskError,
        NewDisk,
        FalseDeath,
        NewSecondary,
        Stop,
        Grow,
        Verify,
        Recovery,
    ]
};

struct Dice(ChaCha8Rng);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0.next_u32() as usize % limit
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}

struct Simulation {
    world: World,
    dice: Dice,
    /// Each seed has only some kinds of faults, so that rare combinations of those become likely.
    faults: Vec<Fault>,
    /// A recovery cannot lose this entry of the ledger.
    recovered_at: usize,
    verbose: bool,
}

impl Simulation {
    fn run(seed: u64, without: Option<Rule>) -> Option<Violation> {
        let mut dice = Dice(ChaCha8Rng::seed_from_u64(seed));
        let blocks = if dice.one_in(8) { 300 } else { 8 + dice.below(30) };
        let faults = FAULTS.into_iter().filter(|_| dice.one_in(2)).chain([Fault::FalseDeath]).collect();
        let steps_per_fault = 15 << dice.below(4);
        let verbose = without.is_none() && setting("SEED").is_some();
        let mut simulation =
            Simulation { world: World::new(blocks, without), dice, faults, recovered_at: 1, verbose };
        for _ in 0..STEPS {
            if simulation.dice.one_in(steps_per_fault) {
                simulation.fault();
            } else {
                simulation.step();
            }
            if simulation.world.oracle.violation.is_some() {
                return simulation.world.oracle.violation;
            }
        }
        simulation.settle();
        simulation.world.oracle.violation
    }

    fn step(&mut self) {
        let Simulation { world, dice, .. } = self;
        let node = dice.below(NODES);
        match dice.below(100) {
            0..18 => {
                let blocks = 1 + dice.below(6);
                let first = dice.below(world.medium(node).cached.len() - blocks + 1);
                world.write(node, first, blocks);
            }
            18..26 => world.flush(node),
            26..38 => world.finish_sync(node),
            38..70 if !world.connections.is_empty() => {
                let index = dice.below(world.connections.len());
                let deliver = if dice.one_in(2) { World::deliver_request } else { World::deliver_response };
                (0..=dice.below(8)).all(|_| deliver(world, index));
            }
            70..80 => world.reconcile(node),
            80..88 if !world.nodes[node].cut_from_ledger => {
                world.nodes[node].view += dice.below(world.ledger.len() - world.nodes[node].view);
            }
            88..93 if !world.proposals.is_empty() => {
                let index = dice.below(world.proposals.len());
                world.commit(world.proposals[index]);
                if !dice.one_in(3) {
                    world.proposals.remove(index);
                }
            }
            93..97 => world.tick(dice.below(500) as u64),
            97 => self.repair(),
            98..100 => self.heal(node),
            _ => {}
        }
    }

    fn fault(&mut self) {
        let Simulation { world, dice, .. } = self;
        let fault = self.faults[dice.below(self.faults.len())];
        let node = dice.below(NODES);
        let id = NodeId(node as u64);
        let pair = world.pair();
        if self.verbose {
            eprintln!("{} ms: {fault:?} on node {node}, {pair:?}", world.now_ms);
        }
        world.check_consistent(node);
        let verification = world.drive(node, |core| core.verification()).flatten();
        world
            .oracle
            .require(verification.is_none_or(|result| result.differing_chunks == 0), Violation::CopiesDiffer);
        match fault {
            Fault::Kill => world.kill(node),
            Fault::PowerCut => world.cut_power(node, || dice.one_in(2)),
            Fault::BrokenConnection => {
                for index in 0..world.connections.len() {
                    world.connections[index].broken |= dice.one_in(2);
                    world.reset(index);
                }
            }
            Fault::Partition => world.nodes[node].cut_from_peers = true,
            Fault::LedgerPartition => world.nodes[node].cut_from_ledger = true,
            Fault::StuckDisk => world.nodes[node].disk_stuck = true,
            Fault::DiskError => world.medium(node).errors = (1 + dice.below(3) as u64) << dice.below(20),
            Fault::NewDisk if node == world.newest => {}
            Fault::NewDisk => {
                world.kill(node);
                *world.medium(node) = Medium::new(8 + dice.below(60));
            }
            Fault::FalseDeath => {
                world.proposals.push(PairRequest { revision: pair.revision, change: PairChange::Promote })
            }
            Fault::NewSecondary => world.change(PairChange::SetSecondary(id)),
            Fault::Stop => _ = world.drive(node, Primary::stop),
            Fault::Grow => world.grow(node, 1 + dice.below(6)),
            Fault::Verify => _ = world.drive(node, |core| core.verify(VerificationMode::Repair)),
            Fault::Recovery => self.recover(),
        }
    }

    /// Loses the last entries of the ledger. The agents then join the recovered cell, while the mirrors keep running.
    fn recover(&mut self) {
        let world = &mut self.world;
        let kept =
            world.ledger[(world.ledger.len() - 1).saturating_sub(self.dice.below(4)).max(self.recovered_at)];
        let careless = Pair { revision: kept.recovered().revision, ..kept };
        world.ledger.push(if world.without == Some(Rule::AfterRecovery) {
            careless
        } else {
            kept.recovered()
        });
        self.recovered_at = world.ledger.len() - 1;
        for node in &mut world.nodes {
            node.view = self.recovered_at;
        }
    }

    /// Does what the placer or a careful user would do when no primary can start.
    fn repair(&mut self) {
        let world = &mut self.world;
        let pair = world.pair();
        let usable = world.medium(pair.primary.0 as usize).stored.consistent;
        if usable && (0..NODES).all(|node| world.medium(node).stored.epoch <= pair.epoch) {
            world.change(PairChange::Confirm);
        } else if pair.in_doubt || !usable {
            world.kill(world.newest);
            world.change(PairChange::ForcePrimary(NodeId(world.newest as u64)));
        }
    }

    fn heal(&mut self, node: usize) {
        let node = &mut self.world.nodes[node];
        node.cut_from_peers = false;
        node.cut_from_ledger = false;
        node.disk_stuck = false;
    }

    fn settle(&mut self) {
        for node in 0..NODES {
            self.heal(node);
            self.world.medium(node).errors = 0;
        }
        for _ in 0..40 {
            self.repair();
            self.world.run_tick();
        }
        let world = &mut self.world;
        let before = world.oracle.acknowledged;
        world.flush(world.newest);
        world.run_tick();
        world
            .oracle
            .require(world.pair().in_sync && world.oracle.acknowledged > before, Violation::NeverInSync);
        world.oracle.require(world.copies_are_equal(), Violation::CopiesDiffer);
    }
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[test]
fn no_acknowledged_write_is_lost_and_the_copies_converge() {
    for seed in setting("SEED").map_or(0..setting("SEEDS").unwrap_or(SEEDS), |seed| seed..seed + 1) {
        let result = std::panic::catch_unwind(|| Simulation::run(seed, None));
        assert!(matches!(result, Ok(None)), "SEED={seed}: {result:?}");
    }
}

#[test]
fn the_simulation_notices_each_rule_that_is_switched_off() {
    use Rule::*;
    for rule in [PromoteInSync, Fencing, AskBeforeAlone, WaitBeforeInSync, Revision, AfterRecovery] {
        let harms = |&seed: &u64| {
            matches!(Simulation::run(seed, Some(rule)), Some(Violation::LostWrite | Violation::TwoWriters))
        };
        let seed = (0..SEEDS).find(harms);
        assert!(seed.is_some(), "nothing went wrong without {rule:?}");
    }
}
