//! Keeps the cell's service list up to date, and sends its changes (PROTOCOL service-list, relayed-services).

mod build;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher},
    mem::take,
};

use model::{
    ids::{Generation, JobKey, NodeId, Uid},
    time::Now,
};
use placement::{
    intent::Intent,
    plan::Plan,
    view::{NodeStatus, NodeView, View},
};
use wire::{
    PlacerCommand, ToAgent,
    service::{ListPosition, ServiceChanges},
};

use self::build::{dependencies, hash_task, is_cut_off_from_data, is_stuck, reports};
use super::{Active, PlacerAction, timers::Timer};
use crate::{
    cell::standby::MIN_LARGE_CELL_MEMBERS,
    network::services::{GROWTH_INTERVAL_MS, ServiceList},
};

/// The next update of the list is delayed by one millisecond per this many visited jobs, nodes and tasks.
const ITEMS_PER_MS: usize = 200;
/// The minimum time between two changes of a relayed list, so that the voters' logs reach far enough back.
const RELAYED_INTERVAL_MS: u64 = 20;

/// The service list as last sent, and the state of its distribution.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    list: ServiceList,
    /// What this node knew before it became the placer. It counts for nodes that have not reported yet: an endpoint is
    /// removed only when its node says so or is gone.
    earlier: ServiceList,
    inputs: Inputs,
    /// The nodes that `inputs` has yet to read.
    changed_nodes: BTreeSet<NodeId>,
    /// The list may be out of date.
    pub(super) changed: bool,
    /// The nodes that are gone, and those among them that have not been announced yet.
    gone: BTreeSet<NodeId>,
    newly_gone: BTreeSet<NodeId>,
    /// The digests from first reports that have had no response yet.
    newcomers: BTreeMap<NodeId, Vec<u32>>,
    /// The nodes that get the changes in their sessions.
    receivers: BTreeSet<NodeId>,
    /// Set once the cell is large, for the rest of the activation. The voters then relay the list.
    position: Option<ListPosition>,
    /// The earliest time for the next message.
    next_ms: u64,
    /// The large services whose new endpoints wait until `next_growth_ms`.
    growing: BTreeSet<JobKey>,
    next_growth_ms: u64,
}

impl Sharing {
    /// Must be called for each change of a node's status, tasks or stops.
    pub(super) fn node_changed(&mut self, id: NodeId) {
        self.changed_nodes.insert(id);
    }

    /// Must be called for each change of a job, once `intent` has it.
    pub(super) fn job_changed(&mut self, job: &JobKey, intent: &Intent) {
        self.inputs.read_job(job, intent);
    }

    /// Starts to serve a session, whose first report had these digests.
    pub(super) fn subscribe(&mut self, id: NodeId, digests: Vec<u32>) {
        self.newcomers.insert(id, digests);
    }

    /// Sends nothing more to the node until its next first report.
    pub(super) fn unsubscribe(&mut self, id: NodeId) {
        self.newcomers.remove(&id);
        self.receivers.remove(&id);
    }

    fn read_node(&mut self, id: NodeId, node: Option<&NodeView>) {
        self.inputs.read_node(id, node);
        if node.is_none() {
            self.unsubscribe(id);
        }
        if node.is_none_or(|node| node.status != NodeStatus::Gone) {
            self.gone.remove(&id);
            self.newly_gone.remove(&id);
        } else if self.gone.insert(id) {
            self.newly_gone.insert(id);
        }
    }
}

impl Active {
    pub(super) fn set_earlier_services(&mut self, earlier: ServiceList) {
        if earlier.iter().next().is_some() {
            // Rebuild immediately. A list without the earlier services would remove the endpoints of nodes
            // that have not reported yet (PROTOCOL service-list).
            self.services.next_ms = 0;
        }
        self.services.inputs.read_earlier(&earlier, &self.view);
        self.services.earlier = earlier;
        self.services.changed = true;
    }

    /// Updates the list if that is due, and sends the nodes what they lack.
    pub(super) fn share_services(&mut self, now: Now) {
        for id in take(&mut self.services.changed_nodes) {
            self.services.read_node(id, self.view.nodes.get(&id));
        }
        if self.services.position.is_none() && self.links.len() >= MIN_LARGE_CELL_MEMBERS {
            self.services.position = Some(ListPosition { activation: self.activation, seq: 0 });
            let digests = self.services.list.digests();
            for id in take(&mut self.services.receivers) {
                self.services.subscribe(id, digests.clone());
            }
        }
        if self.has_expired(Timer::Services, now) {
            self.update_services(now);
        }
        for (id, digests) in take(&mut self.services.newcomers) {
            self.serve_newcomer(id, &digests);
        }
    }

    /// The time of the next message, if changes wait for it.
    pub(super) fn services_due(&self) -> Option<u64> {
        let Sharing { changed, next_ms, next_growth_ms, .. } = self.services;
        let has_growth = !self.services.growing.is_empty();
        changed.then_some(next_ms).or(has_growth.then_some(next_ms.max(next_growth_ms)))
    }

    fn update_services(&mut self, now: Now) {
        self.services.changed = false;
        let before = self.services.list.clone();
        let items = self.rebuild_stale_services(now);
        if self.config.checks_plans {
            self.check_services(now);
        }
        let has_changed = self.send_service_changes(&before);
        // A pause of 0.3 ms for each session bounds the share of the placer's time that the messages take.
        let sessions_ms = (self.links.len() as u64 * 3).div_ceil(10);
        let pause_ms = match self.services.position {
            // After a failover, opening the sessions takes priority (PROTOCOL paced-failover).
            Some(_) if self.view.gathering => sessions_ms,
            _ if !has_changed => 0,
            Some(_) => RELAYED_INTERVAL_MS,
            None => sessions_ms,
        };
        self.services.next_ms = now.mono_ms + pause_ms + (items / ITEMS_PER_MS) as u64;
    }

    /// Returns the number of visited jobs, nodes and tasks.
    fn rebuild_stale_services(&mut self, now: Now) -> usize {
        self.services.inputs.read_plan(&self.plan, &self.intent);
        let mut stale = take(&mut self.services.inputs.stale);
        let may_grow = now.mono_ms >= self.services.next_growth_ms;
        if may_grow {
            stale.append(&mut self.services.growing);
        }
        let mut items = stale.len() + self.plan.pending.ranges().count();
        for job in stale {
            self.services.growing.remove(&job);
            let inputs = &self.services.inputs;
            items += inputs.hosts(&job).count();
            let built = self.extend_service(&job).or_else(|| {
                self.build_service(&job, inputs.hosts(&job), inputs.is_awaited(&job), now).map(Cow::Owned)
            });
            let Some(service) = built else {
                self.services.inputs.changed_hosts.remove(&job);
                self.services.list.remove(&job);
                continue;
            };
            items += service.members.len();
            let Cow::Owned(service) = service else {
                self.services.inputs.changed_hosts.insert(job, BTreeSet::new());
                continue;
            };
            if self.services.list.before_growth(&service).is_some() {
                if !may_grow {
                    self.services.growing.insert(job);
                    continue;
                }
                self.services.next_growth_ms = now.mono_ms + GROWTH_INTERVAL_MS;
            }
            self.services.list.insert(service);
            self.services.inputs.changed_hosts.insert(job, BTreeSet::new());
        }
        items
    }

    /// For tests: panics if the list differs from one that is built from scratch.
    fn check_services(&self, now: Now) {
        let Sharing { list, growing, .. } = &self.services;
        let awaited: BTreeSet<JobKey> = self.intent.jobs.values().flat_map(|it| dependencies(it)).collect();
        assert!(
            list.iter().all(|service| self.intent.jobs.contains_key(&service.job)),
            "a removed job is listed"
        );
        for job in self.intent.jobs.keys().filter(|job| !growing.contains(*job)) {
            let built = self.build_service(job, self.view.nodes.keys().copied(), awaited.contains(job), now);
            assert_eq!(list.get(job).map(|it| &**it), built.as_ref(), "the service list has missed a change");
        }
    }

    /// Returns whether anything has changed.
    fn send_service_changes(&mut self, before: &ServiceList) -> bool {
        let mut messages = self.services.list.changes_since(before);
        let mut last = messages.pop().unwrap_or_default();
        last.lost_nodes.extend(take(&mut self.services.newly_gone));
        if last.is_empty() {
            return false;
        }
        if let Some(position) = &mut self.services.position {
            position.seq += 1;
        }
        messages.push(ServiceChanges { position: self.services.position, ..last });
        for id in self.services.receivers.clone() {
            messages.iter().for_each(|message| self.send_services(id, message.clone()));
        }
        true
    }

    fn serve_newcomer(&mut self, id: NodeId, digests: &[u32]) {
        let position = self.services.position;
        if position.is_some() && self.ledger.placer != Some(id) {
            // A node without digests is pulling already.
            if !digests.is_empty() {
                self.send_services(id, ServiceChanges { relayed: true, ..ServiceChanges::default() });
            }
            return;
        }
        self.services.receivers.insert(id);
        for message in self.services.list.missing(digests) {
            self.send_services(id, message);
        }
        if position.is_some() {
            self.send_services(id, ServiceChanges { position, ..ServiceChanges::default() });
        }
    }

    fn send_services(&mut self, node: NodeId, services: ServiceChanges) {
        if let Some(session) = self.links.get(&node).and_then(|link| link.session) {
            let message = ToAgent { services, ..ToAgent::new(session, PlacerCommand::Heartbeat) };
            self.out.push(PlacerAction::Send { node, message });
        }
    }
}

// Finds the jobs whose entries in the service list must be rebuilt.

/// A summary of what the list was built from.
#[derive(Debug, Default)]
struct Inputs {
    /// The jobs whose inputs have changed.
    stale: BTreeSet<JobKey>,
    /// The nodes whose tasks have changed since a job's entry was listed. A job is absent if the ledger or the
    /// earlier list has affected it since.
    changed_hosts: BTreeMap<JobKey, BTreeSet<NodeId>>,
    /// For each node, a hash of its tasks of each job.
    hashes: BTreeMap<NodeId, Vec<(JobKey, u64)>>,
    /// The nodes that report tasks of each job.
    hosts: BTreeMap<JobKey, BTreeSet<NodeId>>,
    /// The jobs that each job depends on. `dependents` counts the opposite direction.
    dependencies: BTreeMap<JobKey, Vec<JobKey>>,
    dependents: BTreeMap<JobKey, usize>,
    planned: BTreeMap<Uid, Planned>,
}

/// What the plan contributes to a job's entry.
#[derive(Debug, Default, PartialEq)]
struct Planned {
    stuck_tasks: usize,
    is_cut_off_from_data: bool,
    assembled: Option<Generation>,
}

impl Inputs {
    fn hosts(&self, job: &JobKey) -> impl Iterator<Item = NodeId> {
        self.hosts.get(job).into_iter().flatten().copied()
    }

    fn is_awaited(&self, job: &JobKey) -> bool {
        self.dependents.contains_key(job)
    }

    /// Notes the tasks on nodes that have not reported, so that a node's first report or its loss rebuilds their jobs.
    fn read_earlier(&mut self, earlier: &ServiceList, view: &View) {
        for service in earlier.iter() {
            self.invalidate(&service.job);
            let members = service.members.iter().map(|member| member.node);
            let hosts: BTreeSet<NodeId> =
                members.chain(service.endpoints.values().map(|it| it.node)).collect();
            for id in hosts {
                if view.nodes.get(&id).is_some_and(|node| node.status == NodeStatus::NotReported) {
                    self.hashes.entry(id).or_default().push((service.job.clone(), 0));
                }
            }
        }
    }

    /// Reads a node that may have changed. `None` means that it was removed.
    fn read_node(&mut self, id: NodeId, node: Option<&NodeView>) {
        if node.is_some_and(|node| node.status == NodeStatus::NotReported) {
            return;
        }
        let mut changed = node.map(hash_jobs).unwrap_or_default();
        let mut hashes = self.hashes.remove(&id).unwrap_or_default();
        hashes.retain(|(job, hash)| {
            let is_same = changed.get(job).is_some_and(|new| new.finish() == *hash);
            if is_same {
                changed.remove(job);
            } else {
                self.remove_host(job, id);
            }
            is_same
        });
        for (job, hasher) in changed {
            self.invalidate_host(job, id);
            self.hosts.entry(job.clone()).or_default().insert(id);
            hashes.push((job.clone(), hasher.finish()));
        }
        if !hashes.is_empty() {
            self.hashes.insert(id, hashes);
        }
    }

    fn invalidate(&mut self, job: &JobKey) {
        self.stale.insert(job.clone());
        self.changed_hosts.remove(job);
    }

    fn invalidate_host(&mut self, job: &JobKey, id: NodeId) {
        self.stale.insert(job.clone());
        if let Some(hosts) = self.changed_hosts.get_mut(job) {
            hosts.insert(id);
        }
    }

    fn remove_host(&mut self, job: &JobKey, id: NodeId) {
        self.invalidate_host(job, id);
        if self.hosts.get_mut(job).is_some_and(|hosts| hosts.remove(&id) && hosts.is_empty()) {
            self.hosts.remove(job);
        }
    }

    /// Reads a job that has changed in the ledger.
    fn read_job(&mut self, job: &JobKey, intent: &Intent) {
        self.invalidate(job);
        let needed: Vec<JobKey> = intent.jobs.get(job).into_iter().flat_map(|it| dependencies(it)).collect();
        for other in &needed {
            let count = self.dependents.entry(other.clone()).or_default();
            *count += 1;
            if *count == 1 {
                self.invalidate(other);
            }
        }
        for other in self.dependencies.remove(job).unwrap_or_default() {
            let Some(count) = self.dependents.get_mut(&other) else { continue };
            *count -= 1;
            if *count == 0 {
                self.dependents.remove(&other);
                self.invalidate(&other);
            }
        }
        if !needed.is_empty() {
            self.dependencies.insert(job.clone(), needed);
        }
    }

    fn read_plan(&mut self, plan: &Plan, intent: &Intent) {
        let mut planned: BTreeMap<Uid, Planned> = BTreeMap::new();
        for (uid, indexes, _) in plan.pending.ranges().filter(|(.., pending)| is_stuck(pending)) {
            planned.entry(uid).or_default().stuck_tasks += indexes.len();
        }
        for (uid, ..) in plan.pending.ranges().filter(|(.., pending)| is_cut_off_from_data(pending)) {
            planned.entry(uid).or_default().is_cut_off_from_data = true;
        }
        for (uid, placed) in &plan.assembled {
            planned.entry(*uid).or_default().assembled = Some(*placed);
        }
        let all = planned.keys().chain(self.planned.keys());
        let changed = all.filter(|uid| planned.get(*uid) != self.planned.get(*uid));
        self.stale.extend(changed.filter_map(|uid| intent.by_uid(*uid)).map(|wanted| wanted.key.clone()));
        self.planned = planned;
    }
}

fn hash_jobs(node: &NodeView) -> BTreeMap<&JobKey, DefaultHasher> {
    let mut jobs: BTreeMap<&JobKey, DefaultHasher> = BTreeMap::new();
    for report in reports(node) {
        hash_task(node, report, jobs.entry(&report.job).or_default());
    }
    jobs
}
