#![allow(clippy::unwrap_used)]
//! Properties of the estimator. The quality of its forecasts is tested in `test-vms/tests/overcommit`.

use std::sync::Arc;

use super::*;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// A node whose tasks are measured at intervals. Each has a limit of 1000.
struct Node {
    estimator: Estimator,
    /// What new tasks start with.
    usual: Option<UsualUsage>,
    now_ms: u64,
}

impl Node {
    fn new() -> Self {
        let settings = Settings::for_preset(Preset::Normal, DAY);
        Node { estimator: Estimator::new(settings, EstimatorState::default()), usual: None, now_ms: 0 }
    }

    fn present(&mut self, tasks: &[&str]) {
        let present = tasks.iter().map(|task| PresentTask {
            task: (*task).into(),
            limit: [1000.0; 2],
            usual: self.usual,
        });
        self.estimator.set_tasks(self.now_ms, &present.collect::<Vec<_>>());
    }

    /// Advances the time. `usage` returns a task's usage, given its position in `tasks` and the time.
    fn run(&mut self, tasks: &[&str], every_ms: u64, for_ms: u64, usage: impl Fn(usize, u64) -> Amounts) {
        let ids: Vec<Arc<str>> = tasks.iter().map(|task| (*task).into()).collect();
        let end = self.now_ms + for_ms;
        while self.now_ms < end {
            self.present(tasks);
            let samples: Vec<_> =
                ids.iter().enumerate().map(|(at, id)| (id, usage(at, self.now_ms))).collect();
            self.estimator.observe(self.now_ms, samples);
            self.now_ms += every_ms;
        }
    }

    fn reservation(&self, task: &str) -> Amounts {
        self.estimator.reservation(task).unwrap()
    }

    /// The highest memory usage that the forecast remembers.
    fn seen_memory(&self) -> f64 {
        self.estimator.forecast()[MEMORY].seen.round()
    }

    fn peak(&self) -> Amounts {
        self.estimator.forecast().map(|need| need.total())
    }
}

/// A wave without a period, from 0 to 1.
fn wave(at: usize, now_ms: u64) -> f64 {
    0.5 + 0.5 * ((now_ms / MINUTE) as f64 * (0.7 + 0.13 * at as f64)).sin()
}

#[test]
fn a_reservation_starts_at_the_limit_holds_falls_slowly_and_rises_at_once() {
    let mut node = Node::new();
    let steady = |_, _| [50.0, 100.0];
    node.run(&["web/0"], 2000, 5 * MINUTE, steady);
    assert_eq!(node.reservation("web/0"), [1000.0; 2], "held for the time in which tasks start");
    let mut before = [1000.0; 2];
    for _ in 0..20 {
        node.run(&["web/0"], 2000, 3 * MINUTE, steady);
        let now = node.reservation("web/0");
        for resource in [CPU, MEMORY] {
            assert!(now[resource] < before[resource], "{now:?} after {before:?}");
            assert!(now[resource] > 0.6 * before[resource], "slowly: {now:?} after {before:?}");
        }
        before = now;
    }
    assert!(before[CPU] < 200.0 && before[MEMORY] < 300.0, "it falls: {before:?}");
    // Memory counts at once, CPU after half a minute: shorter bursts can be throttled.
    node.run(&["web/0"], 2000, MINUTE, |_, _| [900.0, 800.0]);
    let risen = node.reservation("web/0");
    assert!(risen[CPU] >= 750.0 && risen[MEMORY] >= 800.0, "{risen:?}");
    node.run(&["web/0"], 2000, HOUR, steady);
    let after = node.reservation("web/0");
    assert!(after[CPU] >= 750.0 && after[MEMORY] >= 800.0, "a peak still counts: {after:?}");
    node.run(&["web/0"], MINUTE, 8 * DAY, steady);
    let settled = node.reservation("web/0");
    assert!(settled[CPU] < 300.0 && settled[MEMORY] < 400.0, "{settled:?}");
}

#[test]
fn a_task_of_a_known_job_starts_with_its_usual_usage_and_the_margin() {
    let mut node = Node::new();
    node.usual = Some(UsualUsage { peak: [300.0, 400.0], mean: [100.0, 350.0], observed_ms: DAY });
    node.present(&["web/7"]);
    let started = node.reservation("web/7");
    assert!(
        (375.0..385.0).contains(&started[CPU]) && (500.0..510.0).contains(&started[MEMORY]),
        "{started:?}"
    );
    node.usual = None;
    node.present(&["web/7", "db/0"]);
    assert_eq!((node.reservation("web/7"), node.reservation("db/0")), (started, [1000.0; 2]));
}

/// A node on which `web/0` has just had a peak of 800, late on its first day. Otherwise its tasks use 100.
fn node_after_a_peak() -> Node {
    let mut node = Node::new();
    node.usual = Some(UsualUsage { peak: [100.0; 2], mean: [100.0; 2], observed_ms: DAY });
    node.run(&["web/0", "db/0"], HOUR, 23 * HOUR, |_, _| [100.0; 2]);
    node.run(&["web/0", "db/0"], HOUR, HOUR, |at, _| if at == 0 { [800.0; 2] } else { [100.0; 2] });
    node
}

#[test]
fn a_peak_counts_for_a_week() {
    let mut node = node_after_a_peak();
    node.run(&["web/0", "db/0"], HOUR, 7 * DAY, |_, _| [100.0; 2]);
    assert_eq!(node.seen_memory(), 900.0);
    node.run(&["web/0", "db/0"], HOUR, DAY, |_, _| [100.0; 2]);
    assert_eq!(node.seen_memory(), 200.0);
    assert_eq!(node.estimator.forecast()[MEMORY].age_ms, (7 * DAY) as f64);
}

#[test]
fn the_margin_stops_shrinking_after_one_horizon() {
    let settings = Settings::for_preset(Preset::Normal, DAY);
    let margin = |age_ms: u64| settings.margin(10.0, age_ms as f64);
    assert!(margin(DAY / 2) > margin(DAY));
    assert_eq!(margin(100 * DAY), margin(DAY));
}

#[test]
fn the_forecast_is_a_quarter_above_the_peak_of_the_week() {
    let mut node = Node::new();
    let in_turns = |at: usize, now: u64| [if now / HOUR % 2 == at as u64 { 300.0 } else { 100.0 }; 2];
    node.run(&["web/0", "db/0"], HOUR, 7 * DAY, in_turns);
    // The allowance for young tasks has almost gone.
    assert!((500.0..501.0).contains(&node.peak()[MEMORY]), "{:?}", node.peak());
}

#[test]
fn a_task_that_uses_its_whole_limit_adds_no_margin() {
    let mut node = Node::new();
    node.run(&["web/0", "sums/0"], HOUR, 7 * DAY, |at, _| if at == 0 { [400.0; 2] } else { [1000.0; 2] });
    assert!((1500.0..1501.0).contains(&node.peak()[MEMORY]), "{:?}", node.peak());
}

#[test]
fn usage_above_an_automatic_request_counts_in_the_forecast() {
    let mut node = Node::new();
    node.run(&["web/0", "db/0"], HOUR, 7 * DAY, |at, _| if at == 0 { [1400.0; 2] } else { [100.0; 2] });
    assert!(node.peak()[CPU] >= 1500.0, "{:?}", node.peak());
}

#[test]
fn a_node_that_is_upgraded_from_2_0_0_keeps_its_peaks() {
    let series = r#"{"peaks": [0, 400, 0, 0, 0, 0, 100, 0], "mean": 120.5, "variance": 900}"#;
    let audit = r#"{"forecasts": [0, 0, 0, 0, 0], "held": 7, "missed": 1}"#;
    let now_ms = 38 * DAY;
    let text = format!(
        r#"{{"version": 3, "at_ms": {now_ms}, "horizon_ms": {DAY}, "state": {{
            "tasks": {{"web/0": {{
                "limit": [1000, 1000], "usage": [{series}, {series}], "now": [100, 100], "since_ms": 0, "known_ms": 0
            }}}},
            "departed": [{{"task": "db/0", "usage": [{series}, {series}], "part": 152}}],
            "sum": [{series}, {series}], "audit": [{audit}, {audit}], "now_ms": {now_ms}, "sampled_ms": {now_ms}
        }}}}"#
    );
    let (_, state) = SavedState::read(text.as_bytes()).unwrap().into_parts(DAY);
    let estimator = Estimator::new(Settings::for_preset(Preset::Normal, DAY), state);
    assert_eq!(estimator.forecast().map(|need| need.total().round()), [500.0; 2]);
}

#[test]
fn a_peak_leaves_with_its_task_and_returns_with_it_within_a_horizon() {
    let mut node = node_after_a_peak();
    node.run(&["web/0", "db/0"], HOUR, 3 * DAY, |_, _| [100.0; 2]);
    for _ in 0..2 {
        node.run(&["db/0"], HOUR, HOUR, |_, _| [100.0; 2]);
        assert_eq!(node.seen_memory(), 100.0);
        node.present(&["web/0", "db/0"]);
        assert_eq!(node.seen_memory(), 900.0);
    }
    node.run(&["db/0"], HOUR, 2 * DAY, |_, _| [100.0; 2]);
    node.present(&["web/0", "db/0"]);
    assert_eq!(node.seen_memory(), 200.0);
}

#[test]
fn only_a_bounded_number_of_departed_tasks_is_remembered() {
    let tasks: Vec<String> = (0..2 * departed::MAX_DEPARTED).map(|index| format!("sums/{index}")).collect();
    let tasks: Vec<&str> = tasks.iter().map(String::as_str).collect();
    let mut node = Node::new();
    node.run(&tasks, HOUR, HOUR, |_, _| [100.0; 2]);
    node.present(&[]);
    let text = serde_json::to_string(node.estimator.state()).unwrap();
    assert_eq!(text.matches("sums/").count(), departed::MAX_DEPARTED);
    assert_eq!(&serde_json::from_str::<EstimatorState>(&text).unwrap(), node.estimator.state());
}

#[test]
fn impossible_values_count_as_the_limit() {
    let mut node = Node::new();
    node.run(&["web/0"], MINUTE, 6 * HOUR, |_, _| [f64::NAN, -1.0]);
    assert_eq!((node.reservation("web/0"), node.peak()), ([1000.0; 2], [1000.0; 2]));
    // The clock jumps back, and a year ahead.
    for now_ms in [0, 365 * DAY] {
        node.now_ms = now_ms;
        node.run(&["web/0"], MINUTE, 3 * MINUTE, |_, _| [500.0, 500.0]);
        let peak = node.peak();
        assert!(peak.iter().all(|peak| (500.0..=1000.0).contains(peak)), "{peak:?}");
    }
}

#[test]
fn the_peak_of_many_tasks_is_less_than_the_sum_of_their_reservations() {
    let tasks: Vec<String> = (0..20).map(|index| format!("web/{index}")).collect();
    let tasks: Vec<&str> = tasks.iter().map(String::as_str).collect();
    let mut node = Node::new();
    // Each task peaks at a different time.
    let usage = |at: usize, now: u64| {
        let dice =
            (at as u64 + 31 * (now / (5 * MINUTE))).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
        [if dice.wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 60 == 0 { 800.0 } else { 50.0 }, 100.0]
    };
    node.run(&tasks, MINUTE, 2 * DAY, usage);
    let reserved: f64 = tasks.iter().map(|task| node.reservation(task)[CPU]).sum();
    let all = node.peak()[CPU];
    assert!(all < 0.6 * reserved, "{all} of {reserved}");
    assert!(node.estimator.confidence()[CPU] > 0.7, "{:?}", node.estimator.confidence());
    node.present(&tasks[..10]);
    let half = node.peak()[CPU];
    assert!((0.4..0.6).contains(&(half / all)), "the history describes those who are left: {half} of {all}");
    node.present(&[]);
    assert_eq!(node.peak(), [0.0, 0.0]);
}

#[test]
fn a_forecast_that_was_too_low_counts_against_the_confidence() {
    let mut node = Node::new();
    let steady = |level: f64| move |at: usize, now: u64| [level + 10.0 * wave(at, now), 100.0];
    node.run(&["web/0", "web/1"], MINUTE, 3 * DAY, steady(100.0));
    let before = node.estimator.confidence();
    node.run(&["web/0", "web/1"], MINUTE, HOUR, steady(400.0));
    let after = node.estimator.confidence();
    assert!(after[CPU] < before[CPU] - 0.1 && after[MEMORY] >= before[MEMORY], "{before:?} {after:?}");
}

#[test]
fn the_state_survives_the_agent_and_is_small() {
    let tasks: Vec<String> = (0..100).map(|n| format!("ann/job-{}/{}", n % 10, n / 10)).collect();
    let tasks: Vec<&str> = tasks.iter().map(String::as_str).collect();
    let mut node = Node::new();
    node.run(&tasks, MINUTE, HOUR, |at, now| [100.0 * wave(at, now), 100.0]);
    let text = serde_json::to_string(node.estimator.state()).unwrap();
    let state: EstimatorState = serde_json::from_str(&text).unwrap();
    let again = Estimator::new(Settings::for_preset(Preset::Normal, DAY), state);
    assert_eq!(again, node.estimator);
    assert!(text.len() < 40_000, "{} bytes for 100 tasks", text.len());
}
