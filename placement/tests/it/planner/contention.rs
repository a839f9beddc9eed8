//! Tests of how the planner chooses preemption victims.

use model::{
    job::{Band, Job, Kind, update::Share},
    resources::{CPU, Resources},
    task::Report,
};
use placement::{
    plan::Plan,
    simulate::{Cell, Node},
    view::NodeView,
};

use crate::generated::Random;

fn amounts(cores: u64, gib: u64, gpus: u64) -> Resources {
    let mut all = Resources::new(cores * 1000, gib << 30);
    all.set("gpu", gpus);
    all
}

fn cell(capacities: impl IntoIterator<Item = Resources>) -> Cell {
    let node = |(capacity, at)| Node { name: format!("n{at}"), capacity, ..Node::default() };
    Cell::new(&capacities.into_iter().zip(1..).map(node).collect::<Vec<_>>())
}

fn job(name: &str, priority: u32, count: u32, limit: Resources) -> Job {
    Job { priority, count, ..Job::new(name.into(), Band::ALL[priority as usize / 100], limit) }
}

/// Returns the lowest priority up to which a node's tasks must be preempted to fit one task of the job, or
/// `Some(None)` if no preemption is needed.
fn oracle(node: &NodeView, job: &Job) -> Option<Option<u32>> {
    let fits_without = |up_to: &Option<u32>| {
        job.task.request.0.iter().all(|(name, wanted)| {
            // Prod does not count the CPU and memory of other bands.
            let counts = |copy: &&Report| {
                copy.band.is_prod() || Some(copy.priority) > *up_to && (name == "gpu" || !job.band.is_prod())
            };
            let held: u64 = node.tasks.values().filter(counts).map(|copy| copy.request.get(name)).sum();
            held + wanted <= node.info.as_ref().unwrap().capacity.get(name)
        })
    };
    let lower = node.tasks.values().map(|copy| copy.priority).filter(|priority| *priority < job.priority);
    lower.map(Some).chain([None]).filter(fits_without).min()
}

/// Returns the number of victims.
fn check(cell: &Cell, plan: &Plan, seed: u64) -> usize {
    let job_of = |uid| cell.intent.by_uid(uid).unwrap().job.as_ref().unwrap();
    let cheapest = |job| cell.view.nodes.values().filter_map(|node| oracle(node, job)).min();
    assert!(plan.offers.is_sorted_by(|a, b| a.spec.priority >= b.spec.priority), "seed {seed}");
    for (at, offer) in plan.offers.iter().enumerate() {
        let victims = || offer.victims.iter().map(|victim| &cell.view.nodes[&offer.node].tasks[&victim.key]);
        assert!(
            victims().all(|copy| !copy.band.is_prod() && copy.priority < offer.spec.priority),
            "seed {seed}"
        );
        if at == 0 {
            assert_eq!(
                Some(victims().map(|copy| copy.priority).max()),
                cheapest(job_of(offer.key.uid)),
                "seed {seed}"
            );
        }
    }
    assert!(plan.stops.iter().all(|stop| cell.intent.by_uid(stop.key.uid).is_none()), "seed {seed}");
    for (uid, ..) in plan.pending.ranges().filter(|_| plan.is_empty()) {
        assert_eq!(cheapest(job_of(uid)), None, "seed {seed}: {uid} waits at rest, though it could run");
    }
    plan.offers.iter().map(|offer| offer.victims.len()).sum()
}

#[test]
#[ignore = "slow: run by make long"]
fn bands_and_priorities_are_respected_in_a_thousand_random_cells() {
    let mut with_victims = 0;
    for seed in 0..1000 {
        let random = &mut Random(seed);
        let nodes = 1 + random.below(4);
        let mut cell =
            cell((0..nodes).map(|_| amounts(4 + random.below(6), 4 + random.below(6), random.below(3))));
        let mut jobs = Vec::new();
        let mut victims = 0;
        for at in 0..10 {
            let priority = random.pick(&[0, 1, 49, 50, 99, 100, 101, 149, 150, 199, 210, 390]);
            let limit = amounts(1 + random.below(4), 1 + random.below(4), random.below(4) / 3);
            jobs.push(cell.submit("me", job(&format!("j{at}"), priority, 1 + random.below(4) as u32, limit)));
            let rests = (0..50).any(|_| {
                let plan = cell.plan();
                victims += check(&cell, &plan, seed);
                cell.carry_out(&plan);
                plan.is_empty()
            });
            assert!(rests, "seed {seed}");
            if random.below(5) == 0 {
                cell.withdraw(random.pick(&jobs));
            }
        }
        with_victims += usize::from(victims > 0);
    }
    println!("{with_victims} of 1000 cells had victims");
    assert!(with_victims > 700);
}

/// One node of 8 cores with these jobs: priority, count and cores.
fn full(jobs: &[(u32, u32, u64)]) -> Cell {
    let mut cell = cell([amounts(8, 8, 0)]);
    for (at, (priority, count, cores)) in jobs.iter().enumerate() {
        cell.submit("me", job(&format!("j{at}"), *priority, *count, amounts(*cores, 0, 0)));
    }
    cell.settle();
    cell
}

#[test]
fn the_victims_are_the_lowest_then_the_fewest_then_the_smallest() {
    let mixed = [(100, 1, 4), (100, 1, 2), (100, 2, 1)];
    for (jobs, cores, wanted) in [
        (&mixed[..], 2, &[(100, 2)][..]),
        (&mixed, 5, &[(100, 4), (100, 1)]),
        (&[(101, 1, 6), (100, 2, 1)], 2, &[(100, 1), (100, 1)]),
        (&[(101, 1, 6), (100, 2, 1)], 3, &[(101, 6)]),
    ] {
        let mut cell = full(jobs);
        cell.submit("me", job("new", 150, 1, amounts(cores, 0, 0)));
        let offer = cell.plan().offers.remove(0);
        let victims = offer.victims.iter().map(|victim| &cell.view.nodes[&offer.node].tasks[&victim.key]);
        assert_eq!(
            victims.map(|copy| (copy.priority, copy.request.get(CPU) / 1000)).collect::<Vec<_>>(),
            wanted
        );
    }
}

/// Fills eight cores with a batch job and a newer service of four tasks each.
fn batch_beside_service(nodes: u64, batch_priority: u32) -> Cell {
    let mut cell = cell((0..nodes).map(|_| amounts(8 / nodes, 8, 0)));
    cell.submit("me", Job { kind: Kind::Batch, ..job("sums", batch_priority, 4, amounts(1, 0, 0)) });
    cell.settle();
    cell.submit("me", Job { kind: Kind::Service, ..job("web", 100, 4, amounts(1, 0, 0)) });
    cell.settle();
    cell
}

fn tasks_of(cell: &Cell, name: &str) -> usize {
    let tasks = cell.view.nodes.values().flat_map(|node| node.tasks.values());
    tasks.filter(|task| task.job.name == name).count()
}

#[test]
fn victims_come_from_jobs_with_budget_left_on_any_node() {
    for nodes in [1, 2, 8] {
        let mut cell = batch_beside_service(nodes, 100);
        // The second job finds the budget spent by an earlier plan.
        for name in ["first", "second"] {
            cell.submit("me", job(name, 150, 2, amounts(1, 0, 0)));
            cell.settle();
            assert_eq!(tasks_of(&cell, name), 2, "{nodes} nodes");
            assert!(tasks_of(&cell, "web") >= 3, "{nodes} nodes");
        }
    }
}

#[test]
fn a_large_task_takes_no_more_victims_from_a_service_than_its_budget_allows() {
    let mut cell = batch_beside_service(1, 100);
    cell.submit("me", job("new", 150, 1, amounts(4, 0, 0)));
    cell.settle();
    assert_eq!(["new", "web", "sums"].map(|name| tasks_of(&cell, name)), [1, 3, 1]);
}

#[test]
fn a_spent_budget_never_makes_a_higher_priority_the_victim() {
    let mut cell = batch_beside_service(1, 101);
    cell.submit("me", job("new", 150, 4, amounts(1, 0, 0)));
    cell.settle();
    assert_eq!(["new", "web", "sums"].map(|name| tasks_of(&cell, name)), [4, 0, 4]);
}

#[test]
fn only_a_named_max_unavailable_defers_victims() {
    for (max_unavailable, deferred) in [(None, [false; 3]), (Some(Share::Tasks(1)), [false, true, true])] {
        let mut cell = full(&[]);
        cell.submit("me", Job { max_unavailable, ..job("low", 100, 8, amounts(1, 0, 0)) });
        cell.settle();
        cell.submit("me", job("new", 150, 1, amounts(3, 0, 0)));
        assert_eq!(
            cell.plan().offers[0].victims.iter().map(|victim| victim.deferred).collect::<Vec<_>>(),
            deferred
        );
    }
}

#[test]
fn monitoring_waits_for_production_and_says_so() {
    let mut cell = full(&[(210, 2, 4)]);
    cell.submit("me", job("new", 390, 1, amounts(1, 0, 0)));
    let plan = cell.plan();
    let obstacles = &plan.pending.ranges().next().unwrap().2.obstacles;
    assert!(plan.is_empty() && obstacles[1].text().contains("would need to evict prod"), "{plan:?}");
}

#[test]
fn tasks_that_are_stopped_for_drains_keep_the_places_that_were_found_for_them() {
    let tasks = |cell: &Cell| cell.view.nodes.values().map(|node| node.tasks.len()).collect::<Vec<_>>();
    for (keeps, expected) in [(true, [0, 0, 1, 1]), (false, [0, 1, 1, 0])] {
        let mut cell = cell([2, 4, 4, 2].map(|cores| amounts(cores, 0, 0)));
        // The small one is placed first, and would take the only node that is left for the large one.
        cell.submit("me", job("large", 200, 1, amounts(4, 0, 0)));
        cell.submit("me", job("small", 210, 1, amounts(2, 0, 0)));
        cell.settle();
        assert_eq!(tasks(&cell), [1, 1, 0, 0]);
        // The large one is still stopping when the second drain begins. Both end at the same time.
        let stops = [1, 0].map(|at| {
            cell.view.nodes.values_mut().nth(at).unwrap().draining = true;
            cell.planner = Default::default();
            let plan = cell.plan();
            let [stop] = &plan.stops[..] else { panic!("{plan:?}") };
            cell.view.nodes.get_mut(&stop.node).unwrap().stops.insert(stop.key, stop.generation);
            plan
        });
        stops.iter().for_each(|plan| cell.carry_out(plan));
        cell.view.destinations.retain(|_, _| keeps);
        cell.settle();
        assert_eq!(tasks(&cell), expected);
    }
}

#[test]
fn a_victim_does_not_return_to_a_node_that_is_being_drained() {
    let mut cell = full(&[(100, 1, 8)]);
    let high = cell.submit("me", job("new", 150, 1, amounts(8, 0, 0)));
    cell.settle();
    cell.view.nodes.values_mut().for_each(|node| node.draining = true);
    cell.planner = Default::default();
    cell.withdraw(high);
    assert_eq!(cell.settle().pending.len(), 1);
}
