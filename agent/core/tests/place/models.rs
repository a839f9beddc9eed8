//! A node model for scripts: its tasks, open offers and reports.

use std::{collections::BTreeMap, net::Ipv4Addr};

use agent_core::network::services::ServiceList;
use model::{
    ids::{JobKey, NodeId, TaskKey},
    job::container::Network,
    node::{Allocations, FailureRecord, NodeInfo},
    resources::Resources,
    task::{Cause, Exit, Report, State},
};
use wire::{AgentReport, Delta, Offer, OfferRefusal, UpdateRefusal};

pub(crate) struct NodeModel {
    pub(crate) info: NodeInfo,
    pub(crate) tasks: BTreeMap<TaskKey, Report>,
    /// Offers that the node has not responded to.
    pub(crate) offers: BTreeMap<TaskKey, Offer>,
    /// Updates in place that the node has not responded to.
    pub(crate) amends: BTreeMap<TaskKey, Offer>,
    /// Resources under pressure, with the amount that is kept for prod.
    pub(crate) short: Resources,
    /// The address of the newest task. Each node has room for 1,024.
    pub(crate) last_address: Ipv4Addr,
}

impl NodeModel {
    pub(crate) fn new(id: NodeId, name: &str, cores: u64, gib: u64) -> NodeModel {
        let info = NodeInfo {
            id,
            name: name.into(),
            addr: String::new(),
            version: "0.1.0".into(),
            ledger_level: ledger::level::LEVEL,
            labels: BTreeMap::new(),
            capacity: Resources::new(cores * 1000, gib << 30),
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
        NodeModel {
            info,
            tasks: BTreeMap::new(),
            offers: BTreeMap::new(),
            amends: BTreeMap::new(),
            short: Resources::default(),
            last_address: Ipv4Addr::from_bits((10 << 24) | ((id.0 % (1 << 14)) << 10) as u32),
        }
    }

    /// The key of a job's index on this node: of the copy, or else of the offer.
    pub(crate) fn key(&self, job: &JobKey, index: u32) -> Option<TaskKey> {
        let copy = self.tasks.values().find(|t| t.job == *job && t.key.index == index).map(|t| t.key);
        let offer = || self.offers.values().find(|o| o.spec.job == *job && o.key.index == index);
        copy.or_else(|| offer().map(|o| o.key))
    }

    pub(crate) fn books(&self) -> Allocations {
        let mut books = Allocations { reserved_for_prod: self.short.clone(), ..Allocations::default() };
        for task in self.tasks.values().filter(|t| t.state.holds_resources() && t.alloc.is_none()) {
            books.add(task.band, &task.request, &task.request);
        }
        books
    }

    pub(crate) fn full(&self) -> AgentReport {
        AgentReport::Full {
            node: self.info.clone(),
            allocations: self.books(),
            usage: Resources::default(),
            tasks: self.tasks.values().cloned().collect(),
            services: ServiceList::default().digests(),
        }
    }

    pub(crate) fn delta(&self, changed: &[TaskKey]) -> Delta {
        Delta {
            node: None,
            allocations: self.books(),
            usage: Resources::default(),
            tasks: changed.iter().filter_map(|k| self.tasks.get(k)).cloned().collect(),
            gone: changed.iter().filter(|k| !self.tasks.contains_key(k)).copied().collect(),
        }
    }

    /// Accepts the offer without responding. `accepted` also returns the response.
    pub(crate) fn take(&mut self, key: TaskKey) -> Option<Offer> {
        let offer = self.offers.remove(&key)?;
        let spec = &offer.spec;
        let ports = spec.ports.iter().cloned().zip(20_000..).collect();
        self.last_address = Ipv4Addr::from_bits(self.last_address.to_bits() + 1);
        let address = (spec.container.network == Network::Private).then_some(self.last_address);
        let report = Report {
            ports,
            address,
            earlier_restarts: offer.earlier_restarts,
            ..Report::starting(key, offer.generation, offer.version, spec)
        };
        self.tasks.insert(key, report);
        Some(offer)
    }

    pub(crate) fn accepted(&mut self, key: TaskKey) -> Option<AgentReport> {
        let offer = self.take(key)?;
        Some(AgentReport::Accepted { key, generation: offer.generation, delta: self.delta(&[key]) })
    }

    pub(crate) fn refused(&mut self, key: TaskKey, refused: OfferRefusal) -> Option<AgentReport> {
        let offer = self.offers.remove(&key)?;
        Some(AgentReport::Refused { key, generation: offer.generation, refused, delta: self.delta(&[]) })
    }

    /// Builds a request for a lease of 10 s.
    pub(crate) fn asks_for_lease(&self, key: TaskKey, asked_ms: u64) -> Option<AgentReport> {
        let Report { generation, state, .. } = *self.tasks.get(&key)?;
        let is_renewal = state != State::Starting;
        Some(AgentReport::AskLease(wire::LeaseRequest {
            key,
            generation,
            lease_ms: 10_000,
            asked_ms,
            is_renewal,
        }))
    }

    /// The task has failed three times in a row, and the node reports that.
    pub(crate) fn fails(&mut self, key: TaskKey) {
        self.becomes(key, &["starting", "1", "exited_with_code_1;_starting_again_in_2s"]);
        let task = &self.tasks[&key];
        self.info.failures.push(FailureRecord {
            key,
            generation: task.generation,
            version: task.version,
            restart_at: task.restart_at,
            count: 3,
            reason: "exited with code 1".into(),
            until_ms: 45_240_000,
            reclaimed: false,
            external: false,
            everywhere: false,
            failed_run_ms: 0,
            symptom: None,
        });
    }

    /// The response to an update in place: done, needs a restart, or not possible now.
    pub(crate) fn changed(&mut self, key: TaskKey, how: &str) -> Option<AgentReport> {
        let Offer { generation, version, spec, .. } = self.amends.remove(&key)?;
        let why = match how {
            "changed" => {
                let task = self.tasks.get_mut(&key)?;
                task.version = version;
                task.request = spec.request;
                task.priority = spec.priority;
                return Some(AgentReport::Delta(self.delta(&[key])));
            }
            "rigid" => UpdateRefusal::NeedsRestart { why: "it uses more".into() },
            _ => UpdateRefusal::Store { why: "the disk is full".into() },
        };
        Some(AgentReport::UpdateRefused { key, generation, version, why, delta: self.delta(&[key]) })
    }

    /// Sets a task's state from words such as `running healthy`, `failed 3`, `succeeded` or `gone`.
    pub(crate) fn becomes(&mut self, key: TaskKey, words: &[&str]) {
        let state = match words[0] {
            "gone" => {
                self.tasks.remove(&key);
                return;
            }
            word => serde_json::from_value(word.into()).unwrap(),
        };
        let task = self.tasks.get_mut(&key).expect("there is such a copy");
        task.state = state;
        task.healthy = None;
        task.settling_ms = None;
        let exit = |code| Some(Exit { code: Some(code), signal: None, cause: Cause::Exited });
        if state == State::Succeeded {
            task.exit = exit(0);
        }
        for word in &words[1..] {
            match (*word, word.parse()) {
                ("healthy", _) => task.healthy = Some(true),
                ("unhealthy", _) => task.healthy = Some(false),
                ("settling", _) => task.settling_ms = Some(3_000),
                (_, Ok(code)) => task.exit = exit(code),
                (reason, Err(_)) => task.reason = Some(reason.replace('_', " ")),
            }
        }
        task.ready = state == State::Running && task.healthy != Some(false);
    }
}
