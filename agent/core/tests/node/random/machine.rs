//! A model of the node's machine: its containers continue when the agent dies.

use std::collections::BTreeMap;

use agent_core::{
    event::{ContainerExit, Event, Fault, FoundRun, RunEvent, RunId},
    record::TaskRecord,
};
use model::{ids::JobKey, job::Check, resources::Resources, task::Cause};

use super::world::World;

#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub(crate) job: JobKey,
    pub(crate) batch: bool,
    pub(crate) ports: Vec<u16>,
    pub(crate) limit: Resources,
    pub(crate) stage: Stage,
    /// SIGTERM was sent.
    pub(crate) told: bool,
    pub(crate) killed: bool,
    pub(crate) probed: bool,
    /// Whether the run's last health check succeeded.
    pub(crate) healthy: bool,
    pub(crate) removing: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Stage {
    Starting,
    /// The agent died before the run started.
    Unstarted,
    /// The run's init processes are running.
    Initializing {
        pid: u32,
    },
    Running {
        pid: u32,
        since_ms: u64,
    },
    Ended(ContainerExit),
}

impl Run {
    /// Whether it may still have processes, also after its shim was lost.
    pub(crate) fn lives(&self) -> bool {
        match &self.stage {
            Stage::Starting | Stage::Initializing { .. } | Stage::Running { .. } => true,
            Stage::Unstarted => false,
            Stage::Ended(ended) => ended.shim_lost,
        }
    }
}

impl World {
    /// Applies one random event to a run. If `benign` is set, nothing fails and services keep running.
    pub(crate) fn run_moves(&mut self, id: RunId, benign: bool) -> bool {
        let luck = self.dice.below(100);
        let at_ms = self.now.wall_ms;
        let Some(run) = self.runs.get_mut(&id) else { return false };
        let end = |code, signal| ContainerExit {
            code,
            signal,
            log_bytes_lost: 0,
            oom: None,
            shim_lost: false,
            before_boot: false,
            lease_ended: false,
            reason: None,
            at_ms,
        };
        if run.removing && (!run.told || run.stage != Stage::Starting) {
            self.runs.remove(&id);
            self.news.push_back(Event::Run { run: id, event: RunEvent::Removed });
            return true;
        }
        let what = match run.stage {
            Stage::Starting if !benign && luck < 10 => {
                RunEvent::StartFailed { reason: "luck".into(), fault: Fault::External, symptom: None }
            }
            Stage::Starting if !benign && luck < 15 => {
                RunEvent::StartFailed { reason: "luck".into(), fault: Fault::Task, symptom: None }
            }
            Stage::Starting if !benign && luck < 30 && !run.ports.is_empty() => {
                RunEvent::PortBusy { port: run.ports[luck % run.ports.len()] }
            }
            Stage::Starting => {
                let pid = self.pids;
                self.pids += 1;
                if luck.is_multiple_of(2) {
                    run.stage = Stage::Initializing { pid };
                    RunEvent::Initializing { pid }
                } else {
                    run.stage = Stage::Running { pid, since_ms: at_ms };
                    RunEvent::Started { pid }
                }
            }
            Stage::Initializing { pid } if !run.told && !run.killed && (benign || luck < 80) => {
                run.stage = Stage::Running { pid, since_ms: at_ms };
                RunEvent::Started { pid }
            }
            Stage::Running { .. } if !benign && run.probed && luck < 70 => {
                RunEvent::Health { check: Check::Live, ok: luck < 10, text: "luck".into(), symptom: None }
            }
            Stage::Running { .. } if benign && run.probed && !run.healthy => {
                run.healthy = true;
                RunEvent::Health { check: Check::Live, ok: true, text: "luck".into(), symptom: None }
            }
            Stage::Running { .. }
                if !run.told && !run.killed && !run.batch && (benign || !luck.is_multiple_of(4)) =>
            {
                return false;
            }
            Stage::Initializing { .. } | Stage::Running { .. } => {
                let ended = match luck {
                    _ if run.killed => end(None, Some(9)),
                    // The run needs more time to exit.
                    _ if run.told && !benign && luck < 50 => return false,
                    _ if benign && !run.told => end(Some(0), None),
                    0..45 => end(Some(0), None),
                    45..90 => end(Some(1), None),
                    90..95 => ContainerExit { oom: Some(Cause::OomLimit), ..end(None, Some(9)) },
                    _ => ContainerExit::without_record(at_ms),
                };
                run.stage = Stage::Ended(ended.clone());
                if run.batch && !run.told && ended.code == Some(0) {
                    self.checks.success(id.key);
                }
                RunEvent::Exited(ended)
            }
            Stage::Unstarted | Stage::Ended(_) => return false,
        };
        if matches!(what, RunEvent::StartFailed { .. } | RunEvent::PortBusy { .. }) {
            self.runs.remove(&id);
        }
        self.news.push_back(Event::Run { run: id, event: what });
        true
    }

    /// A power failure: all containers end, and unwritten data is lost.
    pub(crate) fn power_fails(&mut self) {
        let at_ms = self.now.wall_ms;
        for run in self.runs.values_mut().filter(|r| r.lives() && !matches!(r.stage, Stage::Ended(_))) {
            run.stage = Stage::Ended(ContainerExit::without_record(at_ms));
        }
    }

    /// What a new agent finds. A start that had just begun may have left no bundle.
    pub(crate) fn found(&mut self) -> BTreeMap<RunId, FoundRun> {
        let begun: Vec<RunId> =
            self.runs.iter().filter(|(_, run)| run.stage == Stage::Starting).map(|(id, _)| *id).collect();
        for id in begun {
            match self.dice.below(4) {
                0 => drop(self.runs.remove(&id)),
                1 => self.runs.get_mut(&id).unwrap().stage = Stage::Unstarted,
                _ => {}
            }
        }
        let found = self.runs.iter_mut().map(|(id, run)| {
            run.removing = false;
            run.probed = false;
            let found = match &run.stage {
                Stage::Starting => FoundRun::Starting,
                Stage::Unstarted => FoundRun::NeverStarted,
                Stage::Initializing { pid } => FoundRun::Initializing { pid: *pid },
                Stage::Running { pid, since_ms } => {
                    let ran_ms = self.now.wall_ms.saturating_sub(*since_ms);
                    FoundRun::Running { pid: *pid, started_at_ms: *since_ms, ran_ms, hooks_succeeded: false }
                }
                Stage::Ended(ended) => FoundRun::Ended(ended.clone()),
            };
            (*id, found)
        });
        found.collect()
    }

    /// The runs that may still have processes and must not when this one starts: those of its index, over all jobs of the same
    /// name, without the one beside which it may run (PROTOCOL successor-trial).
    pub(crate) fn living(&self, job: &JobKey, starts: RunId) -> Vec<RunId> {
        let mine = self
            .runs
            .iter()
            .filter(|(id, run)| run.job == *job && id.key.index == starts.key.index && run.lives());
        let beside = |id: &RunId| {
            let both = |record: &TaskRecord| {
                record.of(id.generation).is_some() && record.of(starts.generation).is_some()
            };
            id.copy() != starts.copy() && self.disk.get(&id.key).is_some_and(both)
        };
        // Runs without a record are being removed (PROTOCOL orphan-scan). Their job's name is unknown.
        mine.map(|(id, _)| *id).filter(|id| self.disk.contains_key(&id.key) && !beside(id)).collect()
    }
}
