//! Tests in virtual time that failure detection follows each member's distance (PROTOCOL far-members).

use std::time::Duration;

use crate::{
    membership::{formed, seeds},
    sim::{LAN, Sim, ms},
};

/// Three nodes whose round trip has just risen to 300 ms.
fn far_cell(seed: u64) -> Sim {
    let (mut sim, _) = formed(seed, LAN, 3);
    (0..3).for_each(|node| sim.move_away(node, ms(300)));
    sim
}

#[test]
fn sudden_delay_with_loss_causes_no_death_and_no_lasting_suspicion() {
    for seed in seeds(2) {
        let mut sim = far_cell(seed);
        sim.net.lost = 10;
        sim.run(ms(10_000));
        let mut suspicious = 0;
        for _ in 0..6_000 {
            sim.run(ms(100));
            suspicious += usize::from(sim.has_suspects());
        }
        assert_eq!(sim.downs, [], "seed {seed}");
        assert!(suspicious <= 10, "seed {seed}: suspects in {suspicious} of 6,000 samples");
        sim.crash(2);
        sim.until(ms(6_000), |sim| sim.all_know_dead(2)).expect("a death is still found");
    }
}

#[test]
fn a_far_member_is_not_suspected_while_its_connection_opens() {
    for seed in seeds(5) {
        let mut sim = far_cell(seed);
        sim.run(ms(10_000));
        // One handshake for the mesh, and one for QUIC.
        sim.reconnect(ms(700));
        assert_eq!(sim.until(ms(5_000), Sim::has_suspects), None, "seed {seed}");
    }
}

#[test]
fn far_members_do_not_delay_the_verdict_on_a_near_one() {
    let verdict_time = |seed: u64, round_trip: Duration| {
        let (mut sim, _) = formed(seed, LAN, 5);
        sim.move_away(3, round_trip);
        sim.move_away(4, round_trip);
        sim.run(ms(5_000 + 37 * seed));
        sim.crash(2);
        let is_known = |sim: &Sim| sim.downs.iter().any(|(_, by, whom)| *by == 0 && *whom == Sim::id(2));
        sim.until(ms(5_000), is_known).expect("the death is found")
    };
    let near: Duration = (0..30).map(|seed| verdict_time(seed, ms(0))).sum();
    let mixed: Duration = (0..30).map(|seed| verdict_time(seed, ms(200))).sum();
    assert!(mixed <= near.mul_f64(1.2), "{mixed:?} with far members, {near:?} without");
}

#[test]
fn a_member_survives_two_silent_seconds_while_its_path_changes() {
    for seed in seeds(10) {
        let (mut sim, _) = formed(seed, LAN, 4);
        sim.rerouting.insert(3);
        sim.run(ms(3_000));
        sim.split(&[3]);
        sim.run(ms(2_000));
        sim.heal();
        sim.run(ms(10_000));
        assert_eq!(sim.downs, [], "seed {seed}");
        sim.crash(3);
        sim.until(ms(12_000), |sim| sim.all_know_dead(3)).expect("a death is still found");
    }
}
