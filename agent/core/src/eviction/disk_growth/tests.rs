#![allow(clippy::unwrap_used)]

use super::*;

const MIB: u64 = 1 << 20;
const NOBODY: [usize; 0] = [];

/// A disk of 8,000 MiB, of which 400 are the reserve, with production tasks. All sizes in the tests are in MiB.
struct Node {
    growth: DiskGrowth,
    at_ms: u64,
    free: u64,
    tasks: Vec<TaskSize>,
}

fn run(index: usize) -> RunId {
    format!("1.7.{index}-1.2.3-0").parse().unwrap()
}

fn task(index: usize) -> TaskSize {
    TaskSize { name: format!("ann/db/{index}"), is_prod: true, has_fresh_layer: true, ..TaskSize::default() }
}

impl Node {
    fn new(tasks: usize, free: u64) -> Node {
        let tasks = (0..tasks).map(task).collect();
        let mut node = Node { growth: DiskGrowth::default(), at_ms: 100_000, free: free * MIB, tasks };
        node.check();
        node
    }

    fn take(&mut self, mib: u64) -> u64 {
        let bytes = self.free.min(mib * MIB);
        self.free -= bytes;
        bytes
    }

    fn grow_layer(&mut self, index: usize, mib: u64) {
        let bytes = self.take(mib);
        self.tasks[index].layer += bytes;
    }

    fn grow_volume(&mut self, index: usize, mib: u64) {
        let bytes = self.take(mib);
        self.tasks[index].volumes += bytes;
    }

    /// The next check, a second later.
    fn fillers(&mut self) -> Vec<Filler> {
        self.at_ms += 1_000;
        let sizes: BTreeMap<RunId, TaskSize> = (0..).map(run).zip(self.tasks.clone()).collect();
        let running = sizes.keys().copied().collect();
        self.growth.decide(self.at_ms, DiskSpace { free: self.free, size: 8_000 * MIB }, &running, sizes)
    }

    fn check(&mut self) -> Vec<usize> {
        self.fillers().iter().map(|filler| filler.run.key.index as usize).collect()
    }

    /// Does `step` before each check, until a task is stopped or `seconds` have passed.
    fn repeat(&mut self, seconds: u32, step: impl Fn(&mut Node)) -> Vec<usize> {
        for _ in 0..seconds {
            step(self);
            let stopped = self.check();
            if !stopped.is_empty() {
                return stopped;
            }
        }
        Vec::new()
    }
}

#[test]
fn an_endless_writer_is_stopped_shortly_before_the_disk_is_full() {
    for (rate, least_left) in [(1_000, 2_000), (200, 500), (20, 200), (3, 100)] {
        for grow in [Node::grow_layer, Node::grow_volume] {
            let mut node = Node::new(2, 7_000);
            let stopped = node.repeat(5_000, |node| {
                grow(node, 0, rate);
                node.grow_volume(1, rate / 10);
            });
            assert_eq!(stopped, [0], "{rate}");
            assert!((least_left..2 * least_left).contains(&(node.free / MIB)), "{rate}: {}", node.free / MIB);
            assert_eq!(node.check(), NOBODY, "it is stopped once");
        }
    }
}

#[test]
fn several_writers_are_all_stopped() {
    let mut node = Node::new(8, 7_000);
    assert_eq!(node.repeat(100, |node| (0..8).for_each(|index| node.grow_layer(index, 25))).len(), 8);
}

#[test]
fn a_task_that_takes_all_space_at_once_is_stopped() {
    let mut node = Node::new(2, 7_000);
    node.grow_layer(1, 4_000);
    assert_eq!(node.check(), NOBODY);
    node.grow_volume(0, 9_000);
    let filler = Filler { run: run(0), free_bytes: 0, room_bytes: 800 * MIB, is_in_volumes: true };
    assert_eq!(node.fillers(), [filler]);
}

#[test]
fn a_task_that_is_measured_long_after_it_filled_the_disk_is_stopped() {
    let mut node = Node::new(1, 7_000);
    let bytes = node.take(9_000);
    assert_eq!(node.repeat(30, |_| {}), NOBODY);
    node.tasks[0].layer = bytes;
    assert_eq!(node.check(), [0]);
}

#[test]
fn a_new_task_is_blamed_for_its_layer_but_not_for_the_volume_that_it_found() {
    let mut node = Node::new(0, 7_000);
    let started_ms = node.at_ms;
    node.tasks.push(TaskSize { started_ms, ..task(0) });
    node.tasks.push(TaskSize { started_ms, volumes: 9_000 * MIB, ..task(1) });
    node.grow_layer(0, 9_000);
    assert_eq!(node.check(), [0]);
}

#[test]
fn growth_of_a_shared_volume_is_blamed_on_the_task_that_writes() {
    let mut node = Node::new(2, 7_000);
    let bytes = node.take(9_000);
    for task in &mut node.tasks {
        task.shares_volumes = true;
        task.volumes = bytes;
    }
    node.tasks[1].written = bytes;
    assert_eq!(node.check(), [1]);
}

#[test]
fn a_bulk_load_that_fits_is_not_stopped_even_if_another_program_then_fills_the_disk() {
    let mut node = Node::new(1, 7_000);
    assert_eq!(node.repeat(25, |node| node.grow_layer(0, 200)), NOBODY);
    node.take(1_950);
    assert_eq!(node.repeat(100, |node| node.grow_layer(0, 1)), NOBODY);
}

#[test]
fn a_database_that_rewrites_its_files_or_grows_slowly_is_never_stopped() {
    let mut node = Node::new(2, 1_000);
    let stopped = node.repeat(1_100, |node| {
        node.tasks[0].written += 300 * MIB;
        node.grow_volume(1, 1);
    });
    assert_eq!((stopped, node.free), (Vec::new(), 0));
}

#[test]
fn slow_growth_is_stopped_if_it_is_in_a_layer_or_from_batch_work() {
    let mut node = Node::new(1, 1_000);
    assert_eq!(node.repeat(1_000, |node| node.grow_layer(0, 1)), [0]);
    assert_eq!(node.free / MIB, 59);

    let mut node = Node::new(1, 1_000);
    node.tasks[0].is_prod = false;
    assert_eq!(node.repeat(1_000, |node| node.grow_volume(0, 1)), [0]);
    assert!(node.free >= 200 * MIB);
}

#[test]
fn steady_growth_is_predicted_with_the_name_of_the_grower() {
    let mut node = Node::new(2, 7_000);
    node.take(1_000);
    node.repeat(300, |_| {});
    assert_eq!(node.growth.forecast(), None, "one download is no trend");
    node.repeat(300, |node| node.grow_volume(1, 1));
    let forecast = node.growth.forecast().unwrap();
    assert_eq!((forecast.left_ms / MINUTE_MS, forecast.grower.as_deref()), (95, Some("ann/db/1")));
    node.take(3_000);
    node.repeat(70, |node| node.grow_volume(1, 1));
    let forecast = node.growth.forecast().unwrap();
    assert_eq!((forecast.left_ms / MINUTE_MS, forecast.grower.as_deref()), (43, Some("ann/db/1")));
    node.repeat(300, |node| _ = node.take(1));
    assert_eq!(node.growth.forecast().unwrap().grower, None);
    node.repeat(130, |_| {});
    assert_eq!(node.growth.forecast(), None);
}

#[test]
fn enlarging_volumes_is_no_trend_unless_it_goes_on() {
    let mut node = Node::new(1, 7_000);
    for minute in 0..35 {
        node.repeat(30, |_| {});
        node.take(100);
        node.repeat(30, |_| {});
        assert!(minute > 25 || node.growth.forecast().is_none(), "minute {minute}");
    }
    assert!(node.growth.forecast().is_some());
}

#[test]
fn a_forecast_ends_when_space_is_freed_or_the_growing_volume_has_moved() {
    let growing = || {
        let mut node = Node::new(2, 3_000);
        for _ in 0..300 {
            node.grow_volume(1, 1);
            node.check();
        }
        assert_eq!(node.growth.forecast().unwrap().grower.as_deref(), Some("ann/db/1"));
        node
    };
    let mut moved = growing();
    moved.tasks.pop();
    moved.repeat(130, |_| {});
    assert_eq!(moved.growth.forecast(), None);

    let mut enlarged = growing();
    enlarged.free += 1_000_000 * MIB;
    enlarged.repeat(130, |node| node.grow_volume(1, 1));
    assert_eq!(enlarged.growth.forecast(), None);
}
