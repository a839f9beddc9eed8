//! Measures what tasks use: CPU and memory from their cgroups, disk from the files that they have written. It
//! also updates the time index of their logs, and keeps their CPU weights in line with their requests.
//!
//! A node may have hundreds of tasks, most of them idle. So a single file shows whether a run has used any
//! CPU, and the rest is measured only if it has.

mod disk;
mod figure;
pub mod learned;
pub mod write_throttle;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use agent_core::{
    event::{Event, RunEvent, RunId},
    eviction::{oom_score::oom_score, snapshot::RunningContainer},
    node::NodeCore,
};
use agent_member::{handles::node_handle::NodeHandle, journal::Journal};
use host::{clock, ticks::tick};
use model::{
    job::Band,
    resources::{CPU, DISK, MEMORY, Resources},
    sizing::Size,
    task::ResourcePressure,
};
use oci::cgroup::{KernelLog, MemoryUsage, Placement, Tree, stats::CpuFile};
use tokio::task::spawn_blocking;

use self::{
    disk::{Disks, Walk},
    figure::{Counted, CpuCounter, Machine, Trouble},
};
use crate::{
    machine::cgroup_band,
    runner::{Containers, oom_cause},
    storage::logs::time_index::TimeIndex,
};

/// Interval between measurements.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
/// The measurement interval while any task has automatic resources, whose requests follow the measurements.
const AUTOMATIC_INTERVAL: Duration = Duration::from_secs(1);
/// The measurement interval while any task has a disk limit. It is short because the task can exceed its
/// limit between measurements.
const DISK_LIMIT_INTERVAL: Duration = Duration::from_millis(500);
/// The interval is at least this long per task, so that measuring many tasks costs no more than a few percent
/// of a core.
const MIN_INTERVAL_PER_TASK: Duration = Duration::from_millis(8);
/// Interval between memory measurements of an idle run, in milliseconds: the kernel may reclaim memory from
/// it.
const MEMORY_INTERVAL_MS: u64 = 30_000;
/// Interval between pressure measurements of a run that has used CPU, in milliseconds.
const PRESSURE_INTERVAL_MS: u64 = 10_000;
const NO_PRESSURE: &str = "this kernel does not report pressure (PSI): it is not shown, and a shortage of memory is \
                           detected later. PSI needs CONFIG_PSI and, if it is off by default, psi=1 on the \
                           kernel's command line";

/// The last measurement of a run.
struct Seen {
    /// Stays open until the run ends or a read fails.
    cpu_file: Option<Arc<CpuFile>>,
    /// Total CPU time in microseconds, if the host reports it.
    cpu_us: Option<u64>,
    /// Time of the measurement. It is monotonic, as are all times here.
    at_ms: u64,
    memory: Option<u64>,
    memory_at_ms: u64,
    /// Number of processes that the kernel killed because memory was short.
    oom_kills: u64,
    /// The last measurement of its pressure.
    counted: Option<Counted>,
    /// The request that was last written to its cgroup. `None` if it has never had automatic resources.
    request: Option<Size>,
}

/// The results of earlier measurements.
struct Known {
    runs: BTreeMap<RunId, Seen>,
    /// The last measurement of each band's pressure.
    bands: BTreeMap<Band, Counted>,
    disks: Disks,
    marks: TimeIndex,
    machine: Machine,
    /// Problems that were reported already.
    told: BTreeSet<Trouble>,
    journal: Journal,
}

/// A warning if this node cannot measure pressure.
pub fn warnings() -> Option<String> {
    (!Path::new("/proc/pressure/cpu").exists()).then(|| NO_PRESSURE.to_string())
}

/// Measures until the node's loop ends.
pub async fn run(containers: Arc<Containers>, node: NodeHandle, journal: Journal) {
    let mut known = Known {
        runs: BTreeMap::new(),
        bands: BTreeMap::new(),
        disks: Disks::default(),
        marks: TimeIndex::default(),
        machine: Machine::this(),
        told: BTreeSet::new(),
        journal,
    };
    let mut pause = MEASURE_INTERVAL;
    loop {
        tick(pause).await;
        let look = |core: &NodeCore| (core.running_containers(), core.has_allocs());
        let Some((running, has_allocs)) = node.read(look).await else { return };
        pause = interval(&running);
        let containers = containers.clone();
        let measured = spawn_blocking(move || (known.measure(&containers, &running, has_allocs), known));
        let Ok((events, now)) = measured.await else { return };
        known = now;
        events.into_iter().for_each(|event| node.tell(event));
    }
}

/// Returns the time until the next round of measurements.
fn interval(running: &[RunningContainer]) -> Duration {
    let wanted = if running.iter().any(|container| container.disk.is_some()) {
        DISK_LIMIT_INTERVAL
    } else if running.iter().any(|container| !container.automatic.is_empty()) {
        AUTOMATIC_INTERVAL
    } else {
        MEASURE_INTERVAL
    };
    wanted.max(MIN_INTERVAL_PER_TASK * running.len() as u32)
}

impl Known {
    /// One round of measurements. Returns the events for the node's core.
    fn measure(
        &mut self,
        containers: &Arc<Containers>,
        running: &[RunningContainer],
        has_allocs: bool,
    ) -> Vec<Event> {
        let mut events = Vec::new();
        let mut usage = BTreeMap::new();
        let mut pressures = BTreeMap::new();
        let mut before = std::mem::take(&mut self.runs);
        let log = KernelLog::default();
        self.disks.begin(&containers.bundles, running.iter().map(|container| container.run));
        self.marks.retain_runs(running.iter().map(|container| container.run));
        for container in running {
            let RunningContainer { run, band, disk, .. } = *container;
            let cgroup = containers.tree.placement(cgroup_band(band), &run.to_string());
            let last = before.remove(&run);
            let mut now = Seen::look(&cgroup, container, last.as_ref(), clock::now().mono_ms);
            now.follow_request(&containers.tree, &cgroup, container);
            let figures = self.machine.figures(last.as_ref().map(Seen::cpu), now.cpu(), now.memory);
            if figures.iter().any(Result::is_err) && !cgroup.exists() {
                // The run has ended in the meantime.
                continue;
            }
            let mut used = Resources::default();
            for (name, figure) in [CPU, MEMORY].into_iter().zip(figures) {
                match figure {
                    Ok(amount) => used.set(name, amount),
                    Err(trouble) if self.told.insert(trouble) => self.journal.warn(trouble.to_string()),
                    Err(_) => {}
                }
            }
            self.disks
                .consider(containers, Walk { run, cgroup: cgroup.clone(), limit: disk, cpu_us: now.cpu_us });
            usage.insert(run, used);
            pressures.extend(now.measure_pressure(&cgroup, last.as_ref()).map(|pressure| (run, pressure)));
            if now.oom_kills > last.map_or(0, |last| last.oom_kills) {
                let cause = oom_cause(cgroup.out_of_memory_with(&log));
                events.push(Event::Run { run, event: RunEvent::OomKills { count: now.oom_kills, cause } });
            }
            let bundle = containers.bundle(run);
            self.marks.update(run, &bundle.log(), now.cpu_us, clock::now());
            self.runs.insert(run, now);
        }
        self.disks.walk(containers.clone());
        for (run, used) in &mut usage {
            used.set(DISK, self.disks.used(*run));
        }
        let on: BTreeSet<Band> = running.iter().map(|container| container.band).collect();
        let bands = self.look_at_bands(&containers.tree, &on, clock::now().mono_ms);
        events.extend((!pressures.is_empty()).then_some(Event::PressureMeasured(pressures)));
        events.extend(bands.map(Event::BandPressureMeasured));
        events.extend((has_allocs || !usage.is_empty()).then_some(Event::UsageMeasured(usage)));
        events
    }

    /// Measures the pressure of all bands that have tasks. Returns `None` unless `PRESSURE_INTERVAL_MS` has
    /// passed or the set of bands has changed.
    fn look_at_bands(
        &mut self,
        tree: &Tree,
        on: &BTreeSet<Band>,
        at_ms: u64,
    ) -> Option<BTreeMap<Band, ResourcePressure>> {
        let due = |last: &Counted| at_ms >= last.at_ms + PRESSURE_INTERVAL_MS;
        if self.bands.keys().eq(on) && !self.bands.values().any(due) {
            return None;
        }
        let before = std::mem::take(&mut self.bands);
        let mut pressures = BTreeMap::new();
        for &on in on {
            let now = Counted { at_ms, cpu_us: None, busy: true, counters: tree.counters(cgroup_band(on)) };
            pressures.extend(before.get(&on).map(|before| (on, now.since(before))));
            self.bands.insert(on, now);
        }
        Some(pressures)
    }
}

impl Seen {
    fn look(cgroup: &Placement, container: &RunningContainer, last: Option<&Seen>, at_ms: u64) -> Seen {
        let kept = last.and_then(|last| last.cpu_file.clone());
        let cpu_file = kept.or_else(|| cgroup.cpu_file().map(Arc::new));
        let cpu_us = cpu_file.as_deref().and_then(CpuFile::cpu_us);
        let still = |last: &&Seen| {
            cpu_us.is_some() && last.cpu_us == cpu_us && at_ms < last.memory_at_ms + MEMORY_INTERVAL_MS
        };
        let read_memory = || match container.automatic.memory {
            // Under a generous limit, nothing makes the kernel drop the cache of a file that was read twice.
            Some(_) => cgroup.memory_usage().map(MemoryUsage::without_cache),
            None => cgroup.memory_working_set(),
        };
        let (memory, memory_at_ms, oom_kills) = match last.filter(still) {
            Some(last) => (last.memory, last.memory_at_ms, last.oom_kills),
            None => (read_memory(), at_ms, cgroup.oom_kills()),
        };
        Seen {
            cpu_file: cpu_file.filter(|_| cpu_us.is_some()),
            cpu_us,
            at_ms,
            memory,
            memory_at_ms,
            oom_kills,
            counted: None,
            request: last.and_then(|last| last.request),
        }
    }

    /// Writes a changed request to the cgroup. This goes on after an update to written limits, because a round that overlapped
    /// with the update may have written the old request.
    fn follow_request(&mut self, tree: &Tree, cgroup: &Placement, container: &RunningContainer) {
        let request = container.request;
        if self.request == Some(request) || self.request.is_none() && container.automatic.is_empty() {
            return;
        }
        if container.band.is_prod() {
            let is_automatic = container.automatic.memory.is_some();
            cgroup.change_oom_score(oom_score(
                container.band,
                is_automatic,
                request.memory_bytes,
                tree.capacity().memory_bytes,
            ));
        }
        match cgroup.change_request(request.cpu_milli, request.memory_bytes) {
            Ok(()) => self.request = Some(request),
            // Most likely, the task has exited in the meantime.
            Err(error) => tracing::debug!("{}: {error}", container.run),
        }
    }

    fn cpu(&self) -> CpuCounter {
        CpuCounter { cpu_us: self.cpu_us, at_ms: self.at_ms }
    }

    /// Measures the pressure of the run, at intervals of [`PRESSURE_INTERVAL_MS`], and once more after it has become
    /// idle.
    fn measure_pressure(&mut self, cgroup: &Placement, last: Option<&Seen>) -> Option<ResourcePressure> {
        let before = last.and_then(|last| last.counted);
        let due = |before: &Counted| {
            self.at_ms >= before.at_ms + PRESSURE_INTERVAL_MS && (before.cpu_us != self.cpu_us || before.busy)
        };
        self.counted = before;
        if before.as_ref().is_some_and(|before| !due(before)) {
            return None;
        }
        let busy = before.is_none_or(|before| before.cpu_us != self.cpu_us);
        let now = Counted { at_ms: self.at_ms, cpu_us: self.cpu_us, busy, counters: cgroup.counters() };
        self.counted = Some(now);
        Some(now.since(&before?))
    }
}
