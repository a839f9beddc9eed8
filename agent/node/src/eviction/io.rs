//! Measures who waits for the disk and who uses it, and writes the limits that `IoThrottle` decides on to the cgroups.
//!
//! As long as production does not wait, this reads only the pressure of its bands, and nothing on a node without batch or
//! free tasks.

use std::{
    collections::BTreeMap,
    future::pending,
    time::{Duration, Instant},
};

use agent_core::{
    event::{Event, RunEvent, RunId},
    eviction::io_throttle::{Activity, DiskRate, IoTask, IoThrottle, MIN_WAIT_PERMILLE, STEP_MS},
    node::NodeCore,
};
use agent_member::{handles::node_handle::NodeHandle, journal::Journal};
use host::ticks::tick;
use model::job::container::Io;
use oci::cgroup::{Disk, DiskTotals, IoLimits, Tree};
use tokio::task::spawn_blocking;

use super::Snapshots;
use crate::machine::cgroup_band;

const STEP_INTERVAL: Duration = Duration::from_millis(STEP_MS);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Slows batch and free tasks on `disk`, which holds the data directory, until the node's loop ends.
pub async fn run(tree: Tree, disk: Option<Disk>, snapshots: Snapshots, node: NodeHandle, journal: Journal) {
    let Some(disk) = disk else { return pending().await };
    let mut throttler = Throttler {
        tree,
        disk,
        node: node.clone(),
        journal,
        throttle: IoThrottle::default(),
        last: None,
        slowed: BTreeMap::new(),
    };
    // An earlier agent may have ended while tasks were slowed.
    let Some(adopted) = node.read(NodeCore::io_tasks).await else { return };
    for task in adopted.iter().filter(|task| !task.band.is_prod()) {
        throttler.set_limit(task, task.limit);
    }
    loop {
        if throttler.throttle.slowdown().is_none() && !production_waits(&throttler.tree, &snapshots).await {
            throttler.last = None;
            continue;
        }
        let Some(tasks) = node.read(NodeCore::io_tasks).await else { return };
        let stepped = spawn_blocking(move || {
            throttler.step(tasks);
            throttler
        });
        let Ok(stepped) = stepped.await else { return };
        throttler = stepped;
        if throttler.throttle.slowdown().is_some() {
            tick(STEP_INTERVAL).await;
        }
    }
}

/// Watches production for one interval. Returns whether it has waited for I/O beside batch or free tasks.
async fn production_waits(tree: &Tree, snapshots: &Snapshots) -> bool {
    let has_neighbours = !snapshots.borrow().preemptible.is_empty();
    let before = has_neighbours.then(|| tree.production_io_wait_us());
    let began = Instant::now();
    tick(if has_neighbours { STEP_INTERVAL } else { IDLE_INTERVAL }).await;
    before.is_some_and(|before| {
        per_second(before, tree.production_io_wait_us(), began.elapsed()) / 1000 >= MIN_WAIT_PERMILLE
    })
}

fn per_second(before: u64, after: u64, elapsed: Duration) -> u64 {
    (after.saturating_sub(before) as f64 / elapsed.as_secs_f64().max(0.001)) as u64
}

struct Throttler {
    tree: Tree,
    disk: Disk,
    node: NodeHandle,
    journal: Journal,
    throttle: IoThrottle,
    last: Option<Sample>,
    /// The tasks whose cgroups have a lowered limit.
    slowed: BTreeMap<RunId, Slowed>,
}

struct Slowed {
    task: IoTask,
    limit: Io,
    beneficiary: String,
}

/// The totals of the disk and of each task at one moment.
struct Sample {
    at: Instant,
    disk: DiskTotals,
    tasks: BTreeMap<RunId, TaskTotals>,
}

struct TaskTotals {
    wait_us: u64,
    bytes: u64,
}

impl Throttler {
    fn step(&mut self, tasks: Vec<IoTask>) {
        let now = self.sample(&tasks);
        if let Some(last) = &self.last {
            let rate = |before, after| per_second(before, after, now.at - last.at);
            let disk = DiskRate {
                bytes: rate(last.disk.bytes, now.disk.bytes),
                operations: rate(last.disk.operations, now.disk.operations),
            };
            let activity = |task: &IoTask| {
                let before = last.tasks.get(&task.run)?;
                let after = now.tasks.get(&task.run)?;
                let wait_permille = rate(before.wait_us, after.wait_us) / 1000;
                Some(Activity { task: task.clone(), wait_permille, bytes: rate(before.bytes, after.bytes) })
            };
            self.throttle.step(disk, &Vec::from_iter(tasks.iter().filter_map(activity)));
        }
        self.last = Some(now);
        self.apply(tasks);
    }

    fn sample(&self, tasks: &[IoTask]) -> Sample {
        let totals = |task: &IoTask| {
            let cgroup = self.tree.placement(cgroup_band(task.band), &task.run.to_string());
            let wait_us = cgroup.stalled_us("io").unwrap_or(0);
            let bytes = if task.band.is_prod() { 0 } else { cgroup.process_io().total() };
            (task.run, TaskTotals { wait_us, bytes })
        };
        Sample { at: Instant::now(), disk: self.disk.totals(), tasks: tasks.iter().map(totals).collect() }
    }

    /// Writes only the limits that have changed. Each write restarts the kernel's accounting period, so a large request would
    /// never collect enough allowance to pass.
    fn apply(&mut self, tasks: Vec<IoTask>) {
        let mut before = std::mem::take(&mut self.slowed);
        let was_active = !before.is_empty();
        for task in tasks {
            let slowdown = self.throttle.slowdown();
            let lowered = slowdown.and_then(|slowdown| Some((slowdown.limit(&task)?, &slowdown.beneficiary)));
            let Some((limit, beneficiary)) = lowered else {
                before.entry(task.run).and_modify(|slowed| slowed.task = task);
                continue;
            };
            let is_set =
                before.get(&task.run).is_some_and(|slowed| slowed.task == task && slowed.limit == limit);
            if !is_set && !self.set_limit(&task, limit) {
                continue;
            }
            if before.remove(&task.run).is_none_or(|slowed| slowed.beneficiary != *beneficiary) {
                self.report(task.run, Some(beneficiary.clone()));
            }
            self.slowed.insert(task.run, Slowed { task, limit, beneficiary: beneficiary.clone() });
        }
        // This includes tasks that are being stopped. A process cannot even be killed while it waits for its writes.
        for Slowed { task, .. } in before.values() {
            self.set_limit(task, task.limit);
            self.report(task.run, None);
        }

        match self.slowed.values().next() {
            Some(Slowed { task, beneficiary, .. }) if !was_active => {
                let text =
                    format!("{beneficiary} waits for the disk: slowing batch work, such as {}", task.name);
                self.journal.node("io_throttled", text);
            }
            None if was_active => self.journal.node("io_restored", "batch work is no longer slowed".into()),
            _ => {}
        }
    }

    fn report(&self, run: RunId, beneficiary: Option<String>) {
        self.node.tell(Event::Run { run, event: RunEvent::SlowedFor(beneficiary) });
    }

    /// Returns whether the kernel has accepted the limit.
    fn set_limit(&self, task: &IoTask, limit: Io) -> bool {
        let limits = IoLimits { iops: limit.iops, bandwidth: limit.bandwidth, disk: Some(self.disk) };
        let result = self.tree.limit_io(cgroup_band(task.band), &task.run.to_string(), &limits);
        // Most likely, the task has exited in the meantime.
        result.inspect_err(|error| tracing::debug!("{}: {error}", task.run)).is_ok()
    }
}
