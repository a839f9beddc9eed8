//! Builds the cell's service list from the nodes' reports, and sends its changes to all nodes
//! (PROTOCOL service-list, local-routing).

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ids::{JobKey, NodeId},
    job::{Kind, Template, container::Network, network::Group, stack::Condition},
    obstacle::{Infeasible, Obstacle},
    task::Report,
    time::Now,
};
use placement::{intent::DesiredJob, plan::Pending, view::NodeStatus};
use wire::{
    PlacerCommand, SessionId, ToAgent,
    service::{Canary, Endpoint, Member, Reached, Service, ServiceChanges, StackMember},
};

use super::{Active, PlacerAction};
use crate::{
    cell::standby::MIN_LARGE_CELL_MEMBERS,
    services::{GROWTH_INTERVAL_MS, ServiceList, endpoint, reached},
};

/// Rebuilding the list scans all tasks, jobs and nodes. The next rebuild is delayed by one millisecond per
/// this many items.
const ITEMS_PER_MS: usize = 200;

/// The service list as last sent to the nodes, and the state of its distribution.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    list: ServiceList,
    /// The cached digests of `list`, cleared when it changes.
    digests: Option<Vec<u32>>,
    /// What this node knew before it became the placer. It counts for nodes that have not reported yet: an endpoint is
    /// removed only when its node says so or is gone.
    earlier: ServiceList,
    /// The list may be out of date.
    pub(super) changed: bool,
    /// The nodes that have already been announced as gone.
    gone: BTreeSet<NodeId>,
    /// The earliest time for the next message.
    next_ms: u64,
    /// The earliest time at which to send new endpoints of large services. `has_growth` is set while some are
    /// waiting.
    next_growth_ms: u64,
    has_growth: bool,
}

impl Sharing {
    /// Removes the new endpoints of large services from `newest` if they are not yet due to be sent.
    fn gather_growth(&mut self, newest: &mut BTreeMap<JobKey, Service>, now_ms: u64) {
        self.has_growth = false;
        for service in newest.values_mut() {
            let Some(before) = self.list.before_growth(service) else { continue };
            if now_ms >= self.next_growth_ms {
                self.next_growth_ms = now_ms + GROWTH_INTERVAL_MS;
                return;
            }
            *service = before.clone();
            self.has_growth = true;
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
        self.services.earlier = earlier;
        self.services.changed = true;
    }

    /// Sends service changes to all nodes. In a cell of N nodes, changes are batched for 0.3 ms × N, which
    /// bounds the share of the placer's time that this takes.
    pub(super) fn share_services(&mut self, now: Now) {
        if self.services_due().is_some_and(|at| at <= now.mono_ms) {
            self.services.changed = false;
            let mut newest = self.collect_services(now);
            self.services.gather_growth(&mut newest, now.mono_ms);
            let mut changes = self.services.list.update(newest);
            changes.lost_nodes = self.newly_gone();
            let items = self.last.len() + self.intent.jobs.len() + self.links.len();
            self.services.next_ms = now.mono_ms + (items / ITEMS_PER_MS) as u64;
            // After a failover, opening the sessions takes priority (PROTOCOL paced-failover).
            let opens_sessions = self.view.gathering && self.links.len() >= MIN_LARGE_CELL_MEMBERS;
            if opens_sessions || !changes.is_empty() {
                self.services.next_ms += (self.links.len() as u64 * 3).div_ceil(10);
            }
            if !changes.is_empty() {
                self.services.digests = None;
                let up_to_date = self.links.iter().filter(|(_, link)| link.has_services);
                for (id, session) in up_to_date.filter_map(|(id, link)| Some((*id, link.session?))) {
                    self.out.push(message(id, session, changes.clone()));
                }
            }
        }
        for id in &self.watched {
            let Some(link) = self.links.get_mut(id) else { continue };
            let (Some(session), Some(digests)) = (link.session, link.service_digests.take()) else {
                continue;
            };
            link.has_services = true;
            let own = self.services.digests.get_or_insert_with(|| self.services.list.digests());
            let missing = self.services.list.missing(own, &digests);
            self.out.extend(missing.into_iter().map(|part| message(*id, session, part)));
        }
    }

    fn newly_gone(&mut self) -> Vec<NodeId> {
        let gone = self.view.nodes.iter().filter(|(_, node)| node.status == NodeStatus::Gone);
        let gone: BTreeSet<NodeId> = gone.map(|(id, _)| *id).collect();
        let before = std::mem::replace(&mut self.services.gone, gone);
        self.services.gone.difference(&before).copied().collect()
    }

    /// The time of the next message, if changes wait for it.
    pub(super) fn services_due(&self) -> Option<u64> {
        let Sharing { changed, next_ms, has_growth, next_growth_ms, .. } = self.services;
        changed.then_some(next_ms).or(has_growth.then_some(next_ms.max(next_growth_ms)))
    }

    fn collect_services(&self, now: Now) -> BTreeMap<JobKey, Service> {
        let jobs = || self.intent.jobs.values().map(|wanted| &**wanted);
        let awaited: BTreeSet<JobKey> = jobs().flat_map(dependencies).collect();
        let listed = jobs().filter(|wanted| awaited.contains(&wanted.key) || is_listed(wanted));
        let entry =
            |wanted: &DesiredJob| (wanted.key.clone(), without_tasks(wanted, awaited.contains(&wanted.key)));
        let mut services: BTreeMap<JobKey, Service> = listed.map(entry).collect();
        let has_not_reported =
            |id| self.view.nodes.get(id).is_some_and(|node| node.status == NodeStatus::NotReported);
        for earlier in self.services.earlier.iter() {
            let Some(service) = services.get_mut(&earlier.job) else { continue };
            service.members.extend(earlier.members.iter().filter(|member| has_not_reported(&member.node)));
            let there = earlier.endpoints.iter().filter(|(_, endpoint)| has_not_reported(&endpoint.node));
            there.for_each(|(index, endpoint)| add(service, *index, endpoint.clone()));
        }
        let is_present = |status| matches!(status, NodeStatus::Live | NodeStatus::Disconnected);
        for (id, node) in self.view.nodes.iter().filter(|(_, node)| is_present(node.status)) {
            for report in node.tasks.values().filter(|report| report.state.holds_resources()) {
                // The tasks of a job that was stopped keep their addresses until they have ended.
                if !services.contains_key(&report.job)
                    && let Some(wanted) =
                        self.intent.jobs.get(&report.job).filter(|_| report.address.is_some())
                {
                    services.insert(report.job.clone(), without_tasks(wanted, false));
                }
                if let Some(service) = services.get_mut(&report.job) {
                    service.members.extend(members(*id, report));
                }
            }
            for report in node.tasks.values().filter(|r| !node.is_stopping(r.key, r.generation)) {
                let Some(service) = services.get_mut(&report.job) else { continue };
                if let Some(endpoint) = endpoint(*id, report) {
                    add(service, report.key.index, endpoint);
                }
                if service.stack.is_some() || awaited.contains(&report.job) {
                    let wanted = self.intent.jobs.get(&report.job).filter(|job| job.uid() == report.key.uid);
                    let counts = node.status == NodeStatus::Live && awaited.contains(&report.job);
                    wanted.inspect(|wanted| note_task(service, wanted, *id, report, counts));
                }
            }
        }
        for (uid, placed) in &self.plan.assembled {
            if let Some(service) = self.intent.by_uid(*uid).and_then(|wanted| services.get_mut(&wanted.key)) {
                service.assembled = Some(*placed);
            }
        }
        for service in services.values_mut() {
            service.members.sort_unstable();
            // On the host network, a task is equal to that of an earlier job with the same name.
            service.members.dedup();
        }
        for (job, service) in services.iter_mut().filter(|(_, service)| service.endpoints.is_empty()) {
            service.starting = self
                .intent
                .jobs
                .get(job)
                .is_some_and(|wanted| has_endpoints(wanted, service) && self.will_start(wanted));
            let before = self.services.list.get(job).or_else(|| self.services.earlier.get(job));
            service.unready_since_ms =
                before.and_then(|before| before.unready_since_ms).or(Some(now.wall_ms));
        }
        services
    }

    /// Whether a task of the job has a node or will get one now, also when it is being replaced.
    fn will_start(&self, wanted: &DesiredJob) -> bool {
        let passes = |obstacle: &Obstacle| {
            matches!(
                obstacle.reason,
                Infeasible::Offered | Infeasible::StoppingCopy { .. } | Infeasible::OlderJob
            )
        };
        let starts = |pending: &Pending| pending.obstacles.iter().any(passes);
        let stuck = self.plan.pending.ranges_of(wanted.uid()).filter(|(_, pending)| !starts(pending));
        let all = wanted.indexes_without([].into_iter());
        stuck.map(|(indexes, _)| indexes.len()).sum::<usize>() < all.iter().map(|indexes| indexes.len()).sum()
    }
}

/// Adds an endpoint. If an index has two copies, the newer one wins.
fn add(service: &mut Service, index: u32, endpoint: Endpoint) {
    let is_newer = |other: &Endpoint| other.generation < endpoint.generation;
    if service.endpoints.get(&index).is_none_or(is_newer) {
        service.endpoints.insert(index, endpoint);
    }
}

/// Returns the jobs that this job depends on.
fn dependencies(wanted: &DesiredJob) -> impl Iterator<Item = JobKey> {
    let job = wanted.job.as_ref().ok().filter(|_| !wanted.record.stopped);
    let names = job.into_iter().flat_map(|job| job.task.container.depends_on.keys());
    names.map(|name| JobKey { owner: wanted.key.owner.clone(), name: name.clone() })
}

/// Records a task's node for its stack and, if `counts` is set, its progress. Nodes use the progress to
/// evaluate `depends_on` (PROTOCOL dependencies).
fn note_task(service: &mut Service, wanted: &DesiredJob, node: NodeId, report: &Report, counts: bool) {
    let Some(condition) = reached(report.kind, report.state, report.ready) else { return };
    let uses_node = wanted.template(report.key.index).is_some_and(|task| task.container.network.is_host());
    // A single task may bind to its own name, or check it before it is ready. A service address allows neither.
    let keeps_ports =
        || report.ports.iter().all(|(name, port)| service.ports.get(name) == Some(&Some(*port)));
    if let Some(member) = service.stack.as_mut().filter(|_| uses_node)
        && (report.ports.is_empty() || member.is_single && keeps_ports())
    {
        member.node.get_or_insert(node);
    }
    if counts {
        service.reached.push(Reached { condition, node: Some(node) });
        service.reached.sort_by(|one, other| other.cmp(one));
        service.reached.dedup_by_key(|reached| reached.node);
        service.reached.truncate(2);
    }
}

/// Returns the copies in a report that other tasks can connect to.
fn members(node: NodeId, report: &Report) -> impl Iterator<Item = Member> {
    let member = Member { index: report.key.index, unnamed: false, node, address: report.address };
    let other =
        report.other_address.map(|address| Member { unnamed: true, address: Some(address), ..member });
    (report.address.is_some() || report.host_network).then_some(member).into_iter().chain(other)
}

/// Whether the job's tasks become endpoints once they are ready.
fn has_endpoints(wanted: &DesiredJob, service: &Service) -> bool {
    !service.ports.is_empty()
        || !service.published.is_empty()
        || wanted.job.as_ref().is_ok_and(|job| job.kind != Kind::Batch)
}

/// Whether nodes need to know about the job. A job with ports keeps its name after it has ended, so that its
/// clients can still start.
fn is_listed(wanted: &DesiredJob) -> bool {
    let record = &wanted.record;
    match record.is_ended() {
        true => record.run.is_none() && wanted.templates().any(|task| !task.ports.is_empty()),
        false => wanted
            .templates()
            .any(|task| task.container.network != Network::None || task.container.stack.is_some()),
    }
}

/// Builds a job's service entry without its members and endpoints.
fn without_tasks(wanted: &DesiredJob, is_awaited: bool) -> Service {
    let record = &wanted.record;
    // A run of a scheduled job has no names or ports of its own.
    let job = wanted.job.as_ref().ok().filter(|_| !record.is_ended() && record.run.is_none());
    let keeps_ports = |task: &Template| {
        task.container.container_ports.iter().all(|(name, port)| task.service_ports.get(name) == Some(port))
    };
    let stack = job.and_then(|job| {
        let stack = job.task.container.stack.clone()?;
        let aliases = job.aliases.clone();
        // The packet rules cannot change the port on the way to a task that is not ready.
        let is_single = job.count == 1 && job.scaling.is_none() && wanted.templates().all(keeps_ports);
        Some(Box::new(StackMember { stack, aliases, is_single, node: None }))
    });
    let has_succeeded = is_awaited && record.is_finished() && record.all_succeeded();
    let ports = wanted
        .templates()
        .flat_map(|task| task.ports.iter().map(|name| (name, task.service_ports.get(name).copied())));
    let ports: BTreeMap<String, Option<u16>> = ports.map(|(name, number)| (name.clone(), number)).collect();
    Service {
        job: wanted.key.clone(),
        address: record.service_address.filter(|_| record.run.is_none()),
        count: wanted.job.as_ref().map_or(0, |job| job.count),
        idle_ms: idle_ms(wanted),
        members: Vec::new(),
        is_gang: wanted.job.as_ref().is_ok_and(|job| job.gang),
        assembled: None,
        ports,
        endpoints: BTreeMap::new(),
        starting: false,
        unready_since_ms: None,
        stack,
        published: job.map(|job| record.published(job)).unwrap_or_default(),
        domains: job.into_iter().flat_map(|job| &job.domain).map(|route| route.name.clone()).collect(),
        moved_ports: wanted.moved_ports.clone(),
        groups: wanted.templates().map(|task| Group::of(&wanted.key.owner, &task.container)).collect(),
        allow: wanted.job.as_ref().map(|job| job.allow.clone()).unwrap_or_default(),
        host_network: wanted.templates().any(|task| task.container.network.is_host()),
        reached: Vec::from_iter(
            has_succeeded.then_some(Reached { condition: Condition::Succeeded, node: None }),
        ),
        canary: canary(wanted),
    }
}

/// Returns the idle time after which the job's last task sleeps. An update needs running tasks to judge a version.
fn idle_ms(wanted: &DesiredJob) -> Option<u64> {
    let job = wanted.job.as_ref().ok()?;
    let scaling = job.scaling.as_ref().filter(|scaling| scaling.min == 0)?;
    let record = &wanted.record;
    let must_run = job.count > 1 || record.is_pinned() || record.open_update().is_some();
    // A task that is about to be stopped must not be woken first.
    (!must_run || job.count == 0 || record.stopped).then_some(scaling.idle_ms)
}

/// Nodes learn the share before the new version has a ready task, so that task never gets more than its share.
fn canary(wanted: &DesiredJob) -> Option<Canary> {
    Some(Canary { version: wanted.record.update.as_ref()?.to, percent: wanted.traffic_share()? })
}

fn message(node: NodeId, session: SessionId, services: ServiceChanges) -> PlacerAction {
    let message = ToAgent { services, ..ToAgent::new(session, PlacerCommand::Heartbeat) };
    PlacerAction::Send { node, message }
}
