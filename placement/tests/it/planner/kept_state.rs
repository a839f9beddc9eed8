//! A planner with cached state produces the same plans as a fresh one, and chooses as if it had examined
//! every node.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    capacity::FreeCapacity,
    ids::NodeId,
    job::{Band, Job, Kind, eligibility::satisfies, update::Share},
    node::PredictedUsage,
    resources::{CPU, MEMORY, Resources},
    sizing::Automatic,
};
use placement::{
    plan::plan,
    simulate::Cell,
    view::{NodeStatus, NodeView},
};
use proptest::prelude::*;

use crate::generated::{self, CONSTRAINTS, Random};

const CASES: u32 = if cfg!(debug_assertions) { 6 } else { 60 };

/// Up to 100 small nodes: in several racks, or in more than one block of a single rack.
fn cell(random: &mut Random) -> Cell {
    let mut nodes = generated::nodes(1 + random.below(100) as usize, random);
    let racks = random.pick(&[1, 3, 7]);
    for node in &mut nodes {
        let rack = random.below(racks);
        node.labels
            .extend([("rack".into(), format!("r{rack}")), ("zone".into(), format!("z{}", rack % 2 + 1))]);
        node.labels.extend((random.below(8) == 0).then(|| ("taint".into(), "db".into())));
        node.capacity.0.values_mut().for_each(|amount| *amount /= 4);
    }
    Cell::new(&nodes)
}

fn job(cell: &Cell, random: &mut Random) -> (String, Job) {
    // Few shapes, so that classes are used again.
    let (_, mut job) = generated::job(format!("j{}", cell.intent.applied), &mut Random(random.below(12)));
    job.count = 1 + random.below(40) as u32;
    job.spread =
        random.pick(&[&[][..], &[], &["kind", "node"], &["rack"]]).iter().map(|l| l.to_string()).collect();
    job.prefer = CONSTRAINTS[..random.pick(&[0, 0, 2])]
        .iter()
        .map(|text| (text.parse().unwrap(), 1 + random.below(3) as u32))
        .collect();
    job.tolerate.extend(random.pick(&[None, Some("db".to_string())]));
    job.max_per.extend(
        random
            .pick(&[None, None, Some(("node", 1)), Some(("rack", 4)), Some(("kind", 3))])
            .map(|(label, most)| (label.to_string(), most)),
    );
    job.max_unavailable = random.pick(&[None, Some(Share::Tasks(1))]);
    (random.pick(&["a", "b"]).into(), job)
}

fn change_node(node: &mut NodeView, random: &mut Random) {
    match random.below(7) {
        0 => node.draining ^= true,
        1 => node.status = random.pick(&[NodeStatus::Live, NodeStatus::Disconnected, NodeStatus::Gone]),
        2 => drop(node.labels.insert("disk".into(), "hdd".into())),
        3 => drop(node.info.as_mut().unwrap().images.insert(String::new())),
        4 => node.tasks.values_mut().for_each(|copy| copy.healthy = Some(random.below(2) == 0)),
        5 => node.info.as_mut().unwrap().capacity.increase(CPU, 1000),
        _ => {
            let peak = Resources::new(random.below(4000), random.below(16 << 30));
            node.allocations.predicted =
                Some(PredictedUsage { peak, idle_cpu: random.below(2000), ..Default::default() });
        }
    }
}

fn change(cell: &mut Cell, random: &mut Random) {
    let jobs: Vec<_> = cell.intent.jobs.values().cloned().collect();
    let id = NodeId(random.below(cell.view.nodes.len() as u64 + 1));
    match random.below(16) {
        0 if !jobs.is_empty() => drop(cell.withdraw(random.pick(&jobs).uid())),
        1 if !jobs.is_empty() => {
            let mut scaled = Arc::unwrap_or_clone(random.pick(&jobs));
            Arc::make_mut(scaled.job.as_mut().unwrap()).count = random.below(40) as u32;
            cell.insert(Arc::new(scaled));
        }
        2 => {
            cell.view.nodes.remove(&id);
            cell.planner.node_changed(id);
        }
        12 => cell.view.rebalancing = cell.intent.jobs.keys().cloned().collect(),
        13 => {
            let name = random.pick(&["s", "t"]).into();
            cell.submit(
                "a",
                Job { name, kind: Kind::Alloc, band: Band::Batch, priority: 110, ..job(cell, random).1 },
            );
        }
        14 | 15 => {
            let job = Job::new(format!("j{}", cell.intent.applied), Band::Batch, Resources::new(50, 1 << 20));
            cell.submit("a", Job { count: 20, alloc: Some(random.pick(&["s", "t"]).into()), ..job });
        }
        3..8 => {
            cell.view.nodes.entry(id).and_modify(|node| change_node(node, random));
            cell.planner.node_changed(id);
        }
        _ => {
            let (owner, mut job) = job(cell, random);
            job.kind = random.pick(&[Kind::Service, Kind::Batch]);
            job.task.automatic = random.pick(&[Automatic::default(), Automatic::all()]);
            job.task.container.stack = random.pick(&[None, Some("shop")]).map(String::from);
            cell.submit(&owner, job);
        }
    }
}

/// What is stranded on a node: its free resources in excess of the scarcest one, each as a share of the
/// cell's capacity.
fn stranded(free: &FreeCapacity, band: Band, all: &Resources) -> f64 {
    let [cpu, memory] = [CPU, MEMORY].map(|name| free.available(band, name) as f64 / all.get(name) as f64);
    cpu + memory - 2.0 * cpu.min(memory)
}

/// Checks each offer of a new job against all nodes, up to the first that has victims.
fn check_choices(cell: &mut Cell, job: &Job) {
    let offers = cell.plan().offers;
    let nodes = Vec::from_iter(cell.view.nodes.values());
    let mut chosen = Vec::<usize>::new();
    let mut free: Vec<_> = nodes.iter().map(|node| node.free_capacity()).collect();
    let all: Resources = nodes.iter().filter_map(|node| Some(&node.info.as_ref()?.capacity)).sum();
    let mut labels = if job.spread.is_empty() {
        ["zone", "rack", "node"].map(String::from).into()
    } else {
        job.spread.clone()
    };
    labels.sort_by_key(|label| nodes.iter().map(|node| node.label(label)).collect::<BTreeSet<_>>().len());
    for index in 0..job.count {
        let rank = |at: usize| {
            let node = nodes[at];
            let free = &free[at];
            let unmet: u32 = job
                .prefer
                .iter()
                .filter(|(c, _)| !satisfies(c, node.label(&c.label)))
                .map(|(_, weight)| weight)
                .sum();
            let beside = |label: &String| {
                chosen.iter().filter(|at| nodes[**at].label(label) == node.label(label)).count()
            };
            let mut after = free.clone();
            after.allocate(job.band, &job.task.request);
            let order = (
                unmet,
                free.first_shortage(Band::Free, &job.task.request).is_some(),
                labels.iter().map(beside).collect::<Vec<_>>(),
            );
            let band = if order.1 { job.band } else { Band::Free };
            (order, stranded(&after, band, &all) - stranded(free, band, &all))
        };
        let fits = |at: &usize| {
            let node = nodes[*at];
            let free = &free[*at];
            let beside =
                |label| chosen.iter().filter(|at| nodes[**at].label(label) == node.label(label)).count();
            node.unavailable(job.band, free).is_none()
                && job.allows(|label| node.label(label))
                && free.first_shortage(job.band, &job.task.request).is_none()
                && job.max_per.iter().all(|(label, most)| beside(label) < *most as usize)
        };
        let best = (0..nodes.len()).filter(fits).map(rank).min_by(|a, b| a.partial_cmp(b).unwrap());
        let offer = offers.get(index as usize).filter(|offer| offer.victims.is_empty());
        assert_eq!(best.is_some(), offer.is_some());
        let Some((best, offer)) = best.zip(offer) else { return };
        let at = offer.node.0 as usize;
        let taken = rank(at);
        assert!(fits(&at) && taken.0 == best.0 && taken.1 - best.1 < 1e-6, "{taken:?}, not {best:?}");
        free[at].allocate(job.band, &job.task.request);
        chosen.push(at);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn kept_state_gives_the_plan_from_scratch(seed: u64) {
        let random = &mut Random(seed);
        let mut cell = cell(random);
        for _ in 0..80 {
            change(&mut cell, random);
            let kept = cell.plan();
            prop_assert_eq!(&kept, &plan(&cell.intent, &cell.view));
            cell.view.reserved_for = kept.reservations.keys().copied().collect();
            if random.below(4) > 0 {
                cell.carry_out(&kept);
            }
        }
    }

    #[test]
    fn each_choice_is_the_best_of_all_nodes(seed: u64) {
        let random = &mut Random(seed);
        let mut cell = cell(random);
        for _ in 0..15 {
            let (owner, job) = job(&cell, random);
            // `check_choices` knows the score for packing. A service would spread while the cell is nearly empty.
            let job = Job { kind: Kind::Batch, ..job };
            cell.submit(&owner, job.clone());
            check_choices(&mut cell, &job);
            while let Some(key) = { cell.settle().pending }.keys().next() {
                cell.withdraw(key.uid);
            }
        }
    }
}

#[test]
fn two_million_pending_tasks_are_twenty_entries_that_name_few_nodes() {
    let mut cell = Cell::new(&generated::nodes(100, &mut Random(1)));
    for at in 0..20 {
        let job = Job::new(format!("j{at}"), Band::Batch, Resources::new(100_000, 1 << 20));
        cell.submit("me", Job { count: 100_000, ..job });
    }
    let pending = cell.plan().pending;
    assert_eq!((pending.len(), pending.ranges().count()), (2_000_000, 20));
    let obstacle = &pending.ranges().next().unwrap().2.obstacles[0];
    assert_eq!((obstacle.nodes.len(), obstacle.more), (20, 80));
    assert_eq!(
        obstacle.text(),
        "cpu: needs 100 cores, at most 64 of 64 cores free on n0, n1, n2 and 97 more"
    );
}
