//! A simulated cell for tests: a ledger, and nodes that execute plans at once.
#![allow(dead_code, clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;

use ledger::{Command, Entry, Expect, Ledger, level::LEVEL};
use model::{
    ids::{Activation, CellId, Generation, JobKey, NodeId, TaskKey, Version},
    node::{Allocations, FailureRecord, NodeInfo},
    resources::Resources,
    task::{Cause, Exit, Report, State, gang::GangPhase},
};
use placement::{
    forecast::Forecast,
    intent::Intent,
    plan::{Plan, plan},
    view::{NodeStatus, NodeView, OpenOffer, View},
    why::{Why, why},
};
use serde_json::{Value, json};

pub(crate) const G: u64 = 1 << 30;
pub(crate) const DIGEST: &str = "sha256:00";

#[derive(Clone)]
pub(crate) struct World {
    pub(crate) ledger: Ledger,
    pub(crate) view: View,
    pub(crate) seq: u64,
}

pub(crate) fn three() -> World {
    World::new(&[("n1", 4, 4), ("n2", 4, 4), ("n3", 4, 4)])
}

pub(crate) fn indexes(keys: impl IntoIterator<Item = TaskKey>) -> Vec<u32> {
    keys.into_iter().map(|key| key.index).collect()
}

pub(crate) fn job(owner: &str, name: &str) -> JobKey {
    JobKey { owner: owner.into(), name: name.into() }
}

pub(crate) fn document(name: &str, keys: Value) -> Value {
    let mut document = json!({"name": name, "task": {"image": "hello:1"}});
    for (key, value) in keys.as_object().unwrap() {
        match key.strip_prefix("task.") {
            Some(key) => document["task"][key] = value.clone(),
            None => document[key] = value.clone(),
        }
    }
    with_fixed_defaults(document)
}

/// Gives a job the band batch and written limits, unless it has its own. A test asks for an automatic resource with `{}`.
fn with_fixed_defaults(mut document: Value) -> Value {
    if document["band"].is_null() && document["kind"] != "batch" {
        document["band"] = json!("batch");
    }
    if let Some(task) = document["task"].as_object_mut() {
        task.entry("cpu").or_insert(json!(0.1));
        task.entry("memory").or_insert(json!("128MiB"));
    }
    document
}

pub(crate) fn report(world: &World, key: TaskKey, job: &JobKey, generation: u64, state: State) -> Report {
    let wanted = world.intent();
    let spec = wanted.by_uid(key.uid).and_then(|w| w.spec(key.index).ok());
    Report {
        key,
        job: job.clone(),
        kind: spec.as_ref().map_or(model::job::Kind::Service, |s| s.kind),
        band: spec.as_ref().map_or(model::job::Band::Batch, |s| s.band),
        priority: spec.as_ref().map_or(150, |s| s.priority),
        generation: world.generation(generation),
        version: wanted.by_uid(key.uid).map_or(Version::default(), |w| w.record.version),
        state,
        image: "hello:1".into(),
        digest: DIGEST.into(),
        pid: None,
        ports: spec.as_ref().map(|s| s.container.container_ports.clone()).unwrap_or_default(),
        host_network: spec.as_ref().is_some_and(|s| s.container.network.is_host()),
        ignores_ports: false,
        shared_gpus: spec.as_ref().and_then(|s| s.gpu_pool()).map(|_| Vec::new()),
        address: None,
        other_address: None,
        restarts: 0,
        earlier_restarts: 0,
        restart_at: spec.as_ref().map_or(0, |s| s.restart_at),
        healthy: None,
        ready: state == State::Running,
        settling_ms: None,
        slowed_for: None,
        since_ms: 0,
        reason: None,
        exit: None,
        gang: spec.as_ref().and_then(|s| s.gang_report(GangPhase::Released)),
        sizing: spec.as_ref().map(|s| s.sizing).unwrap_or_default(),
        request: spec.map_or(Resources::new(100, G / 8), |s| s.request),
        reservation: Resources::default(),
        usage: Resources::default(),
        pressure: None,
        oom_kills: None,
        watched: false,
        machine_lost: false,
        sleep: None,
        failed_run_ms: 0,
        failures: 0,
        successor: None,
        replaces: None,
        waits_for: Vec::new(),
        preempted_by: None,
        alloc: None,
        gate: None,
        symptom: None,
    }
}

impl World {
    /// A cell with an active placer and connected nodes with these names, cores and GiB.
    pub(crate) fn new(nodes: &[(&str, u64, u64)]) -> World {
        let mut world = World { ledger: Ledger::at_newest_level(), view: View::default(), seq: 0 };
        world.view.now_ms = 1_000;
        world.entry(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        for (at, (name, cores, gib)) in nodes.iter().enumerate() {
            let id = NodeId(at as u64 + 1);
            world.entry(Command::Admit { node: id, name: name.to_string() });
            let info = NodeInfo {
                id,
                name: name.to_string(),
                addr: String::new(),
                version: String::new(),
                ledger_level: LEVEL,
                labels: BTreeMap::new(),
                capacity: Resources::new(cores * 1000, gib * G),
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
            let node = NodeView {
                name: name.to_string(),
                status: NodeStatus::Live,
                info: Some(info),
                ..NodeView::default()
            };
            world.view.nodes.insert(id, node);
        }
        if !nodes.is_empty() {
            world.entry(Command::Activate { node: NodeId(1) });
        }
        world
    }

    pub(crate) fn entry(&mut self, command: Command) {
        let index = self.ledger.applied + 1;
        let answer = self.ledger.apply(index, &Entry::new(None, 0, command));
        assert!(!matches!(answer, ledger::Answer::Refused(_)), "{answer:?}");
    }

    pub(crate) fn submit(&mut self, owner: &str, name: &str, keys: Value) -> &mut Self {
        let images = BTreeMap::from([("hello:1".to_string(), DIGEST.to_string())]);
        let document = document(name, keys);
        self.entry(Command::submit(job(owner, name), document, images, Expect::Any));
        self
    }

    pub(crate) fn key(&self, owner: &str, name: &str, index: u32) -> TaskKey {
        TaskKey { uid: self.ledger.jobs[&job(owner, name)].uid, index }
    }

    pub(crate) fn generation(&self, seq: u64) -> Generation {
        let Activation { cell, index } = self.ledger.activation;
        Generation { cell, activation: index, seq }
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut NodeView {
        self.view.nodes.get_mut(&NodeId(id)).unwrap()
    }

    pub(crate) fn label(&mut self, id: u64, label: &str, value: &str) {
        let info = self.node(id).info.as_mut().unwrap();
        info.labels.insert(label.into(), value.into());
    }

    /// Sets a label of a node. `None` removes it.
    pub(crate) fn operator_label(&mut self, id: u64, label: &str, value: Option<&str>) {
        let labels = [(label.to_string(), value.map(String::from))].into();
        self.entry(Command::Label { node: NodeId(id), labels });
        let labels = self.ledger.roster[&NodeId(id)].labels.clone();
        self.node(id).labels = labels;
    }

    /// The number of a job's tasks for each value of a label.
    pub(crate) fn spread(&self, owner: &str, name: &str, label: &str) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for (_, id) in self.at(owner, name) {
            let value = self.view.nodes[&NodeId(id)].label(label).unwrap_or("none").to_string();
            *counts.entry(value).or_default() += 1;
        }
        counts
    }

    pub(crate) fn intent(&self) -> Intent {
        Intent::read(&self.ledger, &Intent::default())
    }

    pub(crate) fn plan(&self) -> Plan {
        plan(&self.intent(), &self.view)
    }

    pub(crate) fn forecast(&self) -> Forecast {
        Forecast::new(self.ledger.clone(), &Intent::default(), self.view.clone())
    }

    pub(crate) fn why(&self, owner: &str, name: &str, index: Option<u32>) -> Why {
        why(&self.forecast(), &job(owner, name), index, "me")
    }

    /// Adds a copy to a node and to its allocations.
    pub(crate) fn put(&mut self, node: u64, report: Report) {
        if report.state.holds_resources() {
            self.node(node).allocations.add(report.band, &report.request, &report.request);
        }
        self.node(node).tasks.insert(report.key, report);
    }

    pub(crate) fn run(&mut self, node: u64, owner: &str, name: &str, index: u32) {
        self.seq += 1;
        let report = report(self, self.key(owner, name, index), &job(owner, name), self.seq, State::Running);
        self.put(node, report);
    }

    pub(crate) fn offer(&mut self, node: u64, owner: &str, name: &str, index: u32) {
        let key = self.key(owner, name, index);
        let limit = self.intent().by_uid(key.uid).unwrap().template(index).unwrap().request.clone();
        self.seq += 1;
        let offer = OpenOffer {
            job: job(owner, name),
            generation: self.generation(self.seq),
            version: Version::default(),
            band: model::job::Band::Batch,
            restart_at: 0,
            request: limit,
            ports: 0,
            fixed_ports: Vec::new(),
            shares_gpus: false,
            beside: None,
            victims: Vec::new(),
            alloc: None,
        };
        self.node(node).offers.insert(key, offer);
    }

    /// Executes a plan: offers run, stops and forgets are done, completions are recorded.
    pub(crate) fn obey(&mut self, plan: &Plan) {
        for stop in &plan.stops {
            self.view.begin_move(stop.key, stop.node);
            self.end(stop.node, stop.key);
            self.node(stop.node.0).offers.remove(&stop.key);
        }
        for (node, key) in &plan.forgets {
            self.view.note_forget(*key, *node);
            self.end(*node, *key);
        }
        for keep in &plan.keeps {
            self.node(keep.node.0).sent_keeps.insert(keep.key, keep.generation);
        }
        for (node, key, _) in &plan.releases {
            self.node(node.0).note_release(*key);
        }
        for restart in &plan.restarts {
            let copy = self.node(restart.node.0).tasks.get_mut(&restart.key).unwrap();
            copy.restart_at = restart.at;
        }
        for amend in &plan.updates {
            let node = self.node(amend.node.0);
            let copy = node.tasks.get_mut(&amend.key).unwrap();
            copy.version = amend.version;
            copy.request = amend.spec.request.clone();
            count(node);
        }
        for offer in &plan.offers {
            offer.victims.iter().for_each(|victim| self.end(offer.node, victim.key));
            self.view.end_move(offer.key);
            self.seq += 1;
            let mut new = report(self, offer.key, &offer.spec.job, self.seq, State::Running);
            new.version = offer.version;
            new.request = offer.spec.request.clone();
            new.sizing = offer.spec.sizing;
            // A successor that runs beside its copy takes over at once.
            if offer.beside.is_some() {
                self.end(offer.node, offer.key);
            }
            new.healthy = offer.spec.is_checked().then_some(true);
            self.put(offer.node.0, new);
            let generation = self.generation(self.seq);
            self.node(offer.node.0).sent_keeps.insert(offer.key, generation);
        }
        for step in plan.steps.clone() {
            self.entry(step.into_command());
        }
        if !plan.complete.is_empty() {
            self.entry(Command::Complete { done: plan.complete.clone() });
        }
    }

    /// Makes the copy on this node fail repeatedly: it waits for a restart, and the node has a failure record.
    pub(crate) fn fail(&mut self, node: u64, owner: &str, name: &str, index: u32) {
        let key = self.key(owner, name, index);
        let copy = self.node(node).tasks.get_mut(&key).unwrap();
        copy.state = State::Starting;
        copy.ready = false;
        copy.reason = Some("exited with code 1; starting again in 2s".into());
        let generation = copy.generation;
        let version = copy.version;
        let restart_at = copy.restart_at;
        let why = "exited with code 1".to_string();
        let bad = FailureRecord {
            key,
            generation,
            version,
            restart_at,
            count: 3,
            reason: why,
            until_ms: 45_240_000,
            reclaimed: false,
            external: false,
            everywhere: false,
            failed_run_ms: 0,
            symptom: None,
        };
        self.node(node).info.as_mut().unwrap().failures.push(bad);
    }

    pub(crate) fn end(&mut self, node: NodeId, key: TaskKey) {
        let node = self.node(node.0);
        node.tasks.remove(&key);
        node.sent_keeps.remove(&key);
        node.stops.remove(&key);
        count(node);
    }

    /// Plans and executes until there is nothing to do. Returns the number of plans.
    pub(crate) fn settle(&mut self) -> usize {
        for round in 0..200 {
            let plan = self.plan();
            if plan.is_empty() {
                return round;
            }
            self.obey(&plan);
        }
        panic!("it does not settle: {:#?}", self.plan());
    }

    /// Lets the cell come to rest as in a forecast: new tasks pass their watch. Returns all plans.
    pub(crate) fn rest(&mut self) -> Vec<Plan> {
        let mut cell = self.forecast();
        let mut plans = Vec::new();
        cell.settle(&|| true, |plan| plans.push(plan.clone())).unwrap();
        self.ledger = cell.ledger;
        self.view = cell.view;
        plans
    }

    /// Starts the tasks of the next plan, before the placer has noted that their version has passed. The next version then has no
    /// update in stages, so only the job's limit for disruptions holds its tasks back.
    pub(crate) fn start_unproven(&mut self) {
        let plan = self.plan();
        self.obey(&plan);
    }

    /// Applies the steps of updates, and nothing else.
    pub(crate) fn settle_without_offers(&mut self) {
        loop {
            let steps = self.plan().steps;
            if steps.is_empty() {
                return;
            }
            self.obey(&Plan { steps, ..Plan::default() });
        }
    }

    /// The node of each index of a job.
    pub(crate) fn at(&self, owner: &str, name: &str) -> Vec<(u32, u64)> {
        let mut at: Vec<(u32, u64)> = self
            .view
            .nodes
            .iter()
            .flat_map(|(id, n)| n.tasks.values().map(move |t| (t, id.0)))
            .filter(|(t, _)| t.job == job(owner, name))
            .map(|(t, id)| (t.key.index, id))
            .collect();
        at.sort_unstable();
        at
    }
}

/// Computes a node's allocations from its copies.
fn count(node: &mut NodeView) {
    node.allocations = Allocations::default();
    for copy in node.tasks.values().filter(|t| t.state.holds_resources()) {
        node.allocations.add(copy.band, &copy.request, &copy.request);
    }
}

pub(crate) fn ended(code: i32) -> Option<Exit> {
    Some(Exit { code: Some(code), signal: None, cause: Cause::Exited })
}

/// The obstacles of a pending task, as text.
pub(crate) fn pending(plan: &Plan, key: TaskKey) -> Vec<String> {
    plan.pending.get(&key).map(|p| p.obstacles.iter().map(|o| o.text()).collect()).unwrap_or_default()
}
