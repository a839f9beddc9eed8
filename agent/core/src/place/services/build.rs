//! Builds one job's entry in the service list.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    hash::{Hash, Hasher},
    mem::discriminant,
};

use model::{
    ids::{JobKey, NodeId},
    job::{Kind, Template, container::Network, network::Group, stack::Condition},
    obstacle::Infeasible,
    task::{Report, State},
    time::Now,
};
use placement::{
    intent::DesiredJob,
    plan::Pending,
    view::{NodeStatus, NodeView},
};
use wire::service::{Canary, Endpoint, Member, Reached, Service, StackMember};

use crate::{
    network::services::{endpoint, reached},
    place::Active,
};

impl Active {
    /// Builds a job's entry, or returns `None` if nodes need not know the job. `hosts` must include all nodes that
    /// report its tasks, in ascending order.
    pub(super) fn build_service(
        &self,
        job: &JobKey,
        hosts: impl Iterator<Item = NodeId>,
        is_awaited: bool,
        now: Now,
    ) -> Option<Service> {
        let wanted = self.intent.jobs.get(job)?;
        let mut service = without_tasks(wanted, is_awaited);
        let is_needed = is_awaited || is_listed(wanted);
        if is_needed {
            self.add_unreported(&mut service);
        }
        for id in hosts {
            if let Some(node) = self.view.nodes.get(&id) {
                add_reported(&mut service, wanted, id, node, is_awaited);
            }
        }
        // The tasks of a job that was stopped keep their addresses until they have ended.
        if !is_needed && service.members.iter().all(|member| member.address.is_none()) {
            return None;
        }
        // The job has run before, and may never get its data back (PROTOCOL dependencies).
        if is_awaited
            && service.reached.is_empty()
            && self.plan.pending.ranges_of(wanted.uid()).any(|(_, pending)| is_cut_off_from_data(pending))
        {
            service.reached.push(Reached { condition: Condition::Started, node: None });
        }
        service.assembled = self.plan.assembled.get(&wanted.uid()).copied();
        service.members.sort_unstable();
        // On the host network, a task is equal to that of an earlier job with the same name.
        service.members.dedup();
        if service.endpoints.is_empty() {
            service.starting = has_endpoints(wanted, &service) && self.will_start(wanted);
            let before = self.services.list.get(job).or_else(|| self.services.earlier.get(job));
            service.unready_since_ms =
                before.and_then(|before| before.unready_since_ms).or(Some(now.wall_ms));
        }
        Some(service)
    }

    /// Updates a listed entry by reading only the nodes that have changed. The result is borrowed if the entry is
    /// still correct, which is usual for the first reports after a failover.
    ///
    /// Returns `None` if the entry must be built from all its nodes. For example, an endpoint that disappears may
    /// have hidden an older copy on another node.
    pub(super) fn extend_service(&self, job: &JobKey) -> Option<Cow<'_, Service>> {
        let hosts = self.services.inputs.changed_hosts.get(job)?;
        let wanted = self.intent.jobs.get(job)?;
        let listed: &Service = self.services.list.get(job)?;
        let has_same_header = is_listed(wanted)
            && !self.services.inputs.is_awaited(job)
            && listed.stack.is_none()
            && !listed.endpoints.is_empty()
            && listed.assembled.as_ref() == self.plan.assembled.get(&wanted.uid());
        if !has_same_header {
            return None;
        }
        let mut read = Service::default();
        for id in hosts {
            add_reported(&mut read, wanted, *id, self.view.nodes.get(id)?, false);
        }
        for (index, endpoint) in &listed.endpoints {
            let expected = hosts.contains(&endpoint.node).then_some(endpoint);
            if read.endpoints.remove(index).as_ref() != expected {
                return None;
            }
        }
        read.members.extend(listed.members.iter().filter(|member| !hosts.contains(&member.node)));
        read.members.sort();
        read.members.dedup();
        if read.endpoints.is_empty() && read.members == listed.members {
            return Some(Cow::Borrowed(listed));
        }
        let mut service = listed.clone();
        service.members = read.members;
        service.endpoints.extend(read.endpoints);
        Some(Cow::Owned(service))
    }

    /// Adds the tasks that the previous placer listed on nodes that have not reported yet.
    fn add_unreported(&self, service: &mut Service) {
        let Some(earlier) = self.services.earlier.get(&service.job) else { return };
        let has_not_reported =
            |id: NodeId| self.view.nodes.get(&id).is_some_and(|node| node.status == NodeStatus::NotReported);
        service.members.extend(earlier.members.iter().filter(|member| has_not_reported(member.node)));
        let there = earlier.endpoints.iter().filter(|(_, endpoint)| has_not_reported(endpoint.node));
        there.for_each(|(index, endpoint)| add(service, *index, endpoint.clone()));
    }

    /// Whether a task of the job has a node or will get one now, also when it is being replaced.
    fn will_start(&self, wanted: &DesiredJob) -> bool {
        let stuck = self.plan.pending.ranges_of(wanted.uid()).filter(|(_, pending)| is_stuck(pending));
        let all = wanted.indexes_without([].into_iter());
        stuck.map(|(indexes, _)| indexes.len()).sum::<usize>() < all.iter().map(|indexes| indexes.len()).sum()
    }
}

/// Whether pending tasks have no prospect of starting in a moment.
pub(super) fn is_stuck(pending: &Pending) -> bool {
    !pending.obstacles.iter().any(|obstacle| {
        matches!(
            obstacle.reason,
            Infeasible::Offered
                | Infeasible::StoppingCopy { .. }
                | Infeasible::OlderJob
                | Infeasible::Handover(_)
        )
    })
}

/// Whether pending tasks wait for volumes that they cannot reach.
pub(super) fn is_cut_off_from_data(pending: &Pending) -> bool {
    pending.obstacles.iter().any(|obstacle| obstacle.reason.is_cut_off_from_data())
}

/// Returns the node's reports that count for the list.
pub(super) fn reports(node: &NodeView) -> impl Iterator<Item = &Report> {
    let is_present = matches!(node.status, NodeStatus::Live | NodeStatus::Disconnected);
    node.tasks.values().filter(move |_| is_present)
}

/// Hashes everything that [`add_reported`] reads about one task.
pub(super) fn hash_task(node: &NodeView, report: &Report, hasher: &mut impl Hasher) {
    (node.status == NodeStatus::Live, node.is_stopping(report.key, report.generation)).hash(hasher);
    (report.key, report.generation, report.version, report.since_ms).hash(hasher);
    (discriminant(&report.kind), discriminant(&report.state), report.ready).hash(hasher);
    (report.address, report.other_address, report.host_network, &report.ports).hash(hasher);
}

fn add_reported(service: &mut Service, wanted: &DesiredJob, id: NodeId, node: &NodeView, is_awaited: bool) {
    for report in reports(node).filter(|report| report.job == wanted.key) {
        if report.state.holds_resources() {
            service.members.extend(members(id, report));
        }
        let is_told_to_stop = node.is_stopping(report.key, report.generation);
        if let Some(member) = service.stack.as_mut().filter(|member| member.is_single) {
            member.is_stopping |= is_told_to_stop || report.state == State::Stopping;
        }
        if is_told_to_stop {
            continue;
        }
        if let Some(endpoint) = endpoint(id, report) {
            add(service, report.key.index, endpoint);
        }
        if (service.stack.is_some() || is_awaited) && wanted.uid() == report.key.uid {
            note_task(service, wanted, id, report, is_awaited && node.status == NodeStatus::Live);
        }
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
pub(super) fn dependencies(wanted: &DesiredJob) -> impl Iterator<Item = JobKey> {
    let job = wanted.job.as_ref().ok().filter(|_| !wanted.record.stopped);
    let names = job.into_iter().flat_map(|job| job.task.container.depends_on.keys());
    names.map(|name| JobKey { owner: wanted.key.owner.clone(), name: name.clone() })
}

/// Records a task's node for its stack and, if `counts` is set, its progress. Nodes use the progress to
/// evaluate `depends_on` (PROTOCOL dependencies).
fn note_task(service: &mut Service, wanted: &DesiredJob, node: NodeId, report: &Report, counts: bool) {
    let Some(condition) = reached(report.kind, report.state, report.ready, report.reason.as_deref()) else {
        return;
    };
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
        let is_mirrored = job.task.container.mirror_bytes().is_some();
        Some(Box::new(StackMember { stack, aliases, is_single, is_mirrored, ..StackMember::default() }))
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
        is_gang: wanted.job.as_ref().is_ok_and(|job| job.gang),
        ports,
        stack,
        published: job.map(|job| record.published(job)).unwrap_or_default(),
        hides_local_ports: job
            .is_some_and(|job| job.publish.iter().any(|port| port.is_local()) && !job.allows_workers()),
        domains: job.into_iter().flat_map(|job| &job.domain).map(|route| route.name.clone()).collect(),
        is_delegated: record.has_delegated_claims(),
        moved_ports: wanted.moved_ports.clone(),
        groups: wanted.templates().map(|task| Group::of(&wanted.key.owner, &task.container)).collect(),
        allow: wanted.job.as_ref().map(|job| job.allow.clone()).unwrap_or_default(),
        host_network: wanted.templates().any(|task| task.container.network.is_host()),
        reached: Vec::from_iter(
            has_succeeded.then_some(Reached { condition: Condition::Succeeded, node: None }),
        ),
        canary: canary(wanted),
        ..Service::default()
    }
}

/// Returns the idle time after which the job's last task sleeps. An update needs running tasks to judge a version.
fn idle_ms(wanted: &DesiredJob) -> Option<u64> {
    let job = wanted.job.as_ref().ok()?;
    if job.count == 0 && wanted.record.is_pinned() {
        // A pinned job has no range here, but `None` would wake its task just before the stop.
        return Some(model::job::scaling::DEFAULT_IDLE_MS);
    }
    let scaling = job.scaling.as_ref().filter(|scaling| scaling.min == 0)?;
    let record = &wanted.record;
    let must_run = job.count > 1 || record.open_update().is_some();
    // A task that is about to be stopped must not be woken first.
    (!must_run || record.stopped).then_some(scaling.idle_ms)
}

/// Nodes learn the share before the new version has a ready task, so that task never gets more than its share.
fn canary(wanted: &DesiredJob) -> Option<Canary> {
    Some(Canary { version: wanted.record.update.as_ref()?.to, percent: wanted.traffic_share()? })
}
