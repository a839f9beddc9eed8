//! Keeps the cell's service list up to date, and sends its changes (PROTOCOL service-list, relayed-services).

mod build;
mod inputs;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    mem::take,
};

use model::{
    ids::{JobKey, NodeId},
    time::Now,
};
use placement::{
    intent::Intent,
    view::{NodeStatus, NodeView},
};
use wire::{
    PlacerCommand, ToAgent,
    service::{ListPosition, ServiceChanges},
};

use self::inputs::Inputs;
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
        let awaited: BTreeSet<JobKey> =
            self.intent.jobs.values().flat_map(|it| build::dependencies(it)).collect();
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
