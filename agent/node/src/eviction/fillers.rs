//! Measures the growth of tasks, and stops those that are filling the disk.
//!
//! A task's files are walked once after its start, and then only when the disk's free space has changed noticeably. Each
//! task has its own thread, so that a large volume does not delay the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, mem,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::{
    event::{Event, RunId},
    eviction::{
        disk_growth::{DiskGrowth, TaskSize},
        disk_pressure::DiskSpace,
    },
    node::{NodeCore, resources::disk_fill::DiskUser},
};
use agent_member::handles::node_handle::NodeHandle;
use host::{clock, sweeps::Sweeps, sync::locked};
use model::job::container::Source;
use oci::container::empty_tree;
use oci_image::disk::{open_in_volumes, used, used_by_deleted};
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    machine::{self, cgroup_band},
    runner::Containers,
};

/// A change is noticeable if it is at least the free space divided by this value, and at least `MIN_CHANGE_BYTES`.
const CHANGE_DIVISOR: u64 = 64;
const MIN_CHANGE_BYTES: u64 = 1 << 20;
/// The pause between two walks, as a multiple of their duration. It is shorter once a quarter of the free space is gone.
const PAUSE_FACTOR: u64 = 50;
const URGENT_PAUSE_FACTOR: u64 = 4;
/// How long a check waits for its walks. A later check uses the results of slower ones.
const WALK_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval and the number of the attempts to delete the layer of a stopped task.
const DELETE_INTERVAL: Duration = Duration::from_secs(2);
const MAX_DELETE_ATTEMPTS: u32 = 300;

/// The state between checks.
#[derive(Default)]
pub(super) struct Fillers {
    growth: DiskGrowth,
    walks: Sweeps,
    looks: BTreeMap<RunId, Look>,
    finished: Arc<Mutex<BTreeMap<RunId, Walked>>>,
    free: u64,
    /// The sum of all changes of the free space, in either direction.
    moved: u64,
    /// The free space that the node's core knows.
    told_free: u64,
}

/// The latest walk of a run, with the values of [`Fillers`] at its start.
struct Look {
    began_ms: u64,
    free: u64,
    moved: u64,
    /// `None` while the walk is in progress.
    result: Option<Walked>,
}

#[derive(Clone)]
struct Walked {
    size: TaskSize,
    cpu_us: Option<u64>,
    took_ms: u64,
}

/// What a check has changed.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) has_stopped_tasks: bool,
    /// A forecast has appeared or ended.
    pub(super) has_new_trend: bool,
}

fn noticeable_change(free: u64) -> u64 {
    (free / CHANGE_DIVISOR).max(MIN_CHANGE_BYTES)
}

impl Fillers {
    /// Measures the runs that are due, and stops those that are filling the disk.
    pub(super) async fn check(
        &mut self,
        containers: &Arc<Containers>,
        node: &NodeHandle,
        runs: BTreeSet<RunId>,
        mut disk: DiskSpace,
    ) -> Outcome {
        self.moved += mem::replace(&mut self.free, disk.free).abs_diff(disk.free);
        self.looks.retain(|run, _| runs.contains(run));
        let due: Vec<RunId> = runs.iter().copied().filter(|run| self.is_due(*run)).collect();
        if !due.is_empty() {
            disk = self.walk(containers.clone(), node, due).await.unwrap_or(disk);
        }
        let mut sizes = BTreeMap::new();
        for (run, walked) in mem::take(&mut *locked(&self.finished)) {
            sizes.insert(run, walked.size.clone());
            self.looks.entry(run).and_modify(|look| look.result = Some(walked));
        }
        let earlier = self.growth.forecast();
        let fillers = self.growth.decide(clock::now().mono_ms, disk, &runs, sizes);
        let forecast = self.growth.forecast();
        let outcome = Outcome {
            has_stopped_tasks: !fillers.is_empty(),
            has_new_trend: forecast.is_some() != earlier.is_some(),
        };
        if forecast != earlier || self.told_free.abs_diff(disk.free) >= noticeable_change(disk.free) {
            self.told_free = disk.free;
            node.tell(Event::DiskMeasured { free_bytes: disk.free, forecast });
        }
        for filler in fillers {
            tokio::spawn(delete_layer(containers.clone(), filler.run));
            node.tell(Event::DiskFilled(filler));
        }
        outcome
    }

    fn is_due(&self, run: RunId) -> bool {
        let Some(look) = self.looks.get(&run) else { return true };
        let Some(walked) = &look.result else { return false };
        let factor = if self.free < look.free / 4 * 3 { URGENT_PAUSE_FACTOR } else { PAUSE_FACTOR };
        self.moved - look.moved >= noticeable_change(self.free)
            && clock::now().mono_ms >= look.began_ms + walked.took_ms * factor
    }

    /// Starts the walks and waits briefly for them. Returns the disk's space after that.
    async fn walk(
        &mut self,
        containers: Arc<Containers>,
        node: &NodeHandle,
        due: Vec<RunId>,
    ) -> Option<DiskSpace> {
        let describe = move |core: &NodeCore| -> Vec<DiskUser> {
            due.into_iter().filter_map(|run| core.disk_user(run)).collect()
        };
        let mut inputs = BTreeMap::new();
        for user in node.read(describe).await? {
            let look =
                Look { began_ms: clock::now().mono_ms, free: self.free, moved: self.moved, result: None };
            let last = self.looks.insert(user.run, look).and_then(|look| look.result);
            inputs.insert(containers.bundles.join(user.run.to_string()), (user, last));
        }
        let walks = self.walks.clone();
        let finished = self.finished.clone();
        let bundles = containers.bundles.clone();
        let walking = spawn_blocking(move || {
            walks.run(inputs, WALK_TIMEOUT, move |(user, last): (DiskUser, Option<Walked>)| {
                let run = user.run;
                let walked = measure(&containers, user, last);
                locked(&finished).insert(run, walked);
            });
            machine::disk(&bundles)
        });
        walking.await.ok()?
    }
}

fn measure(containers: &Containers, user: DiskUser, last: Option<Walked>) -> Walked {
    let began_ms = clock::now().mono_ms;
    let cgroup = containers.tree.placement(cgroup_band(user.band), &user.run.to_string());
    let cpu_us = cgroup.cpu_us();
    // A run that has used no CPU has written nothing.
    if let Some(last) = last.filter(|last| cpu_us.is_some() && last.cpu_us == cpu_us) {
        return last;
    }
    let storage = &containers.storage;
    let device_of = |path: &Path| path.metadata().ok().map(|meta| meta.dev());
    let device = device_of(&containers.bundles);
    let (job, index) = &user.holder;
    let mut dirs = BTreeSet::from([storage.anonymous.copy_dir(user.run)]);
    let mut mounts = Vec::new();
    for volume in &user.volumes {
        let dir = match &volume.source {
            Source::Name(name) => Some(storage.volumes.index_dir(job, *index).join(name)),
            Source::Shared(_) => user.alloc.map(|alloc| storage.anonymous.copy_dir(alloc)),
            // A path above the data directory would include the files of all other tasks.
            Source::Host(path) => fs::canonicalize(path)
                .ok()
                .filter(|path| device_of(path) == device && !containers.bundles.starts_with(path)),
            _ => None,
        };
        mounts.extend(dir.is_some().then(|| Path::new(&volume.path)));
        dirs.extend(dir);
    }
    let dirs: Vec<&Path> = dirs.iter().map(PathBuf::as_path).collect();
    let bundle = containers.bundle(user.run);
    let processes = cgroup.processes();
    let open = open_in_volumes(&processes, &mounts, device);
    let size = TaskSize {
        layer: used(&[&bundle.upper(), &bundle.log()]) + used_by_deleted(&processes),
        volumes: used(&dirs) + open.deleted,
        written: cgroup.process_io().written + open.all,
        ..user.size
    };
    Walked { size, cpu_us, took_ms: clock::now().mono_ms.saturating_sub(began_ms) }
}

/// Deletes the writable layer of a run once it has ended. The usual removal is not enough: it retains the layer unless the
/// disk is short, and it waits for a record that a full disk may reject.
async fn delete_layer(containers: Arc<Containers>, run: RunId) {
    for _ in 0..MAX_DELETE_ATTEMPTS {
        sleep(DELETE_INTERVAL).await;
        let containers = containers.clone();
        let attempt = spawn_blocking(move || {
            let bundle = containers.bundle(run);
            if !bundle.dir().exists() {
                return containers.storage.retained.delete(run).is_ok();
            }
            if bundle.exit_record().is_ok_and(|record| record.is_some()) {
                // The removal may be deleting the same files.
                let _ = empty_tree(&bundle.upper());
            }
            false
        });
        if attempt.await.unwrap_or(true) {
            return;
        }
    }
}
