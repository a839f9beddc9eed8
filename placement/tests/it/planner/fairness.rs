//! How batch work shares a full cell: dominant shares, reserved room, gangs and `parallelism`.

use std::collections::BTreeMap;

use model::{
    ids::{NodeId, TaskKey, Uid},
    job::{Band, Job, Kind},
    resources::Resources,
};
use placement::{
    plan::{Plan, plan},
    simulate::{Cell, Node},
};
use serde_json::json;

use crate::{
    generated::Random,
    world::{World, pending},
};

fn amounts(cores: u64, gib: u64) -> Resources {
    Resources::new(cores * 1000, gib << 30)
}

/// A cell whose nodes have these numbers of slots. A slot is one core and 1 GiB.
fn cell_with(slots: &[u64]) -> Cell {
    let mut nodes = Vec::new();
    for (at, slots) in slots.iter().enumerate() {
        nodes.push(Node { name: format!("n{at}"), capacity: amounts(*slots, *slots), ..Node::default() });
    }
    Cell::new(&nodes)
}

fn service(name: &str, count: u32, slots: u64) -> Job {
    Job { count, ..Job::new(name.into(), Band::Batch, amounts(slots, slots)) }
}

fn batch(name: &str, count: u32, slots: u64) -> Job {
    Job { kind: Kind::Batch, ..service(name, count, slots) }
}

fn gang(name: &str, count: u32, slots: u64) -> Job {
    Job { gang: true, ..batch(name, count, slots) }
}

fn copies(cell: &Cell, job: Uid) -> Vec<(NodeId, TaskKey)> {
    let all = cell.view.nodes.iter().flat_map(|(id, node)| node.tasks.keys().map(move |key| (*id, *key)));
    all.filter(|(_, key)| key.uid == job).collect()
}

fn running(cell: &Cell, job: Uid) -> usize {
    copies(cell, job).len()
}

/// Settles the cell, and checks that the planner's caches have not changed the result.
fn settle(cell: &mut Cell) -> Plan {
    cell.settle();
    let kept = cell.plan();
    assert_eq!(kept, plan(&cell.intent, &cell.view));
    kept
}

/// Ends one task. No completion is recorded, so its index queues again, and the job is an endless stream.
fn end_one(cell: &mut Cell, job: Uid) -> Plan {
    let forgets = vec![copies(cell, job)[0]];
    cell.carry_out(&Plan { forgets, ..Plan::default() });
    settle(cell)
}

fn start(cell: &mut Cell, owner: &str, job: Job) -> Uid {
    let uid = cell.submit(owner, job);
    settle(cell);
    uid
}

fn first_task(uid: Uid) -> TaskKey {
    TaskKey { uid, index: 0 }
}

#[test]
fn free_room_goes_to_the_smallest_share_and_then_to_the_oldest_job() {
    let mut cell = cell_with(&[4]);
    let mia = start(&mut cell, "mia", batch("work", 24, 1));
    let zoe = start(&mut cell, "zoe", batch("work", 24, 1));
    let zoe_later = start(&mut cell, "zoe", batch("another", 24, 1));
    let ann = start(&mut cell, "ann", batch("work", 24, 1));
    for expected in [[3, 1, 0, 0], [2, 1, 0, 1], [2, 1, 0, 1]] {
        end_one(&mut cell, mia);
        assert_eq!([mia, zoe, zoe_later, ann].map(|job| running(&cell, job)), expected);
    }
}

/// The example of Ghodsi et al., section 4.1.
#[test]
fn each_owner_is_measured_by_their_dominant_resource() {
    let mut cell = Cell::new(&[Node { name: "n0".into(), capacity: amounts(9, 18), ..Node::default() }]);
    let job = |request| Job { kind: Kind::Batch, count: 9, ..Job::new("work".into(), Band::Batch, request) };
    let jobs = [cell.submit("a", job(amounts(1, 4))), cell.submit("b", job(amounts(3, 1)))];
    settle(&mut cell);
    assert_eq!(jobs.map(|job| running(&cell, job)), [3, 2]);
}

#[test]
fn a_large_task_keeps_its_turn_while_the_other_share_falls_below_its_owners() {
    let mut cell = cell_with(&[6]);
    start(&mut cell, "zoe", service("web", 1, 2));
    let small = start(&mut cell, "mia", batch("small", 24, 1));
    let large = start(&mut cell, "zoe", batch("large", 1, 4));
    for left in [3, 2, 1] {
        let rest = end_one(&mut cell, small);
        assert_eq!(running(&cell, small), left);
        assert_eq!(rest.reservations[&first_task(large)].nodes, ["n0"]);
    }
    end_one(&mut cell, small);
    assert_eq!(running(&cell, large), 1);
}

#[test]
fn the_free_band_uses_reserved_room_until_the_large_task_fits() {
    let mut cell = cell_with(&[3]);
    let small = start(&mut cell, "mia", batch("small", 24, 1));
    let large = start(&mut cell, "zoe", batch("large", 1, 3));
    let free = start(&mut cell, "ann", Job { band: Band::Free, priority: 50, ..batch("free", 24, 1) });
    for expected in [[2, 1, 0], [1, 2, 0], [0, 0, 1]] {
        end_one(&mut cell, small);
        assert_eq!([small, free, large].map(|job| running(&cell, job)), expected);
    }
}

#[test]
fn no_room_is_reserved_where_services_are_in_the_way() {
    let mut cell = cell_with(&[4]);
    start(&mut cell, "ann", service("web", 2, 1));
    start(&mut cell, "zoe", batch("large", 1, 3));
    start(&mut cell, "zoe", gang("gang", 3, 1));
    let small = start(&mut cell, "mia", batch("small", 24, 1));
    assert!(end_one(&mut cell, small).reservations.is_empty());
    assert_eq!(running(&cell, small), 2);
}

#[test]
fn a_service_replaces_its_task_in_reserved_room() {
    let mut cell = cell_with(&[4]);
    let web = start(&mut cell, "mia", service("web", 1, 1));
    let small = start(&mut cell, "mia", batch("small", 24, 1));
    start(&mut cell, "zoe", batch("large", 1, 3));
    assert_eq!(end_one(&mut cell, small).reservations.len(), 1);
    assert_eq!(end_one(&mut cell, web).reservations.len(), 1);
    assert_eq!([web, small].map(|job| running(&cell, job)), [1, 2]);
}

#[test]
fn a_reservation_leaves_the_rest_of_its_node_to_others() {
    let mut cell = cell_with(&[8]);
    let hungry = |gib| Job { kind: Kind::Batch, ..Job::new("hungry".into(), Band::Batch, amounts(1, gib)) };
    start(&mut cell, "ann", hungry(6));
    start(&mut cell, "zoe", hungry(6));
    let only_cpu = start(&mut cell, "mia", Job { count: 24, ..hungry(0) });
    assert_eq!(running(&cell, only_cpu), 6);
}

#[test]
fn of_two_gangs_that_do_not_fit_together_one_starts_whole() {
    let mut cell = cell_with(&[2, 2]);
    let gangs = ["zoe", "ann"].map(|owner| cell.submit(owner, gang("gang", 3, 1)));
    let rest = settle(&mut cell);
    assert_eq!(gangs.map(|job| running(&cell, job)), [3, 0]);
    let reasons = pending(&rest, first_task(gangs[1]));
    assert_eq!(
        reasons[0],
        "the gang's tasks start together, and there is room for 1 of 3 (the free amounts shown exclude that room)"
    );
    cell.withdraw(gangs[0]);
    settle(&mut cell);
    assert_eq!(running(&cell, gangs[1]), 3);
}

#[test]
fn a_gang_preempts_only_if_all_its_tasks_fit_afterwards() {
    let mut cell = cell_with(&[2, 2]);
    let web = start(&mut cell, "ann", service("web", 1, 1));
    start(&mut cell, "mia", Job { priority: 100, ..batch("low", 3, 1) });
    let all = start(&mut cell, "zoe", gang("gang", 4, 1));
    assert_eq!([running(&cell, all), cell.preempted], [0, 0]);
    cell.withdraw(web);
    settle(&mut cell);
    assert_eq!([running(&cell, all), cell.preempted], [4, 3]);
}

#[test]
fn a_gang_that_the_empty_cell_could_not_hold_says_so_and_blocks_nobody() {
    let mut one_per_node = gang("gang", 3, 1);
    one_per_node.max_per.extend([("node".to_string(), 1)]);
    for job in [gang("gang", 3, 2), one_per_node] {
        let mut cell = cell_with(&[3, 3]);
        let huge = cell.submit("zoe", job);
        cell.submit("mia", batch("small", 6, 1));
        let first = cell.plan();
        assert_eq!(first.offers.len(), 6);
        assert_eq!(
            pending(&first, first_task(huge)),
            ["even the empty cell could hold only 2 of the gang's 3 tasks"]
        );
    }
}

#[test]
fn parallelism_limits_the_tasks_that_run_and_the_others_lack_nothing() {
    let mut cell = cell_with(&[8]);
    let job = start(&mut cell, "mia", Job { parallelism: Some(3), ..batch("work", 1000, 1) });
    let rest = end_one(&mut cell, job);
    assert_eq!([running(&cell, job), rest.pending.len(), rest.pending.lacking_place()], [3, 997, 0]);
    assert!(rest.queue.is_empty());
}

#[test]
fn why_shows_the_place_in_the_queue_and_the_reserved_room() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("mia", "first", json!({"kind": "batch", "task.cpu": 3})).settle();
    world.submit("zoe", "large", json!({"kind": "batch", "task.cpu": 2}));
    world.submit("mia", "small", json!({"kind": "batch", "task.cpu": 1})).settle();
    let why = |owner: &str, name: &str| -> Vec<String> {
        world.why(owner, name, None).obstacles.iter().map(ToString::to_string).collect()
    };
    assert_eq!(
        why("zoe", "large"),
        [
            "cpu: needs 2 cores, 1 core of 4 cores free on n1",
            "the job is number 1 of 2 in the queue of priority 150",
            "room is reserved for the job on n1, as the batch tasks there end",
        ]
    );
    assert_eq!(
        why("mia", "small"),
        [
            "the job is number 2 of 2 in the queue of priority 150",
            "the free room on n1 is reserved for a job that is ahead in the queue",
        ]
    );
}

#[test]
fn why_suggests_waiting_only_if_the_tasks_in_the_way_will_end() {
    for kind in ["batch", "service"] {
        let mut world = World::new(&[("n1", 4, 4)]);
        world.submit("mia", "first", json!({"kind": kind, "task.cpu": 3})).settle();
        world.submit("zoe", "next", json!({"kind": "batch", "count": 3, "task.cpu": 2})).settle();
        for index in [0, 2] {
            let fixes = world.why("zoe", "next", Some(index)).fixes;
            let says_wait = fixes.first().is_some_and(|fix| fix.text.starts_with("wait: "));
            assert_eq!(says_wait, kind == "batch", "{fixes:?}");
        }
    }
}

#[test]
fn why_counts_all_tasks_of_a_gang_that_a_fix_would_evict() {
    let mut world = World::new(&[("n1", 4, 16)]);
    world.submit("mia", "gang", json!({"kind": "batch", "gang": true, "count": 4, "task.cpu": 1})).settle();
    world.submit("zoe", "next", json!({"kind": "batch", "task.cpu": 1})).settle();
    let fixes = world.why("zoe", "next", None).fixes;
    assert!(fixes.iter().any(|fix| fix.text.ends_with("evicts 4 tasks")), "{fixes:?}");
}

const SLOTS: usize = 32;
const MINUTES: u64 = 240;

/// A full cell with two endless streams of small tasks, which take 60 and 2 minutes on average.
struct Streams {
    cell: Cell,
    long: Uid,
    short: Uid,
    random: Random,
    /// The minute in which each running task ends.
    ends: BTreeMap<(NodeId, TaskKey), u64>,
}

impl Streams {
    fn new() -> Streams {
        let mut cell = cell_with(&[8; SLOTS / 8]);
        let long = cell.submit("ann", batch("long", 1000, 1));
        let short = cell.submit("zoe", batch("short", 1000, 1));
        Streams { cell, long, short, random: Random(1), ends: BTreeMap::new() }
    }

    fn advance_to(&mut self, minute: u64) {
        let forgets = self.ends.iter().filter(|(_, end)| **end <= minute).map(|(copy, _)| *copy).collect();
        self.ends.retain(|_, end| *end > minute);
        self.cell.carry_out(&Plan { forgets, ..Plan::default() });
        self.cell.settle();
        for (job, mean) in [(self.long, 60), (self.short, 2)] {
            for copy in copies(&self.cell, job) {
                self.ends.entry(copy).or_insert_with(|| minute + 1 + self.random.below(2 * mean - 1));
            }
        }
    }
}

fn percent_of_cell(slot_minutes: usize) -> f64 {
    100.0 * slot_minutes as f64 / SLOTS as f64 / MINUTES as f64
}

#[test]
fn two_owners_get_half_of_the_cell_each_although_one_has_tasks_thirty_times_as_long() {
    let mut streams = Streams::new();
    let mut slot_minutes = [0, 0];
    for minute in 0..MINUTES {
        streams.advance_to(minute);
        slot_minutes[0] += running(&streams.cell, streams.long);
        slot_minutes[1] += running(&streams.cell, streams.short);
    }
    let shares = slot_minutes.map(percent_of_cell);
    println!("shares in percent: {shares:?}");
    assert!(shares.iter().all(|share| (45.0..=55.0).contains(share)));
}

#[test]
fn a_gang_of_half_the_cell_always_starts_whole_beside_endless_small_tasks() {
    const PERIOD: u64 = 60;
    const GANG_MINUTES: u64 = 30;
    let mut streams = Streams::new();
    let mut slot_minutes = 0;
    streams.advance_to(0);
    for round in 0..MINUTES / PERIOD {
        let job = streams.cell.submit("mia", gang("gang", SLOTS as u32 / 2, 1));
        let mut minutes_run = 0;
        for minute in 1..=PERIOD {
            streams.advance_to(round * PERIOD + minute);
            let members = running(&streams.cell, job);
            assert!(members == 0 || members == SLOTS / 2, "{members} tasks of the gang run");
            slot_minutes += members + streams.ends.len();
            minutes_run += u64::from(members > 0);
            if minutes_run == GANG_MINUTES {
                streams.cell.withdraw(job);
            }
        }
        assert_eq!(minutes_run, GANG_MINUTES, "round {round}");
    }
    let busy = percent_of_cell(slot_minutes);
    println!("the cell was {busy:.1} % busy");
    assert!(busy >= 95.0);
}
