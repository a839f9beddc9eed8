//! Simulated containers: they are started, signalled and removed by the agent, and end or fail at random.

use std::{collections::BTreeSet, time::Duration};

use agent_core::event::{
    ContainerExit, Event, Eviction, Fault, RunEvent, RunId, Signal, StartRun, UpdateRun,
};
use model::{
    error::Refusal,
    ids::NodeId,
    job::{
        Check, Kind,
        container::{self, Source},
    },
    resources::MEMORY,
};

use super::{
    features::singletons::ShimLease,
    machine::{Container, Defect, MEMORY_USE, Stage},
    rules::Rule,
    storage::VOLUME,
    world::{World, now_ms},
};
use crate::runtime::{Group, chance, now, random_in};

/// Containers of a job that fail in a row on one node: one more than the placer needs to choose another node.
const FAILURES_IN_A_ROW: u32 = 4;

fn millis(range: std::ops::Range<u64>) -> Duration {
    Duration::from_micros(random_in(range.start * 1_000..range.end * 1_000))
}

/// Returns the names of the volumes that stay with the task's index.
fn volume_names(container: &container::Container) -> BTreeSet<String> {
    let name = |source: &Source| match source {
        Source::Name(name) => Some(name.clone()),
        _ => None,
    };
    container.volumes.iter().filter_map(|volume| name(&volume.source)).collect()
}

impl World {
    pub(super) fn start(&mut self, id: NodeId, start: StartRun) {
        let Some(power) = self.power(id) else { return };
        let machine = self.machines.get_mut(&id).unwrap();
        let record = machine.store.records.get(&start.run.key);
        let record = record.and_then(|record| record.of(start.run.generation));
        let written = record.filter(|r| r.run >= start.run.run);
        let Some(record) = written else {
            let text =
                format!("n{} starts {} whose record is not on disk (PROTOCOL record-first)", id.0, start.run);
            return self.checks.fail("flushed", text);
        };
        let run = start.run;
        let batch = record.spec.kind == Kind::Batch;
        let restart_at = record.restart_at;
        self.checks.opens_data(&record.spec.job, &start.env);
        let epoch = machine.epoch;
        let container = Container {
            address: start.address.map(|address| address.ip),
            lease: ShimLease::of(&start),
            job: record.spec.job.clone(),
            batch,
            version: record.version,
            defect: Defect::of(&start.env, &start.spec.request),
            told_to_end: false,
            band: record.spec.band,
            limit: start.spec.request,
            volumes: volume_names(&start.spec.container),
            stage: Stage::Starting,
            removing: false,
        };
        machine.runs.insert(run, container);
        start.kill_at_ms.into_iter().for_each(|at| self.set_lease(id, run, at));
        self.checks.starts(id, run, restart_at, epoch, now_ms());
        if self.checks.evictions.restarts_elsewhere(id, run) {
            self.count_event("restarts_elsewhere");
        }
        self.check_machine(id);
        self.schedule(power, millis(1..120), move |w| w.started(id, run));
    }

    fn power(&self, id: NodeId) -> Option<Group> {
        self.machines.get(&id)?.power
    }

    fn run(&mut self, id: NodeId, run: RunId) -> Option<&mut Container> {
        self.machines.get_mut(&id)?.runs.get_mut(&run)
    }

    fn started(&mut self, id: NodeId, run: RunId) {
        if !self.provide_volumes(id, run, World::started) {
            return;
        }
        let calm = self.faults_stopped;
        let wall_ms = self.machines[&id].now().wall_ms;
        let Some(power) = self.power(id) else { return };
        let has_disk_fault = self.machines[&id].disk_fault.is_some();
        let Some(this) = self.run(id, run).filter(|r| r.stage == Stage::Starting) else { return };
        if has_disk_fault || !calm && chance(30) {
            self.machines.get_mut(&id).unwrap().runs.remove(&run);
            self.check_machine(id);
            return self.send_run_event(
                id,
                run,
                RunEvent::StartFailed {
                    reason: "injected fault".into(),
                    fault: Fault::External,
                    symptom: None,
                },
            );
        }
        this.stage = Stage::Running { since_ms: wall_ms };
        let batch = this.batch;
        let job = this.job.clone();
        let volumes = this.volumes.clone();
        let defect = this.defect;
        self.checks.runs(&job, run);
        if volumes.contains(VOLUME) {
            self.start_writing(id, run);
        } else if !volumes.is_empty() {
            if self.checks.mounts(id, &job, run, &self.machines) {
                self.count_event("volume_reused");
            }
            let machine = self.machines.get_mut(&id).unwrap();
            machine.mount(&job, run, volumes);
            let all = machine.info.volumes.clone();
            self.send_event(id, Event::VolumesChanged(all));
        }
        self.send_run_event(id, run, RunEvent::Started { pid: 100 });
        self.check_singleton(id, run);
        if batch && !self.singletons.batch_never_ends {
            let code = i32::from(!calm && chance(450) || defect == Some(Defect::Crashes));
            self.schedule(power, millis(20..1_500), move |w| w.ended(id, run, Some(code), None));
        } else if defect == Some(Defect::TakesMachineDown) && !calm {
            self.schedule(power, millis(100..350), move |w| {
                // Nobody would switch the machine on again.
                if w.faults_stopped {
                    return;
                }
                if w.run(id, run).is_some_and(|run| run.is_alive()) {
                    w.checks.failed_machines.fails(id, run);
                }
                w.failed_machines.push(id);
            });
        } else if defect == Some(Defect::Crashes) || self.machines.get_mut(&id).unwrap().takes_failure(&job) {
            self.schedule(power, millis(20..200), move |w| w.ended(id, run, Some(1), None));
        } else if !calm && chance(40) {
            self.schedule(power, millis(20..3_000), move |w| w.ended(id, run, Some(1), None));
        }
    }

    /// Updates a run in place. The node refuses a limit below the program's usage, and the kernel
    /// occasionally refuses a valid one.
    pub(super) fn update_run(&mut self, id: NodeId, amend: UpdateRun) {
        let Some(group) = self.agents.get(&id).map(|agent| agent.group) else { return };
        let UpdateRun { run, version, to, .. } = amend;
        let record = self.machines[&id].store.records.get(&run.key).and_then(|r| r.of(run.generation));
        let written = record.and_then(|r| r.pending_update.as_ref());
        if written.is_none_or(|next| next.version != version) {
            let text =
                format!("n{} changes {run}, whose record is not on disk (PROTOCOL record-first)", id.0);
            return self.checks.fail("flushed", text);
        }
        let kills = to.request.get(MEMORY) < MEMORY_USE;
        let refused =
            kills && self.disabled_rule != Some(Rule::LimitBelowUse) || !self.faults_stopped && chance(100);
        self.schedule(group, millis(1..300), move |w| {
            let Some(this) = w.run(id, run) else { return };
            if !matches!(this.stage, Stage::Running { .. }) {
                return;
            }
            let result = if refused { Err(Refusal::failed("injected fault")) } else { Ok(()) };
            if result.is_ok() {
                if !kills && this.limit.get(MEMORY) < MEMORY_USE {
                    this.defect = None;
                }
                this.limit = to.request;
                this.version = version;
            }
            let is_killed = kills && result.is_ok();
            w.check_machine(id);
            w.send_run_event(id, run, RunEvent::Updated { version, result });
            if is_killed {
                w.checks.killed_by_limit(run.key, now_ms());
                w.ended(id, run, None, Some(9));
            }
        });
    }

    /// Starts a health check. It reports only once, because the result never changes.
    pub(super) fn probe(&mut self, id: NodeId, run: RunId, check: Check) {
        let Some(group) = self.agents.get(&id).map(|agent| agent.group) else { return };
        self.schedule(group, millis(5..300), move |w| {
            let Some(this) = w.run(id, run).filter(|run| run.is_alive()) else { return };
            let ok = this.defect != Some(Defect::NeverReady);
            let text = if ok { "it answers" } else { "it does not answer" }.to_string();
            w.send_run_event(id, run, RunEvent::Health { check, ok, text, symptom: None });
        });
    }

    /// Simulates memory pressure by evicting a random container. Production tasks must never be evicted.
    pub(super) fn evict(&mut self, id: NodeId) {
        let machine = self.machines.get_mut(&id).unwrap();
        let here: Vec<(RunId, bool)> = machine.living().map(|(run, one)| (run, one.band.is_prod())).collect();
        if here.is_empty() || !self.agents.contains_key(&id) || self.net.is_paused(id) {
            return;
        }
        let (run, prod) = here[random_in(0..here.len() as u64) as usize];
        // The back-off doubles each time. After two evictions it could exceed the time limit of the recovery.
        let times = machine.evicted.entry((run.key, run.generation)).or_insert(0);
        if *times >= 2 {
            return;
        }
        *times += 1;
        let state = |w: &World| w.agents[&id].core.report(run.key).map(|report| report.state);
        let before = state(self);
        if chance(300) {
            self.handle_node_event(id, Event::FreeMemory { bytes: 1 << 20 });
        }
        let immediate = chance(500);
        let reason = "memory is short".into();
        self.handle_node_event(
            id,
            Event::Evict(Eviction { run, immediate, resource: MEMORY, used_bytes: 2 << 20, reason }),
        );
        if prod && state(self) != before {
            self.checks.fail("evictions", format!("production run {run} was evicted from n{}", id.0));
        }
    }

    /// Ends one of the services, and makes its next containers fail.
    pub(super) fn make_job_fail(&mut self, id: NodeId) {
        let machine = self.machines.get_mut(&id).unwrap();
        let services = machine.living().filter(|(_, one)| !one.batch);
        let services: Vec<_> = services.map(|(run, one)| (run, one.job.clone())).collect();
        if services.is_empty() {
            return;
        }
        let (run, job) = services[random_in(0..services.len() as u64) as usize].clone();
        machine.failing_job = Some((job, FAILURES_IN_A_ROW));
        self.ended(id, run, Some(1), None);
    }

    /// Cancels a start. Has no effect if the container has already started.
    pub(super) fn abandon(&mut self, id: NodeId, run: RunId) {
        self.storage.cancelled.insert(run);
        let was_held = self.gangs.held.remove(&run).is_some();
        if was_held || chance(500) && self.run(id, run).is_some_and(|run| run.stage == Stage::Starting) {
            self.machines.get_mut(&id).unwrap().runs.remove(&run);
            self.send_run_event(
                id,
                run,
                RunEvent::StartFailed { reason: "cancelled".into(), fault: Fault::External, symptom: None },
            );
        }
    }

    pub(super) fn ended(&mut self, id: NodeId, run: RunId, code: Option<i32>, signal: Option<i32>) {
        let at_ms = self.machines[&id].now().wall_ms;
        let can_record = !self.has_read_only_disk(id);
        let Some(this) = self.run(id, run) else { return };
        if !matches!(this.stage, Stage::Running { .. }) || this.removing {
            return;
        }
        let ended = ContainerExit {
            code,
            signal,
            log_bytes_lost: 0,
            oom: None,
            shim_lost: false,
            before_boot: false,
            lease_ended: signal.is_some() && this.lease.is_some_and(|lease| lease.has_ended),
            reason: None,
            at_ms,
        };
        let ended = if can_record { ended } else { ContainerExit::without_record(at_ms) };
        this.stage = Stage::Ended(ended.clone());
        self.send_run_event(id, run, RunEvent::Exited(ended));
    }

    pub(super) fn signal(&mut self, id: NodeId, run: RunId, signal: Signal) {
        let Some(power) = self.power(id) else { return };
        match signal {
            // The program ignores SIGTERM.
            Signal::Term if chance(100) => {}
            Signal::Term => {
                let code = if chance(500) { Some(0) } else { Some(1) };
                self.schedule(power, millis(1..100), move |w| w.ended(id, run, code, None));
            }
            Signal::Kill => self.schedule(power, millis(1..10), move |w| w.ended(id, run, None, Some(9))),
        }
    }

    pub(super) fn remove(&mut self, id: NodeId, run: RunId) {
        let Some(group) = self.agents.get(&id).map(|agent| agent.group) else { return };
        if let Some(run) = self.run(id, run) {
            run.removing = true;
        }
        self.schedule(group, millis(1..40), move |w| {
            let at_ms = w.machines[&id].now().wall_ms;
            if !w.has_read_only_disk(id) {
                w.machines.get_mut(&id).unwrap().runs.remove(&run);
            } else if let Some(left) = w.run(id, run).filter(|run| run.is_alive()) {
                // The processes end, but the bundle stays.
                left.stage = Stage::Ended(ContainerExit::without_record(at_ms));
            }
            w.send_run_event(id, run, RunEvent::Removed);
        });
    }

    /// Sends an event to the agent, after all earlier ones.
    pub(super) fn send_run_event(&mut self, id: NodeId, run: RunId, what: RunEvent) {
        self.log(|_| format!("n{} {run} {what:?}", id.0));
        self.send_event(id, Event::Run { run, event: what });
    }

    pub(super) fn send_event(&mut self, id: NodeId, event: Event) {
        let Some(group) = self.agents.get(&id).map(|agent| agent.group) else { return };
        let machine = self.machines.get_mut(&id).unwrap();
        let at = machine.last_event_at.max(now() / 1_000 + random_in(10..5_000));
        machine.last_event_at = at;
        let after = Duration::from_nanos((at * 1_000).saturating_sub(now()));
        self.schedule(group, after, move |w| w.handle_node_event(id, event));
    }
}
