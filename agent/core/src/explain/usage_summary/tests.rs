//! Tests of the sums of usage, and reports for other tests.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ids::{Activation, Generation, JobKey, TaskKey, Uid, Version},
    job::Kind,
    node::{Allocations, NodeInfo},
    task::{Cause, State},
};
use serde_json::json;

use super::*;

/// Builds a report for one of Ann's tasks. `of` holds the limit, reservation and usage, in millicores and in
/// MiB.
pub fn report(job: &str, index: u32, band: Band, state: State, of: [u64; 3]) -> Report {
    let [limit, reservation, usage] = of.map(|n| Resources::new(n, n << 20));
    Report {
        key: TaskKey { uid: Uid { cell: 1, index: 7, part: 0 }, index },
        job: JobKey { owner: "ann".into(), name: job.into() },
        kind: Kind::Service,
        band,
        priority: band.min_priority(),
        generation: Generation { cell: 1, activation: 1, seq: 0 },
        version: Version { number: 1, cell: 1 },
        state,
        image: String::new(),
        digest: String::new(),
        pid: None,
        ports: BTreeMap::new(),
        host_network: false,
        ignores_ports: false,
        shared_gpus: None,
        address: None,
        other_address: None,
        restarts: 0,
        earlier_restarts: 0,
        restart_at: 0,
        healthy: None,
        ready: false,
        settling_ms: None,
        slowed_for: None,
        since_ms: 0,
        reason: None,
        exit: None,
        request: limit,
        sizing: Default::default(),
        reservation,
        usage,
        pressure: None,
        oom_kills: None,
        watched: false,
        machine_lost: false,
        sleep: None,
        failed_run_ms: 0,
        failures: 0,
        successor: None,
        replaces: None,
        waits_for: Vec::new(),
        preempted_by: None,
        gang: None,
        alloc: None,
        gate: None,
        symptom: None,
    }
}

pub fn part(id: u64, tasks: Vec<Report>, ended: Vec<EndedRuns>) -> NodeSnapshot {
    let node = NodeInfo {
        id: NodeId(id),
        name: format!("n{id}"),
        addr: String::new(),
        version: String::new(),
        ledger_level: 1,
        labels: BTreeMap::new(),
        capacity: Resources::new(1000, 1 << 30),
        images: BTreeSet::new(),
        volumes: BTreeMap::new(),
        mirrors: Vec::new(),
        mirror_obstacle: None,
        failures: Vec::new(),
        findings: Vec::new(),
        shutting_down: false,
        disk_failed: false,
        network: Default::default(),
    };
    let books = Allocations::default();
    let usage = Resources::default();
    let promise = Activation::default();
    NodeSnapshot {
        node,
        allocations: books,
        usage,
        tasks,
        promise,
        applied: 1,
        voter: true,
        ended,
        pressure: BTreeMap::new(),
    }
}

#[test]
fn amounts_are_summed_and_the_highest_pressure_counts() {
    let of = |id, io, cpu| {
        let pressure = ResourcePressure {
            io_bytes_per_second: io,
            waits_for_cpu_permille: cpu,
            ..ResourcePressure::default()
        };
        NodeSnapshot { pressure: [(Band::Batch, pressure)].into(), ..part(id, Vec::new(), Vec::new()) }
    };
    let parts = [of(1, Some(5), None), of(2, None, Some(70)), of(3, Some(6), Some(900))];
    let expected = ResourcePressure {
        io_bytes_per_second: Some(11),
        waits_for_cpu_permille: Some(900),
        ..ResourcePressure::default()
    };
    assert_eq!(band_pressure(&parts, Band::Batch), Some(expected));
    assert_eq!(band_pressure(&parts, Band::Free), None);
}

fn cell() -> Vec<NodeSnapshot> {
    let free = |cause, hour, day| EndedRuns { band: Band::Free, cause, hour, day, told: day, notified: hour };
    let running = State::Running;
    let ended = State::Succeeded;
    vec![
        part(
            1,
            vec![
                report("web", 0, Band::Production, running, [400, 100, 50]),
                report("etl", 0, Band::Batch, running, [200, 150, 120]),
                report("etl", 1, Band::Batch, ended, [200, 0, 0]),
            ],
            vec![free(Cause::Reclaimed, 1, 4)],
        ),
        part(2, vec![report("web", 1, Band::Production, running, [400, 200, 70])], Vec::new()),
        part(3, Vec::new(), vec![free(Cause::Reclaimed, 0, 2), free(Cause::OomLimit, 1, 1)]),
    ]
}

/// Returns the number of tasks and their CPU request, reservation and usage.
fn figures(share: &Share) -> (u32, [u64; 3]) {
    (share.tasks, [share.request.get(CPU), share.reservation.get(CPU), share.used(CPU).unwrap_or(0)])
}

fn usage(by: UsageBy) -> Usage {
    Seen::new(cell(), &Ledger::at_newest_level(), None, 0).usage(by)
}

fn shares(by: UsageBy) -> Vec<Share> {
    match usage(by).items {
        UsageItems::Band(items) => items.into_iter().map(|item| item.share).collect(),
        UsageItems::Owner(items) => items.into_iter().map(|item| item.share).collect(),
        UsageItems::Job(items) => items.into_iter().map(|item| item.share).collect(),
        UsageItems::Node(items) => items.into_iter().map(|item| item.share).collect(),
        UsageItems::Task(items) => items.into_iter().map(|item| item.share).collect(),
    }
}

#[test]
fn the_total_is_the_same_for_all_groups() {
    let cell = usage(UsageBy::Band).cell;
    let total = figures(&cell.total.share);
    assert_eq!(total, (3, [1000, 450, 240]));
    for by in [UsageBy::Band, UsageBy::Owner, UsageBy::Job, UsageBy::Node, UsageBy::Task] {
        let mut sum = (0, [0; 3]);
        for share in &shares(by) {
            let (tasks, amounts) = figures(share);
            sum.0 += tasks;
            amounts.iter().zip(&mut sum.1).for_each(|(amount, sum)| *sum += amount);
        }
        assert_eq!(sum, total, "{by:?}");
    }
    let prod = cell.prod.share;
    assert_eq!(figures(&prod), (2, [800, 300, 120]));
    assert_eq!(prod.reclaimed, Resources::new(500, 500 << 20));
}

#[test]
fn bands_and_nodes_are_there_without_tasks_too() {
    let by_node: Vec<u32> = shares(UsageBy::Node).iter().map(|share| share.tasks).collect();
    assert_eq!(by_node, [2, 1, 0]);
    let by_band: Vec<u32> = shares(UsageBy::Band).iter().rev().map(|share| share.tasks).collect();
    assert_eq!(by_band, [0, 1, 2, 0]);
}

#[test]
fn the_endings_of_all_nodes_are_added_up() {
    let sums: Vec<_> =
        sum_exit_counts(&cell()).into_iter().map(|e| (e.cause, e.hour, e.day, e.told, e.notified)).collect();
    assert_eq!(sums, [(Cause::OomLimit, 1, 1, 1, 1), (Cause::Reclaimed, 1, 6, 6, 1)]);
}

#[test]
fn what_nobody_has_measured_is_not_nothing() {
    let of = |tasks, usage: Resources| json!(used(tasks, &usage));
    assert_eq!(of(0, Resources::default()), json!({CPU: 0, MEMORY: 0}));
    assert_eq!(of(2, Resources::default()), json!({CPU: null, MEMORY: null}));
    assert_eq!(of(2, [(CPU, 0), ("x", 1)].into_iter().collect()), json!({CPU: 0, MEMORY: null, "x": 1}));
}

#[test]
fn who_was_not_told_is_not_counted_and_a_stop_is_no_eviction() {
    let one = |band, cause, day, told, notified| EndedRuns { band, cause, hour: day, day, told, notified };
    let ended = [
        one(Band::Free, Cause::Reclaimed, 5, 3, 2),
        one(Band::Free, Cause::Stopped, 4, 4, 4),
        one(Band::Free, Cause::OomLimit, 7, 0, 0),
        one(Band::Batch, Cause::Stopped, 1, 1, 1),
    ];
    let free = |band| band == Band::Free;
    let causes = json!({"reclaimed": {"terminated": 3, "with_full_grace": 2}, "stopped": {"terminated": 4, "with_full_grace": 4}});
    assert_eq!(json!(notice(&ended, free)), json!({"terminated": 7, "with_full_grace": 6, "causes": causes}));
    let causes = json!({"reclaimed": {"hour": 5, "day": 5}, "oom.limit": {"hour": 7, "day": 7}});
    assert_eq!(json!(evicted(&ended, free)), json!({"hour": 5, "day": 5, "causes": causes}));
    assert_eq!(
        json!(notice(&ended, Band::is_prod)),
        json!({"terminated": 0, "with_full_grace": 0, "causes": {}})
    );
}

#[test]
fn a_task_shows_its_real_limit_and_sums_count_requests() {
    let mut task = report("web", 0, Band::Production, State::Running, [40, 30, 20]);
    task.sizing.automatic = Automatic::all();
    task.sizing.memory_limit_bytes = Some(512 << 20);
    let top = Seen::new(vec![part(1, vec![task], Vec::new())], &Ledger::at_newest_level(), None, 0).top();
    assert_eq!(top.tasks[0].automatic, ["cpu", "memory"]);
    assert_eq!(top.tasks[0].share.limit, Resources::from_iter([(MEMORY, 512 << 20)]));
    assert_eq!(top.cell.total.share.request, Resources::new(40, 40 << 20));
}
