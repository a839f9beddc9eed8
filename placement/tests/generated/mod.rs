//! Generated cells for tests and benchmarks: 5 kinds of node, racks of 40 in 5 zones, 200 owners. Most jobs have one or two tasks, the
//! largest has a twelfth of all. Half of the jobs are prod, and half have a constraint.
#![allow(dead_code, clippy::unwrap_used)]

use model::{
    job::{Band, Job},
    resources::{CPU, MEMORY, Resources},
};
use placement::simulate::Node;

/// Cores and GiB.
const KINDS: [(u64, u64); 5] = [(16, 64), (32, 64), (32, 128), (32, 256), (64, 256)];
pub(crate) const CONSTRAINTS: [&str; 5] =
    ["disk=ssd", "kernel>=5.15", "zone!=z0", "zone in (z0,z1,z2)", "kind!=k0"];
const OWNERS: u64 = 200;

/// SplitMix64 (Steele, Lea and Flood, OOPSLA 2014).
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ z >> 31) % end
    }

    pub(crate) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize].clone()
    }

    /// Returns a random number greater than 0 and at most 1.
    fn share(&mut self) -> f64 {
        (1 + self.below(1 << 30)) as f64 / f64::from(1 << 30)
    }

    /// 0.5 to 8 cores, with 2 to 8 GiB for each.
    pub(crate) fn limit(&mut self) -> Resources {
        self.limit_between(2.0, 8.0)
    }

    pub(crate) fn limit_between(&mut self, least_gib: f64, most_gib: f64) -> Resources {
        let cpu = 500.0 * 16f64.powf(self.share());
        Resources::new(
            cpu as u64,
            ((cpu * least_gib * (most_gib / least_gib).powf(self.share())) as u64) << 20,
        )
    }
}

pub(crate) fn nodes(count: usize, random: &mut Random) -> Vec<Node> {
    let node = |at: usize| {
        let kind = random.below(5) as usize;
        let labels = [
            ("zone", format!("z{}", at / 40 % 5)),
            ("rack", format!("r{}", at / 40)),
            ("kind", format!("k{kind}")),
            ("disk", random.pick(&["ssd", "ssd", "hdd"]).into()),
            ("kernel", random.pick(&["5.10", "5.15", "6.1", "6.12"]).into()),
        ];
        let (cores, gib) = KINDS[kind];
        let labels = labels.into_iter().map(|(label, value)| (label.into(), value)).collect();
        Node { name: format!("n{at}"), capacity: Resources::new(cores * 1000, gib << 30), labels }
    };
    (0..count).map(node).collect()
}

/// Generates a single-task job with random limits, and its owner.
pub(crate) fn job(name: String, random: &mut Random) -> (String, Job) {
    let band = random.pick(&[Band::Free, Band::Batch, Band::Production, Band::Production]);
    let mut job = Job::new(name, band, random.limit());
    job.priority = band.min_priority() + random.pick(&[0, 25, 50, 50, 50]);
    if random.below(2) == 0 {
        job.require.push(random.pick(&CONSTRAINTS).parse().unwrap());
    }
    (format!("user{}", random.below(OWNERS)), job)
}

/// Generates jobs with `tasks` tasks in total and at most `largest` tasks each.
pub(crate) fn jobs(tasks: u32, largest: u32, random: &mut Random) -> Vec<(String, Job)> {
    let mut jobs = Vec::new();
    let mut left = tasks;
    while left > 0 {
        let (owner, mut job) = job(format!("job{}", jobs.len()), random);
        // A Pareto distribution.
        job.count = (random.share().powf(-1.25) as u32).min(largest).min(left);
        left -= job.count;
        jobs.push((owner, job));
    }
    jobs
}

/// Scales the limits so that they are this share of the nodes' CPU and memory.
pub(crate) fn fill(jobs: &mut [(String, Job)], nodes: &[Node], share: f64) {
    for (name, unit) in [(CPU, 1), (MEMORY, 1 << 20)] {
        let capacity: u64 = nodes.iter().map(|node| node.capacity.get(name)).sum();
        let asked: u64 = jobs.iter().map(|(_, job)| job.task.request.get(name) * u64::from(job.count)).sum();
        for (_, job) in &mut *jobs {
            let amount = job.task.request.get(name) as f64 * share * capacity as f64 / asked as f64;
            job.task.request.set(name, amount as u64 / unit * unit);
        }
    }
}
