//! Tests in virtual time that failures are detected quickly, but not prematurely (PROTOCOL suspicion).

use crate::{
    membership::{formed, seeds},
    sim::{LAN, Net, Sim, ms},
};

#[test]
#[ignore = "slow: run by make long"]
fn nobody_dies_in_a_cell_whose_nodes_all_stall() {
    for seed in seeds(2) {
        let (mut sim, _) = formed(seed, Net { lost: 20, twice: 0, delay: ms(5) }, 20);
        for second in 0..60 {
            // Half of the nodes stall in each second. Once the load has lasted a little, one of them does for longer than
            // a dead node may be silent in a healthy cell.
            for _ in 0..10 {
                let node = sim.below(20);
                let how_long = sim.below(500);
                sim.pause(node, ms(how_long as u64));
                sim.run(ms(100));
            }
            if second >= 10 && second % 3 == 0 {
                let node = sim.below(20);
                sim.pause(node, ms(2_000));
            }
        }
        assert_eq!(sim.downs, [], "seed {seed}");
        sim.crash(7);
        sim.until(ms(8_000), |sim| sim.all_know_dead(7)).expect("a death is still found");
    }
}

#[test]
fn a_node_that_was_slow_gets_more_time_for_a_while() {
    for seed in seeds(5) {
        let (mut sim, _) = formed(seed, LAN, 5);
        let mut deaths = Vec::new();
        for quiet in [2_000, 2_000, 2_000, 2_000, 2_000, 60_000] {
            sim.run(ms(quiet));
            let before = sim.downs.len();
            sim.pause(3, ms(if quiet > 2_000 { 3_000 } else { 1_800 }));
            sim.run(ms(3_000));
            deaths.push(sim.downs.len() > before);
        }
        assert!(deaths.iter().take(5).filter(|died| **died).count() <= 2, "seed {seed}: {deaths:?}");
        assert!(deaths[5], "seed {seed}: its past is forgotten");
    }
}

#[test]
fn a_node_without_witnesses_waits_longer() {
    for seed in seeds(5) {
        let (mut sim, _) = formed(seed, LAN, 5);
        sim.split(&[0]);
        sim.run(ms(2_600));
        assert!(sim.downs.iter().all(|(_, _, whom)| *whom == Sim::id(0)), "seed {seed}: {:?}", sim.downs);
        assert!(!sim.downs.is_empty(), "seed {seed}: the others have witnesses");
    }
}

#[test]
fn the_verdicts_of_a_smaller_side_kill_nobody_after_the_partition() {
    for seed in seeds(12) {
        let (mut sim, _) = formed(seed, LAN, 12);
        let side: Vec<usize> = (0..=seed as usize % 3).collect();
        sim.split(&side);
        sim.run(ms(2_500 + 500 * seed));
        sim.heal();
        sim.until(ms(20_000), Sim::complete).expect("one cell again");
        let is_outside = |id| side.iter().all(|node| Sim::id(*node) != id);
        let wrong = sim.downs.iter().find(|(_, by, whom)| !side.contains(by) && is_outside(*whom));
        assert_eq!(wrong, None, "seed {seed}");
    }
}
