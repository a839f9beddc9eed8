#![allow(clippy::unwrap_used)]

use model::ids::{Generation, TaskKey, Uid};

use super::*;

const MIB: u64 = 1 << 20;

fn run(index: u32) -> RunId {
    let key = TaskKey { uid: Uid { cell: 1, index: 7, part: 0 }, index };
    RunId { key, generation: Generation { cell: 1, activation: 1, seq: 1 }, run: 0 }
}

/// Builds candidates from tuples of band, usage in MiB, reservation in MiB and start time.
fn candidates(list: &[(Band, u64, u64, u64)]) -> Vec<Candidate> {
    let of = |(index, &(band, used, reserved, since_ms)): (usize, &(Band, u64, u64, u64))| Candidate {
        run: run(index as u32),
        band,
        priority: band.min_priority(),
        used: used * MIB,
        reserved: reserved * MIB,
        above_request: 0,
        since_ms,
    };
    list.iter().enumerate().map(of).collect()
}

fn short_of(mib: u64) -> Shortage {
    Shortage { resource: MEMORY, needed_bytes: mib * MIB, urgent: true, reason: "short".into() }
}

fn chosen(need: u64, list: &[(Band, u64, u64, u64)]) -> Vec<u32> {
    let evictions = VictimSelector::default().select(0, &short_of(need), &candidates(list));
    evictions.into_iter().map(|eviction| eviction.run.key.index).collect()
}

#[test]
fn free_goes_before_batch_and_production_never() {
    use Band::*;
    let all = [(Production, 900, 1, 9), (Batch, 500, 1, 8), (Free, 100, 100, 1), (Monitoring, 300, 1, 9)];
    assert_eq!(chosen(50, &all), [2]);
    // Evicting the whole free band is not enough. It is still evicted first, followed by batch.
    assert_eq!(chosen(150, &all), [2, 1]);
    assert_eq!(chosen(100_000, &all), [2, 1]);
    assert_eq!(chosen(100, &all[..1]), [] as [u32; 0]);
}

#[test]
fn the_furthest_above_its_reservation_goes_first_and_then_the_youngest() {
    use Band::*;
    let all = [(Batch, 300, 250, 5), (Batch, 200, 100, 1), (Batch, 100, 100, 3), (Batch, 100, 100, 7)];
    assert_eq!(chosen(10, &all), [1]);
    assert_eq!(chosen(300, &all), [1, 0]);
    assert_eq!(chosen(600, &all), [1, 0, 3]);
    assert_eq!(chosen(700, &all), [1, 0, 3, 2]);
}

#[test]
fn within_a_band_the_lowest_priority_goes_first() {
    let mut all = candidates(&[(Band::Batch, 500, 1, 9), (Band::Batch, 100, 100, 1)]);
    all[0].priority += 1;
    let gone = VictimSelector::default().select(0, &short_of(50), &all);
    assert_eq!(gone.iter().map(|e| e.run).collect::<Vec<_>>(), [run(1)]);
}

#[test]
fn the_fewest_that_free_enough() {
    use Band::*;
    // Evicting the young, small tasks would not help, because the large task must be evicted anyway.
    let all = [(Free, 5, 5, 9), (Free, 6, 6, 8), (Free, 1000, 1000, 1), (Free, 0, 9, 10)];
    assert_eq!(chosen(200, &all), [2]);
    assert_eq!(chosen(1005, &all), [1, 2]);
    // A task of a higher band never replaces one of a lower band.
    assert_eq!(chosen(20, &[(Free, 5, 5, 9), (Batch, 1000, 10, 1)]), [0, 1]);
}

#[test]
fn no_other_task_is_evicted_until_the_timeout() {
    use Band::*;
    let all = candidates(&[(Free, 100, 100, 1), (Free, 100, 100, 2)]);
    let mut selector = VictimSelector::default();
    assert_eq!(selector.select(0, &short_of(80), &all).len(), 1);
    assert_eq!(selector.select(100, &short_of(80), &all), []);
    // The victim should have exited by now.
    assert_eq!(selector.select(1_000, &short_of(80), &all).len(), 1);
    // The victim has exited, and more memory is needed.
    let mut selector = VictimSelector::default();
    selector.select(0, &short_of(80), &all);
    assert_eq!(selector.select(100, &short_of(10), &all[..1])[0].run, run(0));
}

#[test]
fn a_grace_ends_when_there_is_no_time_left_for_it() {
    let all = candidates(&[(Band::Free, 100, 60, 1)]);
    let mut selector = VictimSelector::default();
    let slow = Shortage { urgent: false, ..short_of(50) };
    let asked = selector.select(0, &slow, &all);
    assert!(!asked[0].immediate);
    assert_eq!(asked[0].reason, "short; it used 100MiB, 40MiB above its reservation, in band free");
    assert_eq!(selector.select(5_000, &slow, &all), []);
    let killed = selector.select(5_050, &short_of(50), &all);
    assert!(killed.len() == 1 && killed[0].immediate && killed[0].run == run(0));
    assert_eq!(selector.select(5_100, &short_of(50), &all), []);
}

#[test]
fn a_leak_goes_before_a_younger_neighbour_that_is_above_its_reservation() {
    let mut all = candidates(&[(Band::Batch, 500, 100, 9), (Band::Batch, 200, 190, 1)]);
    all[1].above_request = 10 * MIB;
    let gone = VictimSelector::default().select(0, &short_of(50), &all);
    assert_eq!(gone.iter().map(|eviction| eviction.run).collect::<Vec<_>>(), [run(1)]);
}
