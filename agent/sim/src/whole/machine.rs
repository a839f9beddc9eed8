//! A machine: everything that survives its agent.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
};

use agent_core::event::{ContainerExit, FoundRun, RunId};
use model::{
    ids::{Generation, JobKey, NodeId, TaskKey, Version},
    job::Band,
    node::{IndexVolumes, NodeInfo},
    resources::{CPU, MEMORY, Resources},
    time::Now,
};
use serde_json::Value;

use super::{
    faults::{clock::Clocks, disk::DiskFault},
    store::Store,
    world::now_ms,
};
use crate::runtime::{Group, chance, random_in};

/// The ledger level of the version to which nodes are upgraded.
pub(super) const NEWER: u32 = ledger::level::TEST_LEVEL;

/// The environment variable that selects how a program fails.
const DEFECT: &str = "DEFECT";

/// The memory that each program uses, in bytes. It is killed if its limit is lower.
pub(super) const MEMORY_USE: u64 = 96 << 20;
/// A memory limit below `MEMORY_USE`.
pub(super) const TOO_LITTLE_MEMORY: &str = "64MiB";

/// A defect of a version, which its program has on every machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    /// The program exits soon after each start.
    Crashes,
    /// The program's readiness check fails.
    NeverReady,
    /// The program crashes its machine soon after starting, but only while random faults are enabled.
    TakesMachineDown,
}

impl Defect {
    pub(super) fn of(env: &BTreeMap<String, String>, limit: &Resources) -> Option<Defect> {
        let killed = (limit.get(MEMORY) < MEMORY_USE).then_some(Defect::Crashes);
        env.get(DEFECT).map(|name| Defect::named(name)).or(killed)
    }

    pub(super) fn of_document(document: &Value) -> Option<Defect> {
        let killed = (document["task"]["memory"] == TOO_LITTLE_MEMORY).then_some(Defect::Crashes);
        document["task"]["env"][DEFECT].as_str().map(Defect::named).or(killed)
    }

    /// Whether the defect persists after the faults have stopped.
    pub(super) fn is_lasting(self) -> bool {
        self != Defect::TakesMachineDown
    }

    fn named(name: &str) -> Defect {
        match name {
            "crashes" => Defect::Crashes,
            "takes_machine_down" => Defect::TakesMachineDown,
            _ => Defect::NeverReady,
        }
    }
}

pub(super) struct Machine {
    /// The task group that is killed when the power fails, or `None` while the machine is off.
    pub(super) power: Option<Group>,
    booted_ms: u64,
    /// Whether no agent has started since the last boot.
    pub(super) after_boot: bool,
    pub(super) clocks: Clocks,
    /// The index of the activation that was in force when the ledger admitted this node. It is the node's
    /// initial promise (PROTOCOL agent-promise).
    pub(super) admitted: u64,
    /// Counts the starts of its agent.
    pub(super) epoch: u64,
    pub(super) info: NodeInfo,
    pub(super) store: Store,
    pub(super) disk_fault: Option<DiskFault>,
    pub(super) runs: BTreeMap<RunId, Container>,
    /// How often each copy was evicted here.
    pub(super) evicted: BTreeMap<(TaskKey, Generation), u32>,
    /// A job whose containers fail on this machine, and the number of failures left.
    pub(super) failing_job: Option<(JobKey, u32)>,
    /// The virtual delivery time of the latest run event, in microseconds. No later event arrives before it,
    /// which keeps events in order.
    pub(super) last_event_at: u64,
}

/// A container, until its bundle is removed.
#[derive(Debug, Clone)]
pub(super) struct Container {
    pub(super) address: Option<Ipv4Addr>,
    pub(super) job: JobKey,
    pub(super) batch: bool,
    pub(super) version: Version,
    pub(super) defect: Option<Defect>,
    /// Whether the placer has told the container to stop, or it was evicted.
    pub(super) told_to_end: bool,
    pub(super) band: Band,
    pub(super) limit: Resources,
    /// The names of its volumes.
    pub(super) volumes: BTreeSet<String>,
    pub(super) stage: Stage,
    pub(super) removing: bool,
    pub(super) lease: Option<super::features::singletons::ShimLease>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Stage {
    Starting,
    /// The agent died before the start.
    Unstarted,
    Running {
        since_ms: u64,
    },
    Ended(ContainerExit),
}

impl Machine {
    pub(super) fn new(id: NodeId, ledger_level: u32) -> Machine {
        let info = NodeInfo {
            id,
            name: format!("n{}", id.0),
            addr: address(id).to_string(),
            version: "0".into(),
            ledger_level,
            labels: BTreeMap::from([("rack".into(), format!("r{}", id.0 % 3))]),
            capacity: Resources::new(1_600, 4 << 30),
            images: Default::default(),
            volumes: Default::default(),
            mirrors: Vec::new(),
            mirror_obstacle: None,
            failures: Vec::new(),
            findings: Vec::new(),
            shutting_down: false,
            disk_failed: false,
            network: Default::default(),
        };
        Machine {
            power: None,
            booted_ms: 0,
            after_boot: true,
            clocks: Clocks::new(random_in(0..7_200_000)),
            admitted: 0,
            epoch: 0,
            info,
            store: Store::default(),
            disk_fault: None,
            runs: BTreeMap::new(),
            evicted: BTreeMap::new(),
            failing_job: None,
            last_event_at: 0,
        }
    }

    pub(super) fn switch_on(&mut self, group: Group) {
        self.power = Some(group);
        self.after_boot = true;
        self.clocks.boot();
        self.booted_ms = now_ms() - random_in(1_000..5_000);
    }

    /// Cuts the power, which ends all processes.
    pub(super) fn switch_off(&mut self) {
        self.power = None;
        let at_ms = self.now().wall_ms;
        for run in self.runs.values_mut().filter(|run| run.is_alive()) {
            run.stage = Stage::Ended(ContainerExit::without_record(at_ms));
        }
        self.agent_dies();
    }

    /// Simulates an agent crash. An unfinished start may or may not leave a bundle behind.
    pub(super) fn agent_dies(&mut self) {
        self.store.crash();
        self.runs.retain(|_, run| run.stage != Stage::Starting || !chance(300));
        for run in self.runs.values_mut() {
            run.removing = false;
            if run.stage == Stage::Starting && chance(300) {
                run.stage = Stage::Unstarted;
            }
        }
    }

    /// What a new agent finds on the machine.
    pub(super) fn scan(&self) -> BTreeMap<RunId, FoundRun> {
        let found = |(id, run): (&RunId, &Container)| {
            let found = match &run.stage {
                Stage::Starting => FoundRun::Starting,
                Stage::Unstarted => FoundRun::NeverStarted,
                Stage::Running { since_ms } => {
                    let ran_ms = self.now().wall_ms.saturating_sub(*since_ms);
                    FoundRun::Running { pid: 100, started_at_ms: *since_ms, ran_ms, hooks_succeeded: false }
                }
                Stage::Ended(ended) => FoundRun::Ended(ended.clone()),
            };
            (*id, found)
        };
        self.runs.iter().map(found).collect()
    }

    /// Returns the time of this machine's monotonic clock, and the cell's time on it.
    pub(super) fn now(&self) -> Now {
        self.clocks.now(now_ms() - self.booted_ms)
    }

    /// Milliseconds until its monotonic clock shows this time.
    pub(super) fn delay_until(&self, mono_ms: u64) -> u64 {
        (mono_ms + self.booted_ms).saturating_sub(now_ms())
    }

    /// Containers with processes. Those being removed do not count: they have released name and resources.
    pub(super) fn living(&self) -> impl Iterator<Item = (RunId, &Container)> {
        self.runs.iter().filter(|(_, run)| run.is_alive() && !run.removing).map(|(id, run)| (*id, run))
    }

    /// From now on, the container's generation is the last user of the index's volumes.
    pub(super) fn mount(&mut self, job: &JobKey, run: RunId, names: BTreeSet<String>) {
        let held = IndexVolumes { generation: run.generation, names, ..IndexVolumes::default() };
        self.info.volumes.entry(job.to_string()).or_default().insert(run.key.index, held);
    }

    /// Whether the next container of this job is to fail here.
    pub(super) fn takes_failure(&mut self, job: &JobKey) -> bool {
        match &mut self.failing_job {
            Some((disliked, more)) if disliked == job && *more > 0 => {
                *more -= 1;
                true
            }
            _ => false,
        }
    }

    /// Returns the machine's capacity, with less CPU if `small` is set.
    pub(super) fn capacity(&self, small: bool) -> Resources {
        let mut capacity = self.info.capacity.clone();
        if small {
            capacity.set(CPU, 800);
        }
        capacity
    }
}

impl Container {
    pub(super) fn is_alive(&self) -> bool {
        matches!(self.stage, Stage::Starting | Stage::Running { .. })
    }
}

pub(super) fn address(id: NodeId) -> SocketAddr {
    ([10, 0, 0, id.0 as u8], 7946).into()
}

/// The node with this address.
pub(super) fn node_at(address: SocketAddr) -> Option<NodeId> {
    match address {
        SocketAddr::V4(v4) => Some(NodeId(u64::from(v4.ip().octets()[3]))),
        SocketAddr::V6(_) => None,
    }
}
