#![allow(clippy::unwrap_used)]

use super::*;

const MIB: u64 = 1 << 20;
const NODE: NodeMemory = NodeMemory {
    capacity: 4096 * MIB,
    prod_limits: 2048 * MIB,
    prod_requests: 2048 * MIB,
    has_preemptible: true,
    has_hard_limit: false,
    has_trigger: false,
};
const AUTOMATIC: NodeMemory = NodeMemory { prod_limits: 20_000 * MIB, ..NODE };

fn memory(free: u64, prod: u64, spare: u64) -> MemorySample {
    MemorySample {
        available: free * MIB,
        physically_available: free * MIB,
        available_after_reclaim: free * MIB,
        prod: prod * MIB,
        preemptible: spare * MIB,
        ..MemorySample::default()
    }
}

#[test]
fn the_common_limit_leaves_the_headroom_and_free_has_a_lower_one() {
    let mut policy = MemoryPressurePolicy::default();
    let reading = MemorySample { free_band: 300 * MIB, ..memory(1000, 500, 800) };
    let step = policy.decide(0, &reading, &NODE);
    // The headroom is 2 % of the capacity.
    let kept = NODE.capacity / 50;
    assert_eq!(policy.headroom(&reading, &NODE), kept);
    assert_eq!(step.limits.0, 1800 * MIB - kept);
    assert_eq!(step.limits.1, 1300 * MIB - kept - (16 << 20));
    assert_eq!((step.shortage, step.next_check_ms), (None, AMPLE_INTERVAL_MS));
    assert_eq!(policy.decide(50, &memory(300, 500, 800), &NODE).next_check_ms, NORMAL_INTERVAL_MS);
    // Nothing runs that could be interrupted.
    assert_eq!(policy.decide(100, &memory(10, 4000, 0), &NODE).shortage, None);
}

#[test]
fn checks_are_rarer_with_a_kernel_trigger() {
    let has_trigger = NodeMemory { has_trigger: true, ..NODE };
    let pause = |free, spare, node| {
        MemoryPressurePolicy::default().decide(0, &memory(free, 500, spare), node).next_check_ms
    };
    assert_eq!(
        [pause(1500, 800, &NODE), pause(1500, 800, &has_trigger)],
        [AMPLE_INTERVAL_MS, TRIGGER_INTERVAL_MS]
    );
    assert_eq!(
        [pause(1500, 0, &NODE), pause(1500, 0, &has_trigger)],
        [IDLE_INTERVAL_MS, TRIGGER_INTERVAL_MS]
    );
    // Less available memory could be used up within a long interval.
    assert_eq!([pause(1000, 800, &NODE), pause(1000, 800, &has_trigger)], [AMPLE_INTERVAL_MS; 2]);
    assert_eq!([pause(100, 800, &NODE), pause(100, 800, &has_trigger)], [PRESSURE_INTERVAL_MS; 2]);
}

#[test]
fn more_is_kept_while_production_grows() {
    let mut policy = MemoryPressurePolicy::default();
    policy.decide(0, &memory(1000, 500, 800), &NODE);
    let base = policy.headroom(&memory(1000, 500, 800), &NODE);
    // Usage grew by 50 MiB in 100 ms. The headroom covers half a second of such growth.
    let step = policy.decide(100, &memory(950, 550, 800), &NODE);
    assert_eq!(policy.headroom(&memory(950, 550, 800), &NODE), base + 250 * MIB);
    assert_eq!(step.shortage, None);
    // Production uses the headroom, and memory will soon be exhausted.
    let step = policy.decide(200, &memory(200, 600, 1500), &NODE);
    assert!(step.shortage.is_some_and(|s| s.urgent && s.needed_bytes > 130 * MIB));
    // The headroom covers only as much growth as production's limits allow.
    let full = memory(950, 2040, 800);
    assert_eq!(policy.headroom(&full, &NODE), base + 8 * MIB);
    // The extra headroom expires.
    policy.decide(3_000, &memory(950, 600, 800), &NODE);
    assert_eq!(policy.headroom(&memory(950, 600, 800), &NODE), base);
}

/// Otherwise it depends on the moment of the check whether a second task of 97 MiB is evicted.
#[test]
fn no_more_is_released_than_production_can_use() {
    let node = NodeMemory { capacity: 480 * MIB, prod_limits: 256 * MIB, prod_requests: 256 * MIB, ..NODE };
    for prod in [139, 170, 220] {
        let mut policy = MemoryPressurePolicy::default();
        policy.decide(0, &memory(240, 2, 194), &node);
        let shortage = policy.decide(100, &memory(242 - prod, prod, 194), &node).shortage.unwrap();
        assert_eq!(shortage.needed_bytes, 74 * MIB, "{prod}");
        // While production stalls, twice the minimal headroom has to stay free at its limits, and no more.
        policy.stalls = true;
        let mut needed = |spare| policy.decide(101, &memory(436 - prod - spare, prod, spare), &node).shortage;
        assert_eq!(needed(194).map(|shortage| shortage.needed_bytes), Some(110 * MIB), "{prod}");
        assert_eq!(needed(62), None, "{prod}");
    }
}

#[test]
fn a_slow_shortage_leaves_time_for_a_grace_and_a_fast_one_does_not() {
    let mut policy = MemoryPressurePolicy::default();
    policy.decide(0, &memory(61, 500, 800), &NODE);
    let slow = policy.decide(1_000, &memory(60, 501, 800), &NODE).shortage.unwrap();
    assert!(!slow.urgent, "{slow:?}");
    assert_eq!(slow.reason, "60MiB of memory free, 82MiB are kept for production");
    let fast = policy.decide(1_100, &memory(50, 511, 800), &NODE).shortage.unwrap();
    assert!(fast.urgent);
}

#[test]
fn a_task_waits_only_briefly_at_the_common_limit() {
    let mut policy = MemoryPressurePolicy::default();
    let waiting = MemorySample { limit_reached: true, ..memory(82, 500, 800) };
    assert_eq!(policy.decide(0, &waiting, &NODE).shortage, None);
    let shortage = policy.decide(60, &waiting, &NODE).shortage.unwrap();
    assert!(shortage.urgent && shortage.needed_bytes > 0);
    assert_eq!(policy.decide(90, &memory(82, 500, 800), &NODE).shortage, None);
}

#[test]
fn tasks_are_evicted_when_production_stalls() {
    let stalled =
        |at_ms: u64, us, free| MemorySample { stalled_us: us, ..memory(free, 500, 800 + at_ms % 2) };
    let mut policy = MemoryPressurePolicy::default();
    policy.decide(0, &stalled(0, 1_000_000, 150), &NODE);
    policy.decide(500, &stalled(500, 1_000_000, 150), &NODE);
    assert_eq!(policy.decide(1_000, &stalled(1_000, 1_050_000, 150), &NODE).shortage, None);
    assert!(policy.decide(1_500, &stalled(1_500, 1_200_000, 150), &NODE).shortage.is_some());
    // Production also stalls at its own limit, which is not a shortage if the node has enough memory.
    assert_eq!(policy.decide(2_000, &stalled(2_000, 1_500_000, 1_000), &NODE).shortage, None);
}

fn first_decision(sample: MemorySample, node: NodeMemory) -> MemoryDecision {
    MemoryPressurePolicy::default().decide(0, &sample, &node)
}

#[test]
fn memory_is_exhausted_only_if_neither_cache_nor_lower_bands_can_yield() {
    let full = memory(30, 4000, 0);
    assert!(first_decision(full, AUTOMATIC).is_exhausted);
    assert!(!first_decision(memory(30, 3900, 100), AUTOMATIC).is_exhausted);
    let cached = MemorySample { available_after_reclaim: 500 * MIB, ..full };
    assert!(!first_decision(cached, AUTOMATIC).is_exhausted);
}

#[test]
fn a_fast_leak_is_noticed_in_time_without_preemptible_tasks() {
    let node = NodeMemory { has_preemptible: false, has_trigger: true, ..AUTOMATIC };
    let mut policy = MemoryPressurePolicy::default();
    let mut at_ms = 0;
    loop {
        // The leak takes 1 MiB per millisecond.
        assert!(at_ms < 1950, "too little time is left for a kill");
        let step = policy.decide(at_ms, &memory(2000 - at_ms, 2000 + at_ms, 0), &node);
        if step.is_exhausted {
            break;
        }
        at_ms += step.next_check_ms;
    }
    assert!(at_ms > 1850, "killed early, at {at_ms}");
}

#[test]
fn a_burst_of_an_automatic_task_evicts_nothing_from_a_node_with_room() {
    let mut policy = MemoryPressurePolicy::default();
    policy.decide(0, &memory(1200, 2000, 800), &AUTOMATIC);
    assert_eq!(policy.decide(100, &memory(900, 2300, 800), &AUTOMATIC).shortage, None);
}

#[test]
fn tasks_are_evicted_before_a_hard_limit_which_they_reach_before_the_machine_is_full() {
    let step = first_decision(memory(60, 500, 800), NodeMemory { has_hard_limit: true, ..NODE });
    assert!(step.shortage.is_some());
    assert!((830 * MIB..850 * MIB).contains(&step.limits.0), "{step:?}");
}

#[test]
fn page_cache_at_the_common_limit_evicts_nothing() {
    let mut policy = MemoryPressurePolicy::default();
    let reading = MemorySample { limit_reached: true, ..memory(2000, 500, 20) };
    policy.decide(0, &reading, &NODE);
    assert_eq!(policy.decide(500, &reading, &NODE).shortage, None);
}

#[test]
fn spare_memory_excludes_the_headroom_of_a_recent_burst() {
    let mut policy = MemoryPressurePolicy::default();
    let base = min_headroom(NODE.capacity);
    assert_eq!(policy.decide(0, &memory(1000, 500, 0), &NODE).spare, 1000 * MIB - base);
    let grown = memory(900, 600, 0);
    for at_ms in [100, 3_000, 6_000] {
        assert_eq!(policy.decide(at_ms, &grown, &NODE).spare, 400 * MIB - base, "at {at_ms}");
    }
    assert_eq!(policy.decide(11_000, &grown, &NODE).spare, 900 * MIB - base);
}
