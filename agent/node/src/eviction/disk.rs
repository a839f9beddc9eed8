//! The disk evictor: frees disk before production or the agent's own records find it full. It deletes history, unused images and
//! old logs first, then evicts batch and free tasks if that frees enough. A task of any band that is filling the disk is
//! stopped by `fillers`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use agent_core::{
    event::{Event, RunId},
    eviction::{
        disk_pressure::DiskPressure,
        disk_victims::{DiskUsage, DiskVictims},
        victims::{Candidate, Shortage},
    },
};
use agent_member::handles::node_handle::NodeHandle;
use history::History;
use host::{clock, sweeps::Sweeps, ticks::tick};
use oci::bundle::Bundle;
use tokio::task::spawn_blocking;

use super::{Snapshots, fillers::Fillers};
use crate::{
    machine::{cgroup_band, disk, is_disk_short},
    runner::{Containers, Storage},
    storage::leftovers::Leftovers,
};

/// How long deleting unused files may take before a task is evicted.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(5);
const URGENT_COLLECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between two cleanups, unless a task has ended in between. It is also the retry delay when the
/// file system cannot be queried.
const COLLECT_INTERVAL: Duration = Duration::from_secs(10);
/// The time limit for measuring all tasks' directories. Tasks that are not reached in time keep their last
/// measurement.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long no task is evicted after a filler was stopped, because deleting its files may end the shortage.
const FILLER_DELETE_TIME: Duration = Duration::from_secs(5);
/// A task that has written fewer bytes than this is not worth evicting.
const MIN_WRITTEN: u64 = 1 << 20;

/// Runs until the node's loop ends. `changed` is called when a problem with disk space begins or ends.
pub async fn run(
    containers: Arc<Containers>,
    tasks: Snapshots,
    node: NodeHandle,
    history: History,
    changed: impl Fn(),
) {
    let mut pressure = DiskPressure::default();
    let victims = DiskVictims::default();
    let mut evictor = DiskEvictor {
        containers,
        tasks,
        node,
        history,
        victims,
        walks: Sweeps::default(),
        collected: None,
        filler_stopped: None,
    };
    let mut fillers = Fillers::default();
    let mut reported = false;
    let mut pause = Duration::from_millis(0);
    loop {
        tick(pause).await;
        if evictor.tasks.has_changed().is_err() {
            return;
        }
        let bundles = evictor.containers.bundles.clone();
        let Some(disk) = spawn_blocking(move || disk(&bundles)).await.ok().flatten() else {
            // A failed measurement is no reason to evict anything.
            pause = COLLECT_INTERVAL;
            continue;
        };
        let step = pressure.decide(clock::now().mono_ms, disk);
        if step.is_short != reported {
            reported = step.is_short;
            evictor.node.tell(Event::DiskPressure(reported.then(|| disk.min_free())));
            changed();
        }
        let runs = evictor.runs();
        let outcome = fillers.check(&evictor.containers, &evictor.node, runs, disk).await;
        if outcome.has_stopped_tasks {
            evictor.filler_stopped = Some(Instant::now());
        }
        if outcome.has_stopped_tasks || outcome.has_new_trend {
            changed();
        }
        if let Some(shortage) = &step.shortage {
            evictor.relieve(shortage).await;
        }
        pause = Duration::from_millis(step.next_check_ms);
    }
}

struct DiskEvictor {
    containers: Arc<Containers>,
    tasks: Snapshots,
    node: NodeHandle,
    history: History,
    victims: DiskVictims,
    walks: Sweeps,
    /// When the last cleanup ran, and whether the disk was still short afterwards. If it was not, the cleanup
    /// may have left deletable files.
    collected: Option<(Instant, bool)>,
    filler_stopped: Option<Instant>,
}

impl DiskEvictor {
    fn runs(&self) -> BTreeSet<RunId> {
        let tasks = self.tasks.borrow();
        let protected = tasks.protected.iter().map(|task| task.run);
        protected.chain(tasks.preemptible.iter().map(|task| task.run)).collect()
    }

    async fn relieve(&mut self, shortage: &Shortage) {
        let bundles = self.containers.bundles.clone();
        if self.victims.forget_deleted(|run| bundles.join(run.to_string()).exists()) {
            // The logs of these runs can be deleted now.
            self.collected = None;
        }
        let is_due = |(at, was_short): (Instant, bool)| {
            at.elapsed() >= COLLECT_INTERVAL || !was_short && is_disk_short(&bundles)
        };
        if !self.victims.is_evicting() && self.collected.is_none_or(is_due) {
            let limit = if shortage.urgent { URGENT_COLLECT_TIMEOUT } else { COLLECT_TIMEOUT };
            let containers = self.containers.clone();
            let until = bundles.clone();
            let history = self.history.clone();
            // Spawn the cleanup, so that it continues after the timeout.
            let collecting = tokio::spawn(async move {
                // If the history is slow to shrink, move on to images and logs.
                let _ = tokio::time::timeout(limit / 2, history.give_way()).await;
                let Storage { images, logs, retained, .. } = &containers.storage;
                let leftovers = Leftovers { logs: logs.clone(), files: retained.clone() };
                images.free_disk_space(&leftovers, move || !is_disk_short(&until)).await;
            });
            // The disk is checked again below, whether or not the cleanup has finished.
            let _ = tokio::time::timeout(limit, collecting).await;
            let is_short = is_disk_short(&bundles);
            self.collected = Some((Instant::now(), is_short));
            if !is_short {
                return;
            }
        }
        if self.filler_stopped.is_some_and(|at| at.elapsed() < FILLER_DELETE_TIME) {
            return;
        }
        let mut candidates: Vec<Candidate> =
            self.tasks.borrow().preemptible.iter().map(|task| task.disk_candidate()).collect();
        let tree = self.containers.tree.clone();
        let walks = self.walks.clone();
        let measured = spawn_blocking(move || {
            let processes = move |task: &Candidate| {
                tree.placement(cgroup_band(task.band), &task.run.to_string()).processes()
            };
            measure(&walks, MEASURE_TIMEOUT, &bundles, processes, &mut candidates);
            Some(DiskUsage { at_ms: clock::now().mono_ms, disk: disk(&bundles)?, tasks: candidates })
        });
        let Ok(Some(usage)) = measured.await else { return };
        for eviction in self.victims.select(usage, shortage) {
            self.node.tell(Event::Evict(eviction));
        }
    }
}

/// Measures how much evicting each task would free: its root file system and its log. Volumes are never
/// deleted. Each tenant's tasks are measured in a separate thread.
fn measure(
    walks: &Sweeps,
    timeout: Duration,
    bundles: &Path,
    processes: impl Fn(&Candidate) -> BTreeSet<i32> + Clone + Send + 'static,
    candidates: &mut [Candidate],
) {
    let until = Instant::now() + timeout;
    let bundles = bundles.to_owned();
    let bundle_of = move |task: &Candidate| Bundle::at(bundles.join(task.run.to_string()));
    let mut groups: BTreeMap<PathBuf, Vec<Candidate>> = BTreeMap::new();
    for candidate in candidates.iter() {
        groups.entry(bundle_of(candidate).layer_parent()).or_default().push(candidate.clone());
    }
    let (sender, results) = mpsc::channel();
    walks.run(groups, timeout, move |tasks: Vec<Candidate>| {
        for task in tasks.iter().take_while(|_| Instant::now() < until) {
            let bundle = bundle_of(task);
            let used = oci_image::disk::used(&[&bundle.upper(), &bundle.log()])
                + oci_image::disk::used_by_deleted(&processes(task));
            // Nobody receives a result that comes too late.
            let _ = sender.send((task.run, used));
        }
    });
    let measured: BTreeMap<_, u64> = results.try_iter().collect();
    for candidate in candidates {
        candidate.used = measured.get(&candidate.run).copied().unwrap_or(candidate.used);
        if candidate.used < MIN_WRITTEN {
            candidate.used = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use model::job::Band;

    use super::*;

    #[test]
    fn what_goes_with_a_run_counts_and_what_stays_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let bundles = dir.path().join("bundles");
        let writes = |at: &Path, mib: u64| {
            fs::create_dir_all(at).unwrap();
            fs::write(at.join("file"), vec![1; usize::try_from(mib << 20).unwrap()]).unwrap();
        };
        let runs: [RunId; 2] = ["1.7.0-1.2.3-4", "1.8.0-1.2.5-0"].map(|run| run.parse().unwrap());
        let bundle = Bundle::at(bundles.join(runs[0].to_string()));
        writes(&bundle.upper().join("var"), 2);
        writes(&bundle.log(), 1);
        writes(&dir.path().join("volumes/ann/web/0/data"), 8);
        let candidate = |run: RunId| Candidate {
            run,
            band: Band::Batch,
            priority: 100,
            used: 9,
            reserved: 0,
            above_request: 0,
            since_ms: 0,
        };
        let mut candidates = runs.map(candidate);
        measure(&Sweeps::default(), Duration::from_secs(600), &bundles, |_| BTreeSet::new(), &mut candidates);
        assert_eq!(candidates.map(|candidate| candidate.used >> 20), [3, 0]);
    }
}
