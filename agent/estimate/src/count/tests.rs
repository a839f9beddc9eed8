mod simulated;

use self::simulated::Service;
use super::{Goal, INTERVAL_MS, Load, Scaler, WINDOW_MS, is_saturated};

const GOAL: Goal = Goal { min: 0, max: 20, per_task: 700, window_ms: WINDOW_MS };
const WINDOW: u64 = WINDOW_MS / INTERVAL_MS;

fn load(total: u64, tasks: u32) -> Load {
    Load { total, tasks, is_saturated: false, may_lower: true }
}

#[track_caller]
fn assert_stays(scaler: &mut Scaler, count: u32, load: Load, intervals: u64) {
    for _ in 0..intervals {
        assert_eq!(scaler.decide(&GOAL, count, load), count);
    }
}

#[test]
fn the_count_rises_at_once_but_at_most_doubles_and_stays_in_its_range() {
    let next = |count, total| Scaler::new(count).decide(&GOAL, count, load(total, count));
    assert_eq!(next(4, 2_800), 4);
    assert_eq!(next(4, 2_801), 5);
    assert_eq!(next(4, u64::MAX), 8);
    assert_eq!(next(15, u64::MAX), 20);
}

#[test]
fn the_count_falls_to_the_highest_need_of_the_window_and_never_below_one() {
    let mut scaler = Scaler::new(8);
    assert_stays(&mut scaler, 8, load(2_100, 8), 10);
    assert_stays(&mut scaler, 8, load(0, 8), WINDOW - 11);
    assert_eq!(scaler.decide(&GOAL, 8, load(0, 8)), 3);
    assert_stays(&mut scaler, 3, load(0, 3), 9);
    assert_eq!(scaler.decide(&GOAL, 3, load(0, 3)), 1);
}

#[test]
fn missing_measurements_neither_use_up_nor_restart_the_window() {
    let mut scaler = Scaler::new(8);
    assert_stays(&mut scaler, 8, load(0, 8), WINDOW - 2);
    assert_stays(&mut scaler, 8, Load::default(), 2 * WINDOW);
    assert_stays(&mut scaler, 8, load(0, 8), 1);
    assert_eq!(scaler.decide(&GOAL, 8, load(0, 8)), 1);
}

#[test]
fn a_saturated_service_doubles_once_until_its_new_tasks_are_measured_and_soon_returns_the_surplus() {
    let mut scaler = Scaler::new(4);
    let saturated = Load { is_saturated: true, ..load(4_000, 4) };
    assert_eq!(scaler.decide(&GOAL, 4, saturated), 8);
    assert_stays(&mut scaler, 8, saturated, 100);
    assert_stays(&mut scaler, 8, load(4_000, 8), 14);
    assert_eq!(scaler.decide(&GOAL, 8, load(4_000, 8)), 6);
}

#[test]
fn a_quadrupled_load_gets_a_task_after_two_intervals_and_enough_after_six() {
    for demand in (50..8_000).step_by(7) {
        // The first interval sees only a part of the increase.
        for percent in [100, 105, 115, 125, 150, 400] {
            let mut service = Service::new(demand);
            let before = service.count;
            service.serve(demand * percent / 100);
            service.serve(4 * demand);
            assert!(service.count > before, "{demand}, {percent} %");
            (0..4).for_each(|_| service.serve(4 * demand));
            assert!(service.count >= simulated::GOAL.need(4 * demand), "{demand}, {percent} %");
        }
    }
}
