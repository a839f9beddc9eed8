//! Read access to the node's reports, allocations and running containers, and helpers that record task
//! events.

use std::collections::{BTreeMap, BTreeSet};

use estimate::JobProfile;
use model::{
    ids::{JobKey, TaskKey},
    job::{
        Band,
        container::{Container, Io, Source},
    },
    node::{Allocations, NodeInfo},
    resources::{DISK, Resources},
    sizing::Size,
    task::{Report, State, symptom::Symptom},
    volume::VolumeKey,
};
use wire::observe::usage::EndedRuns;

use super::{
    NodeCore,
    task::{Task, WaitsFor},
};
use crate::{
    event::{Action, RunId, about_task, of_cell, of_node},
    eviction::{io_throttle::IoTask, snapshot::RunningContainer},
    node::resources::history::History,
    record::CopyId,
};

impl NodeCore {
    /// All tasks of the node, in the order of their keys.
    pub fn reports(&self) -> Vec<Report> {
        self.keys().into_iter().filter_map(|key| self.report(key)).collect()
    }

    /// The digests of the manifests of all copies, for all architectures.
    pub fn images(&self) -> BTreeSet<String> {
        self.images_without(&BTreeSet::new())
    }

    /// Like [`NodeCore::images`], but ignores the mounts of the images with these names.
    pub fn images_without(&self, ignored: &BTreeSet<String>) -> BTreeSet<String> {
        let all = self.tasks.values().map(|task| &task.record.spec).flat_map(|spec| {
            let mounted = spec.container.images().filter(|(name, _)| !ignored.contains(*name));
            let of_volumes = mounted.map(|(_, digest)| digest);
            spec.pinned().manifests().map(|(_, manifest)| manifest).chain(of_volumes)
        });
        all.map(str::to_owned).collect()
    }

    /// The volumes of the node's tasks that have a size and are not mirrored, each with its name.
    pub fn sized_volumes(&self) -> BTreeSet<(VolumeKey, String)> {
        let mut all = BTreeSet::new();
        for (container, key) in self.containers_with_volume_keys() {
            for volume in container.volumes.iter().filter(|volume| volume.size.is_some()) {
                if let (Source::Name(name), None) = (&volume.source, container.mirror_bytes()) {
                    all.insert((key.clone(), name.clone()));
                }
            }
        }
        all
    }

    /// The jobs whose last stop on this node ended in SIGKILL, each with its grace period at that time.
    pub fn killed_jobs(&self) -> BTreeMap<JobKey, u64> {
        self.killed.clone()
    }

    /// The container of each copy, with the name of the volumes that it mounts.
    pub fn containers_with_volume_keys(&self) -> Vec<(&Container, VolumeKey)> {
        let mut all: Vec<(&Container, VolumeKey)> = Vec::new();
        for task in self.tasks.values() {
            let spec = &task.record.spec;
            all.push((&spec.container, spec.container.volume_key(&spec.job, task.record.key.index)));
        }
        all
    }

    /// The run whose container exists now, and the pid of its init.
    pub fn running_container(&self, key: TaskKey) -> Option<(RunId, u32)> {
        self.seen(key)?.running_container()
    }

    /// The job and the index of each copy that has not ended for good.
    pub fn unfinished_indexes(&self) -> Vec<(JobKey, u32)> {
        let unfinished = self.tasks.values().filter(|task| task.record.outcome.is_none());
        unfinished.map(|task| (task.record.spec.job.clone(), task.record.key.index)).collect()
    }

    /// The runs of a task that are being started or are running.
    pub fn open_runs(&self, key: TaskKey) -> Vec<RunId> {
        self.copies(key).filter(|task| task.has_processes()).filter_map(Task::run_id).collect()
    }

    /// Returns the task that uses an index's volume `name` (or any of its volumes, for `None`), with the
    /// task's state. A task uses its volumes from acceptance until its container is removed.
    pub fn uses_volume(&self, job: &JobKey, index: u32, name: Option<&str>) -> Option<(VolumeKey, State)> {
        let holder = |t: &Task| t.record.spec.container.volume_holder(&t.record.spec.job, t.record.key.index);
        let copies = self.tasks.values().filter(|t| holder(t) == (job.clone(), index));
        let mut live = copies.filter(|t| t.record.outcome.is_none() || t.run.is_some());
        let uses = |have: &str| name.is_none_or(|name| name == have);
        let user = live.find(|t| t.record.spec.container.kept_volumes().any(uses))?;
        Some((VolumeKey { job: user.record.spec.job.clone(), index: user.record.key.index }, user.state))
    }

    /// The copies that use the volumes of an index, from their acceptance until their containers are removed.
    pub fn copies_using(&self, key: &VolumeKey) -> Vec<CopyId> {
        self.copies_where(|task| {
            let spec = &task.record.spec;
            (task.record.outcome.is_none() || task.run.is_some())
                && spec.container.kept_volumes().next().is_some()
                && spec.container.volume_key(&spec.job, task.record.key.index) == *key
        })
    }

    /// Copies that run or will run, or whose container is not yet removed.
    pub fn live_copies(&self) -> BTreeSet<CopyId> {
        let live = self.tasks.values().filter(|t| t.record.outcome.is_none() || t.run.is_some());
        live.map(|task| task.record.copy_id()).collect()
    }

    /// The settings of a copy's container.
    pub fn container_settings(&self, copy: CopyId) -> Option<Container> {
        self.tasks.get(&copy).map(|task| task.record.spec.container.clone())
    }

    /// The port numbers inside the network of a copy, by name.
    pub fn container_ports(&self, copy: CopyId) -> BTreeMap<String, u16> {
        self.tasks.get(&copy).map(|task| task.record.ports.clone()).unwrap_or_default()
    }

    /// All runs whose containers exist now.
    pub fn running_containers(&self) -> Vec<RunningContainer> {
        let of = |task: &Task| {
            let (run, _) = task.running_container()?;
            let disk = Some(task.record.spec.request.get(DISK)).filter(|most| *most > 0);
            let spec = &task.record.spec;
            Some(RunningContainer {
                run,
                band: spec.band,
                disk,
                request: Size::of(&spec.request),
                automatic: spec.sizing.automatic,
            })
        };
        self.tasks.values().filter_map(of).collect()
    }

    /// Running containers that are not being stopped.
    pub fn io_tasks(&self) -> Vec<IoTask> {
        let user = |task: &Task| {
            let spec = &task.record.spec;
            let (run, _) = task.running_container().filter(|_| task.goal == super::task::Goal::Run)?;
            Some(IoTask {
                run,
                band: spec.band,
                name: task.name(),
                version: task.record.version.number,
                limit: spec.container.io,
            })
        };
        self.tasks.values().filter_map(user).collect()
    }

    /// Running containers that have a block IO limit and are not being stopped.
    pub fn io_limits(&self) -> Vec<(RunId, Band, Io)> {
        let limited = |task: &Task| {
            let spec = &task.record.spec;
            let (run, _) = task.running_container()?;
            let io = spec.container.io;
            (task.goal == super::task::Goal::Run && !io.is_unlimited()).then_some((run, spec.band, io))
        };
        self.tasks.values().filter_map(limited).collect()
    }

    /// Whether a placer has a session with this node, and so keeps its service list current.
    pub fn has_session(&self) -> bool {
        self.session.is_some()
    }

    /// Returns the activation of the newest placer that this node has accepted.
    pub fn promise(&self) -> model::ids::Activation {
        self.promise
    }

    /// Returns the node's description as it is reported to the placer.
    pub fn node_info(&self) -> &NodeInfo {
        &self.config.node
    }

    /// Sums of limits and reservations of all tasks that still hold resources (PROTOCOL held-until-gone).
    pub fn allocations(&self) -> Allocations {
        let mut books = Allocations::default();
        for task in self.tasks.values().filter(|t| t.is_allocated()) {
            books.add(task.record.spec.band, &task.counted_request(), &task.reservation());
        }
        books.predicted = self.predicted();
        books.reserved_for_prod = self.min_free_disk.iter().map(|kept| (DISK, *kept)).collect();
        books
    }

    /// Current usage of all tasks.
    pub fn usage(&self) -> Resources {
        self.tasks.values().filter(|task| !task.is_alloc()).map(|task| &task.usage).sum()
    }

    /// Usage profiles by job.
    pub fn job_profiles(&self, only: Option<&JobKey>) -> BTreeMap<JobKey, JobProfile> {
        let jobs = self.history.jobs().keys().filter(|job| only.is_none_or(|only| *job == only));
        let profile = |job: &JobKey| {
            let tasks = self.tasks.values().filter(|task| task.record.spec.job.base() == *job);
            let runs = tasks.filter_map(Task::run_id);
            Some((job.clone(), self.history.profile_now(job, runs, self.now.wall_ms)?))
        };
        jobs.filter_map(profile).collect()
    }

    /// Restores the history saved by the previous agent.
    pub fn restore_history(&mut self, history: History) {
        self.history.restore(history);
    }

    /// Counts of what ended tasks on this node, over the last hour and day.
    pub fn exit_counts(&self) -> Vec<EndedRuns> {
        self.history.exit_counts(self.now.wall_ms)
    }

    /// The whole history, to be stored.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the ports that will still be unavailable after the `released` copies have left.
    pub(crate) fn ports_used(&self, released: &BTreeSet<CopyId>) -> BTreeSet<u16> {
        let holding = self.tasks.iter().filter(|(copy, t)| t.holds_resources() && !released.contains(*copy));
        let published =
            self.services.iter().flat_map(|service| &service.published).map(|published| published.port);
        holding.flat_map(|(_, t)| t.record.host_ports()).chain(published).collect()
    }

    /// Sets the text that users see beside a task's state.
    pub(crate) fn set_reason(&mut self, copy: CopyId, reason: &str) {
        if let Some(task) = self.tasks.get_mut(&copy)
            && task.record.reason.as_deref() != Some(reason)
        {
            task.record.set_reason(Some(reason.to_string()));
            self.dirty.insert(copy.key);
        }
    }

    /// Sets a reason together with the failure that it describes.
    pub(crate) fn set_failure(&mut self, copy: CopyId, reason: &str, symptom: Option<Box<Symptom>>) {
        if let Some(task) = self.tasks.get_mut(&copy)
            && (task.record.reason.as_deref() != Some(reason) || task.record.symptom != symptom)
        {
            task.record.reason = Some(reason.to_string());
            task.record.symptom = symptom;
            self.dirty.insert(copy.key);
        }
    }

    /// Notes what the start of a task waits for, and shows it to users.
    pub(crate) fn wait_for(&mut self, copy: CopyId, what: WaitsFor) {
        if let Some(task) = self.tasks.get_mut(&copy) {
            task.waits_for = Some(what);
        }
        self.set_reason(copy, &what.to_string());
    }

    pub(crate) fn record_event(&mut self, copy: CopyId, kind: &'static str, text: String) {
        self.record(copy, of_cell(kind, text));
    }

    pub(crate) fn record_node_event(&mut self, kind: &'static str, text: String) {
        self.out.push(Action::RecordEvent(of_node(kind, &self.config.node.name, text).into()));
    }

    pub(crate) fn record(&mut self, copy: CopyId, event: api::EventRecord) {
        let Some(task) = self.tasks.get(&copy) else { return };
        let detail = event_details(&event.kind, &task.record.spec);
        let event = about_task(&task.record.spec.job, copy, event.with_detail(detail));
        self.out.push(Action::RecordEvent(event.into()));
    }
}

/// Returns the task attributes to attach to an event, so that the history can be grouped by them after the
/// job is gone.
fn event_details(kind: &str, spec: &model::task::TaskSpec) -> Vec<(&'static str, serde_json::Value)> {
    use serde_json::json;
    let usual = || vec![("band", json!(spec.band)), ("image", json!(spec.image))];
    match kind {
        "accepted" => {
            [usual(), vec![("priority", json!(spec.priority)), ("limit", json!(spec.limit()))]].concat()
        }
        "started" | "start_failed" | "exited" | "restarting" | "evicted" | "preempted" | "oom_kill" => {
            usual()
        }
        _ => Vec::new(),
    }
}

impl Task {
    /// Builds the report for this copy alone, ignoring any other copy of the task.
    pub(crate) fn report(&self) -> Report {
        let record = &self.record;
        let stalled = self.running_container().and(self.run.as_ref()).and_then(|run| run.stalled.clone());
        let hooks = self.awaits_hooks().then(|| {
            let names: Vec<&str> = self.hook_names().collect();
            format!("running post_start hooks: {}", names.join(", "))
        });
        let slowed_for =
            self.running_container().and(self.run.as_ref()).and_then(|run| run.slowed_for.clone());
        let slowed = slowed_for
            .as_ref()
            .map(|other| format!("its disk I/O is slowed, because {other} waits for the disk"));
        let remarks: Vec<String> = [record.reason.clone(), hooks, slowed].into_iter().flatten().collect();
        let reason = (!remarks.is_empty()).then(|| remarks.join("; "));
        let symptom = record.symptom.clone().filter(|_| self.write_error.is_none() && stalled.is_none());
        let is_settling =
            self.state == State::Running && (self.settles_at().is_some() || self.awaits_hooks());
        let report = Report {
            key: record.key,
            job: record.spec.job.clone(),
            kind: record.spec.kind,
            band: record.spec.band,
            priority: record.spec.priority,
            generation: record.generation,
            version: record.version,
            state: self.state,
            image: record.spec.image.clone(),
            digest: record.spec.pinned().digest().into(),
            pid: self.running_container().map(|(_, pid)| pid),
            ports: record.ports.clone(),
            address: self.address().map(|address| address.ip),
            other_address: None,
            host_network: record.spec.container.network.is_host(),
            ignores_ports: self.run.as_ref().is_some_and(|run| run.ignores_ports),
            shared_gpus: record.spec.gpu_pool().map(|_| record.devices.clone()),
            restarts: record.restarts,
            earlier_restarts: record.earlier_restarts,
            restart_at: record.restart_at,
            healthy: if stalled.is_some() { Some(false) } else { self.healthy() },
            ready: self.takes_connections(),
            sleep: self.reported_sleep(),
            settling_ms: is_settling.then_some(record.spec.settle_ms),
            since_ms: record.since_ms,
            reason: self.write_error.clone().or(stalled).or(reason),
            slowed_for,
            symptom,
            exit: record.exit.clone(),
            request: record.spec.request.clone(),
            sizing: record.spec.sizing,
            reservation: match self.holds_resources() {
                true => self.need.reservation(&record.spec.request),
                false => Resources::default(),
            },
            usage: self.usage.clone(),
            pressure: self.pressure,
            oom_kills: self.run.as_ref().and_then(|run| run.oom_kills).map(|killed| killed.kills),
            watched: self.run.as_ref().is_some_and(|run| run.watched),
            machine_lost: record.machine_lost,
            failures: record.failures,
            failed_run_ms: self.failed_run_ms,
            successor: record.failed_successor.as_deref().cloned(),
            replaces: None,
            waits_for: self.victims().to_vec(),
            preempted_by: self.preempted_by().cloned(),
            gang: record.spec.gang_report(self.gang_phase),
            gate: self.gate_report(),
            alloc: record.spec.alloc.clone(),
        };
        self.with_sleep(report)
    }
}
