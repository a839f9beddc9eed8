//! Sums of limits, reservations and usage over the cell's tasks, by band, owner, job, node or task (`covey top`). Calculated
//! from the nodes' own reports.

use std::collections::BTreeMap;

use placement::{
    ids::{JobKey, NodeId},
    job::Band,
    node::Allocations,
    resources::Resources,
    task::{Report, ResourcePressure, State},
};
use wire::{
    peer_request::NodeSnapshot,
    usage::{EndedRuns, UsageBy},
};

/// What the tasks of one sum have in common. Ordered as users see them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum UsageGroup {
    Band(Band),
    Owner(String),
    Job(JobKey),
    Node(NodeId),
    Task(JobKey, u32, NodeId),
}

/// Sums over tasks that hold resources.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UsageSum {
    pub tasks: u32,
    pub limit: Resources,
    pub reservation: Resources,
    pub usage: Resources,
    /// Band and state of the task that was added last.
    pub band: Option<Band>,
    pub state: Option<State>,
}

impl UsageSum {
    fn add(&mut self, report: &Report) {
        self.tasks += 1;
        self.limit.add(&report.limit);
        self.reservation.add(&report.reservation);
        self.usage.add(&report.usage);
        (self.band, self.state) = (Some(report.band), Some(report.state));
    }

    /// Limits minus reservations: what batch and free tasks may use meanwhile.
    pub fn reclaimed(&self) -> Resources {
        let mut reclaimed = self.limit.clone();
        reclaimed.sub(&self.reservation);
        reclaimed
    }
}

/// The sums over the nodes' tasks that hold resources. Contains every band and every node, also without tasks.
pub fn usage_by(parts: &[NodeSnapshot], by: UsageBy) -> BTreeMap<UsageGroup, UsageSum> {
    let mut shares: BTreeMap<UsageGroup, UsageSum> = match by {
        UsageBy::Band => Band::ALL.map(|band| (UsageGroup::Band(band), UsageSum::default())).into(),
        UsageBy::Node => {
            parts.iter().map(|part| (UsageGroup::Node(part.node.id), UsageSum::default())).collect()
        }
        UsageBy::Owner | UsageBy::Job | UsageBy::Task => BTreeMap::new(),
    };
    // An alloc includes its tasks, so sums over both leave these out.
    let is_sum = !matches!(by, UsageBy::Job | UsageBy::Task);
    for (part, report) in holding(parts).filter(|(_, report)| !is_sum || report.alloc.is_none()) {
        let (job, node) = (&report.job, part.node.id);
        let group = match by {
            UsageBy::Band => UsageGroup::Band(report.band),
            UsageBy::Owner => UsageGroup::Owner(job.owner.clone()),
            UsageBy::Job => UsageGroup::Job(job.clone()),
            UsageBy::Node => UsageGroup::Node(node),
            UsageBy::Task => UsageGroup::Task(job.clone(), report.key.index, node),
        };
        shares.entry(group).or_default().add(report);
    }
    shares
}

/// One sum over the tasks of some bands.
pub fn usage_of_bands(parts: &[NodeSnapshot], which: impl Fn(Band) -> bool) -> UsageSum {
    let mut share = UsageSum::default();
    holding(parts)
        .filter(|(_, report)| which(report.band) && report.alloc.is_none())
        .for_each(|(_, report)| share.add(report));
    share
}

fn holding(parts: &[NodeSnapshot]) -> impl Iterator<Item = (&NodeSnapshot, &Report)> {
    let tasks = parts.iter().flat_map(|part| part.tasks.iter().map(move |report| (part, report)));
    tasks.filter(|(_, report)| report.state.holds_resources())
}

/// What a node can still allocate to prod tasks, and to others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Allocatable {
    pub prod: Resources,
    pub non_prod: Resources,
    /// What is kept for prod, in addition to the predicted usage of the node's tasks.
    pub prod_reserve: Resources,
}

impl Allocatable {
    pub fn new(books: &Allocations, capacity: &Resources) -> Allocatable {
        let room = books.free_capacity(capacity);
        let kept = books.predicted.as_ref().map(|predicted| predicted.kept.clone());
        Allocatable {
            prod: room.all_available(Band::Production),
            non_prod: room.all_available(Band::Batch),
            prod_reserve: kept.unwrap_or_default(),
        }
    }

    pub fn add(&mut self, other: &Allocatable) {
        self.prod.add(&other.prod);
        self.non_prod.add(&other.non_prod);
        self.prod_reserve.add(&other.prod_reserve);
    }
}

/// What ended tasks on all nodes, by band and cause.
pub fn sum_exit_counts(parts: &[NodeSnapshot]) -> Vec<EndedRuns> {
    crate::history::sum_ended(parts.iter().flat_map(|part| part.ended.clone()))
}

/// The resource pressure of a band: amounts are sums over all nodes; shares of time are those of the node with the highest.
/// `None`: no node has reported it.
pub fn band_pressure(parts: &[NodeSnapshot], band: Band) -> Option<ResourcePressure> {
    let sum = |a: Option<u64>, b: Option<u64>| a.map_or(b, |a| Some(a.saturating_add(b.unwrap_or(0))));
    parts.iter().filter_map(|part| part.pressure.get(&band)).copied().reduce(|a, b| ResourcePressure {
        memory_peak_bytes: sum(a.memory_peak_bytes, b.memory_peak_bytes),
        io_bytes_per_second: sum(a.io_bytes_per_second, b.io_bytes_per_second),
        throttled_permille: a.throttled_permille.max(b.throttled_permille),
        waits_for_cpu_permille: a.waits_for_cpu_permille.max(b.waits_for_cpu_permille),
        waits_for_memory_permille: a.waits_for_memory_permille.max(b.waits_for_memory_permille),
        waits_for_io_permille: a.waits_for_io_permille.max(b.waits_for_io_permille),
    })
}

#[cfg(test)]
pub mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use placement::{
        ids::{Activation, Generation, TaskKey, Uid, Version},
        job::Kind,
        node::NodeInfo,
        task::Cause,
    };

    use super::*;

    /// A task of Ann's. `of`: limit, reservation and usage, in thousandths of a core and in MiB.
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
            address: None,
            restarts: 0,
            restart_at: 0,
            healthy: None,
            ready: false,
            settling_ms: None,
            since_ms: 0,
            reason: None,
            exit: None,
            limit,
            reservation,
            usage,
            pressure: None,
            oom_kills: None,
            watched: false,
            machine_lost: false,
            failures: 0,
            successor: None,
            replaces: None,
            waits_for: Vec::new(),
            preempted_by: None,
            alloc: None,
            gate: None,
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
            failures: Vec::new(),
            findings: Vec::new(),
        };
        let (books, usage, promise) = (Allocations::default(), Resources::default(), Activation::default());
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
            let strain = ResourcePressure {
                io_bytes_per_second: io,
                waits_for_cpu_permille: cpu,
                ..ResourcePressure::default()
            };
            NodeSnapshot { pressure: [(Band::Batch, strain)].into(), ..part(id, Vec::new(), Vec::new()) }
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
        let free =
            |cause, hour, day| EndedRuns { band: Band::Free, cause, hour, day, told: day, notified: hour };
        let (running, ended) = (State::Running, State::Succeeded);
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

    /// Tasks and CPU: limit, reservation, usage.
    fn figures(share: &UsageSum) -> (u32, [u64; 3]) {
        let amounts = [&share.limit, &share.reservation, &share.usage];
        (share.tasks, amounts.map(|of| of.get(placement::resources::CPU)))
    }

    #[test]
    fn the_total_is_the_same_for_all_groups() {
        let parts = cell();
        let total = figures(&usage_of_bands(&parts, |_| true));
        assert_eq!(total, (3, [1000, 450, 240]));
        for by in UsageBy::ALL {
            let mut sum = (0, [0; 3]);
            for share in usage_by(&parts, by).values() {
                let (tasks, amounts) = figures(share);
                sum.0 += tasks;
                amounts.iter().zip(&mut sum.1).for_each(|(amount, sum)| *sum += amount);
            }
            assert_eq!(sum, total, "{by:?}");
        }
        let prod = usage_of_bands(&parts, Band::is_prod);
        assert_eq!(figures(&prod), (2, [800, 300, 120]));
        assert_eq!(prod.reclaimed(), Resources::new(500, 500 << 20));
    }

    #[test]
    fn bands_and_nodes_are_there_without_tasks_too() {
        let parts = cell();
        let by_node: Vec<u32> = usage_by(&parts, UsageBy::Node).values().map(|share| share.tasks).collect();
        assert_eq!(by_node, [2, 1, 0]);
        let by_band: Vec<u32> = usage_by(&parts, UsageBy::Band).values().map(|share| share.tasks).collect();
        assert_eq!(by_band, [0, 1, 2, 0]);
    }

    #[test]
    fn the_endings_of_all_nodes_are_added_up() {
        let sums: Vec<_> = sum_exit_counts(&cell())
            .into_iter()
            .map(|e| (e.cause, e.hour, e.day, e.told, e.notified))
            .collect();
        assert_eq!(sums, [(Cause::OomLimit, 1, 1, 1, 1), (Cause::Reclaimed, 1, 6, 6, 1)]);
    }
}
