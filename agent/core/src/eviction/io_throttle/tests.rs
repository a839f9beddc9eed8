#![allow(clippy::unwrap_used)]

use model::ids::{Generation, TaskKey, Uid};

use super::*;

const MIB: u64 = 1 << 20;
const FAST: DiskRate = DiskRate { bytes: 1000 * MIB, operations: 10_000 };

fn task(index: u32, band: Band, wait_permille: u64, bytes: u64) -> Activity {
    let key = TaskKey { uid: Uid { cell: 1, index: 7, part: 0 }, index };
    let run = RunId { key, generation: Generation { cell: 1, activation: 1, seq: 1 }, run: 0 };
    let task = IoTask { run, band, name: format!("root/job/{index}"), version: 1, limit: Io::default() };
    Activity { task, wait_permille, bytes }
}

fn database(wait_permille: u64) -> Activity {
    task(0, Band::Production, wait_permille, 0)
}

fn writer(index: u32) -> Activity {
    task(index, Band::Batch, 900, 100 * MIB)
}

fn bandwidth(throttle: &IoThrottle, of: &Activity) -> Option<u64> {
    throttle.slowdown()?.limit(&of.task)?.bandwidth
}

fn after_steps(disk: DiskRate, tasks: &[Activity]) -> IoThrottle {
    let mut throttle = IoThrottle::default();
    (0..3).for_each(|_| throttle.step(disk, tasks));
    throttle
}

#[test]
fn a_writer_is_slowed_quickly_and_released_gradually() {
    let mut throttle = IoThrottle::default();
    let mut step = |wait_permille| {
        throttle.step(FAST, &[database(wait_permille), writer(1)]);
        bandwidth(&throttle, &writer(1)).map(|bytes| bytes / MIB)
    };
    assert_eq!([0, 300, 300, 300, 300].map(&mut step), [None, Some(250), Some(62), Some(30), Some(30)]);
    assert_eq!([0, 0].map(&mut step), [Some(37), Some(46)]);
    assert_eq!([0; 14].map(&mut step).last(), Some(&None));
}

#[test]
fn only_batch_tasks_that_use_the_disk_are_slowed() {
    let idle = task(2, Band::Batch, 0, 4096);
    let flushing = task(3, Band::Free, 900, 0);
    let unflushed = task(4, Band::Batch, 0, 100 * MIB);
    let throttle = after_steps(FAST, &[database(500), idle.clone(), flushing.clone(), unflushed.clone()]);
    let limits = [database(500), idle.clone(), flushing, unflushed].map(|it| bandwidth(&throttle, &it));
    assert_eq!(limits, [None, None, Some(15 * MIB), Some(15 * MIB)]);
    assert_eq!(after_steps(FAST, &[database(500), idle]).slowdown(), None);
}

#[test]
fn batch_work_never_stops_and_never_exceeds_its_own_limit() {
    let slow = DiskRate { bytes: 20 * MIB, operations: 100 };
    let mut limited = writer(1);
    let throttle = after_steps(slow, &[database(500), limited.clone()]);
    limited.task.limit.iops = Some(10);
    let limit = throttle.slowdown().unwrap().limit(&limited.task);
    assert_eq!(limit, Some(Io { iops: Some(10), bandwidth: Some(4 * MIB) }));

    let crowd: Vec<Activity> = (1..100).map(writer).chain([database(500)]).collect();
    assert_eq!(bandwidth(&after_steps(slow, &crowd), &writer(1)), Some(MIB / 2));
}

#[test]
fn the_beneficiary_changes_only_when_it_stops_waiting() {
    let other = task(9, Band::Monitoring, 800, 0);
    let mut throttle = after_steps(FAST, &[database(500), writer(1)]);
    throttle.step(FAST, &[database(100), other.clone(), writer(1)]);
    assert_eq!(throttle.slowdown().unwrap().beneficiary, "root/job/0");
    throttle.step(FAST, &[database(0), other, writer(1)]);
    assert_eq!(throttle.slowdown().unwrap().beneficiary, "root/job/9");
}

#[test]
fn the_slowdown_ends_with_its_last_task() {
    let mut throttle = after_steps(FAST, &[database(500), writer(1)]);
    throttle.step(FAST, &[database(500)]);
    assert_eq!(throttle.slowdown(), None);
}
