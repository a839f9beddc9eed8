//! The costs, timeouts and rare cases that the simulation does not check. Node 0 starts as the primary.

use mirror_core::{LinkId, Primary, SILENCE_MS, STUCK_MS, VerificationMode, VerificationState};
use model::{
    ids::NodeId,
    mirror::{Epoch, PairChange},
};

use crate::{disk::CHUNK_BLOCKS, world::World};

/// Returns how long it took.
fn run_until(world: &mut World, done: impl Fn(&World) -> bool) -> u64 {
    let start_ms = world.now_ms;
    while !done(world) {
        assert!(world.now_ms < start_ms + 60_000, "timed out at {:?}", world.pair());
        world.run_tick();
    }
    assert_eq!(world.oracle.violation, None);
    world.now_ms - start_ms
}

fn in_sync() -> World {
    let mut world = World::new(20 * CHUNK_BLOCKS, None);
    world.write(0, 0, 20 * CHUNK_BLOCKS);
    world.flush(0);
    run_until(&mut world, |world| world.pair().in_sync);
    world.oracle.acknowledged = 0;
    world.medium(0).reads = 0;
    world.medium(1).reads = 0;
    world
}

/// Returns how long the flush took.
fn commit(world: &mut World) -> u64 {
    let before = world.oracle.acknowledged;
    world.write(0, 0, 1);
    world.flush(0);
    run_until(world, |world| world.oracle.acknowledged > before)
}

#[test]
fn a_flush_takes_one_round_trip_in_parallel_with_the_local_sync() {
    let mut world = in_sync();
    world.write(0, 0, 1);
    world.flush(0);
    world.round_trip();
    assert_eq!(world.oracle.acknowledged, 0);
    world.finish_sync(0);
    assert_eq!(world.oracle.acknowledged, 1);
    assert!(world.copies_are_equal());
}

#[test]
fn a_silent_secondary_is_left_behind_and_later_gets_only_what_changed() {
    let mut world = in_sync();
    world.nodes[1].cut_from_peers = true;
    assert!((SILENCE_MS..SILENCE_MS + 300).contains(&commit(&mut world)));
    world.cut_power(1, || false);
    world.nodes[1].cut_from_peers = false;
    run_until(&mut world, |world| world.pair().in_sync);
    assert!(world.copies_are_equal());
    assert_eq!(world.medium(0).reads, 1);
}

#[test]
fn a_stuck_disk_gets_more_time_and_throttles_writes() {
    let mut world = in_sync();
    world.nodes[1].disk_stuck = true;
    (0..4).for_each(|_| world.write(0, 0, CHUNK_BLOCKS));
    assert_eq!(world.drive(0, |core| core.has_room()), Some(false));
    assert!((STUCK_MS - 300..STUCK_MS + 300).contains(&commit(&mut world)));
    assert_eq!(world.drive(0, |core| core.has_room()), Some(true));
}

#[test]
fn a_short_interruption_keeps_the_secondary_in_sync() {
    let mut world = in_sync();
    let pair = world.pair();
    world.write(0, 9, 1);
    world.round_trip();
    world.cut_power(1, || false);
    commit(&mut world);
    assert!(world.copies_are_equal());
    assert_eq!(world.pair(), pair);
}

#[test]
fn without_the_ledger_flushes_wait_until_the_secondary_returns() {
    let mut world = in_sync();
    world.nodes[0].cut_from_ledger = true;
    world.nodes[1].cut_from_peers = true;
    world.flush(0);
    run_until(&mut world, |world| world.now_ms > 2 * STUCK_MS);
    assert_eq!(world.oracle.acknowledged, 0);
    world.nodes[1].cut_from_peers = false;
    commit(&mut world);
    assert_eq!(world.drive(0, |core| core.request()), Some(None));
}

#[test]
fn holes_are_compared_quickly() {
    let mut world = World::new(4096 * CHUNK_BLOCKS, None);
    (0..16).for_each(|group| world.write(0, group * 256 * CHUNK_BLOCKS, 1));
    assert!(run_until(&mut world, |world| world.pair().in_sync) <= 1_000);
}

#[test]
fn a_clean_handover_needs_no_comparison() {
    let mut world = in_sync();
    world.write(0, 0, 1);
    world.drive(0, Primary::stop);
    world.round_trip();
    world.change(PairChange::Promote);
    run_until(&mut world, |world| world.pair().in_sync);
    assert!(world.copies_are_equal());
    assert_eq!(world.medium(0).reads + world.medium(1).reads, 0);
}

#[test]
fn a_verification_repairs_a_difference_only_on_request() {
    let mut world = in_sync();
    world.medium(1).durable[17] = 0;
    world.medium(1).drop_clean_pages();
    assert_eq!(world.drive(0, |core| core.verify(VerificationMode::Check)), Some(true));
    for _ in 0..40 {
        world.run_tick();
    }
    assert_eq!(world.drive(0, |core| core.verification()).flatten().unwrap().differing_chunks, 1);
    assert!(world.pair().in_sync && !world.copies_are_equal());

    assert_eq!(world.drive(0, |core| core.verify(VerificationMode::Repair)), Some(true));
    run_until(&mut world, |world| !world.pair().in_sync);
    run_until(&mut world, |world| world.pair().in_sync);
    let result = world.drive(0, |core| core.verification()).flatten().unwrap();
    assert_eq!(result.state, VerificationState::Finished);
    assert_eq!(result.differing_chunks, 1);
    assert!(world.copies_are_equal());
}

#[test]
fn a_copy_with_a_higher_epoch_deposes_the_primary_even_after_a_recovery() {
    let mut world = in_sync();
    world.kill(1);
    world.medium(1).stored.epoch = Epoch(9);
    world.ledger.push(world.pair().recovered());
    run_until(&mut world, |world| world.nodes[0].primary.is_none());
}

#[test]
fn a_connection_to_another_node_than_the_secondary_is_not_used() {
    let mut world = in_sync();
    world.drive(0, |core| core.connected(LinkId(99), NodeId(2)));
    assert_ne!(world.drive(0, |core| core.link()).flatten(), Some(LinkId(99)));
}

#[test]
fn after_a_recovery_flushes_and_the_resync_wait_until_the_primary_is_confirmed() {
    let mut world = in_sync();
    let before = world.medium(1).cached.clone();
    world.ledger.push(world.pair().recovered());
    world.run_tick();
    world.write(0, 0, 1);
    world.flush(0);
    for _ in 0..40 {
        world.run_tick();
    }
    assert_eq!(world.oracle.acknowledged, 0);
    assert_eq!(world.medium(1).cached, before);
    world.change(PairChange::Confirm);
    run_until(&mut world, |world| world.pair().in_sync && world.oracle.acknowledged > 0);
    assert!(world.copies_are_equal());
}

#[test]
fn a_secondary_that_has_gone_back_in_time_is_compared_before_it_counts_as_in_sync() {
    let mut world = in_sync();
    let snapshot = world.medium(1).clone();
    world.write(0, 40, 1);
    commit(&mut world);
    world.kill(1);
    *world.medium(1) = snapshot;
    run_until(&mut world, |world| !world.pair().in_sync);
    run_until(&mut world, |world| world.pair().in_sync);
    assert!(world.copies_are_equal());
}

#[test]
fn flushes_without_writes_change_nothing_and_the_last_acknowledgement_becomes_durable() {
    let mut world = in_sync();
    commit(&mut world);
    let start_ms = world.now_ms;
    run_until(&mut world, |world| world.now_ms > start_ms + 1_500);
    world.flush(0);
    world.run_tick();
    for node in [0, 1] {
        world.cut_power(node, || false);
        let progress = world.medium(node).progress.unwrap();
        assert_eq!((progress.reached.writes, progress.acknowledged.writes), (2, 2));
    }
}

#[test]
fn a_background_verification_is_slow_and_a_requested_one_starts_anew() {
    let mut world = in_sync();
    let verification = |world: &mut World| world.drive(0, |core| core.verification()).flatten().unwrap();
    world.drive(0, |core| core.verify(VerificationMode::Background));
    (0..3).for_each(|_| world.run_tick());
    assert!((1..15).contains(&verification(&mut world).compared_chunks));

    world.medium(1).cached[0] = 0;
    world.drive(0, |core| core.verify(VerificationMode::Check));
    (0..3).for_each(|_| world.run_tick());
    let result = verification(&mut world);
    assert_eq!((result.state, result.differing_chunks), (VerificationState::Finished, 1));
}

#[test]
fn a_verification_that_gives_way_is_slower_but_finishes() {
    let duration_ms = |gives_way: bool| {
        let mut world = in_sync();
        world.drive(0, |core| core.give_way(gives_way));
        world.drive(0, |core| core.verify(VerificationMode::Background));
        let start_ms = world.now_ms;
        while world.drive(0, |core| core.verification()).flatten().unwrap().state
            != VerificationState::Finished
        {
            assert!(world.now_ms < start_ms + 60_000);
            world.run_tick();
        }
        world.now_ms - start_ms
    };
    assert!(duration_ms(true) > 3 * duration_ms(false));
}

#[test]
fn a_primary_whose_disk_has_turned_read_only_finishes_a_resync() {
    let mut world = in_sync();
    let start_ms = world.now_ms;
    run_until(&mut world, |world| world.now_ms > start_ms + 1_500);
    world.kill(1);
    // No flush follows, so the stored progress stays behind.
    world.write(0, 40, 1);
    world.medium(0).rejects_marks = true;
    run_until(&mut world, |world| world.now_ms > start_ms + 5_000);
    assert_eq!(world.medium(1).durable, world.medium(0).cached);
    assert!(world.medium(1).stored.consistent);
    assert_eq!(world.medium(1).progress.unwrap().reached.writes, 2);
}
