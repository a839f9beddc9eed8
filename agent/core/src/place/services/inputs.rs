//! Finds the jobs whose entries in the service list must be rebuilt.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher},
};

use model::ids::{Generation, JobKey, NodeId, Uid};
use placement::{
    intent::Intent,
    plan::Plan,
    view::{NodeStatus, NodeView, View},
};

use super::build::{dependencies, hash_task, is_cut_off_from_data, is_stuck, reports};
use crate::network::services::ServiceList;

/// A summary of what the list was built from.
#[derive(Debug, Default)]
pub(super) struct Inputs {
    /// The jobs whose inputs have changed.
    pub(super) stale: BTreeSet<JobKey>,
    /// The nodes whose tasks have changed since a job's entry was listed. A job is absent if the ledger or the
    /// earlier list has affected it since.
    pub(super) changed_hosts: BTreeMap<JobKey, BTreeSet<NodeId>>,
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
    pub(super) fn hosts(&self, job: &JobKey) -> impl Iterator<Item = NodeId> {
        self.hosts.get(job).into_iter().flatten().copied()
    }

    pub(super) fn is_awaited(&self, job: &JobKey) -> bool {
        self.dependents.contains_key(job)
    }

    /// Notes the tasks on nodes that have not reported, so that a node's first report or its loss rebuilds their jobs.
    pub(super) fn read_earlier(&mut self, earlier: &ServiceList, view: &View) {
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
    pub(super) fn read_node(&mut self, id: NodeId, node: Option<&NodeView>) {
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
    pub(super) fn read_job(&mut self, job: &JobKey, intent: &Intent) {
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

    pub(super) fn read_plan(&mut self, plan: &Plan, intent: &Intent) {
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
