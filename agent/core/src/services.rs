//! The list of services that every node keeps: which jobs have ports, and where their ready tasks listen.
//!
//! The placer sends each node what has changed. When a session opens, the node sends digests of the parts of its list, and
//! the placer sends only the parts that differ: after a change of placer that is almost nothing.

pub mod closed;
pub mod routes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use model::{
    ids::{JobKey, NodeId},
    job::stack::Condition,
    task::{Report, State},
};
use serde::{Deserialize, Serialize};
use wire::service::{Endpoint, Service, ServiceChanges};

/// Number of parts that are compared by digest.
const PARTS: u32 = 64;
/// The approximate maximum number of services and endpoints in one message. Each takes 200 bytes, and a job
/// can have up to 10,000 endpoints.
const MAX_ENTRIES: usize = 20_000;
/// A service with this many endpoints gains new ones at most once per [`GROWTH_INTERVAL_MS`]. Otherwise, each
/// task of a large job that becomes ready would make every node receive all endpoints and rewrite its packet
/// rules.
const MANY_ENDPOINTS: usize = 8;
pub(crate) const GROWTH_INTERVAL_MS: u64 = 100;

/// All services of the cell, by job. Clones share their contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceList(BTreeMap<JobKey, Arc<Service>>);

impl ServiceList {
    pub fn get(&self, job: &JobKey) -> Option<&Arc<Service>> {
        self.0.get(job)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.0.values()
    }

    /// Applies changes from the placer. Parts that are marked as complete are replaced entirely.
    pub fn apply(&mut self, changes: ServiceChanges) {
        let ServiceChanges { changed, removed, complete, lost_nodes: _ } = changes;
        if !complete.is_empty() {
            self.0.retain(|job, _| !complete.contains(&part(job)));
        }
        self.0.extend(changed.into_iter().map(|service| (service.job.clone(), Arc::new(service))));
        removed.iter().for_each(|job| _ = self.0.remove(job));
    }

    /// Replaces the contents with `newer`, and returns the changes. Unchanged services keep their `Arc`.
    pub fn update(&mut self, newer: BTreeMap<JobKey, Service>) -> ServiceChanges {
        let mut changes = ServiceChanges::default();
        changes.removed.extend(self.0.keys().filter(|job| !newer.contains_key(job)).cloned());
        let differs =
            |(job, service): &(JobKey, Service)| self.0.get(job).is_none_or(|old| **old != *service);
        changes.changed.extend(newer.into_iter().filter(differs).map(|(_, service)| service));
        self.apply(changes.clone());
        changes
    }

    /// Returns the current version of a service if it has many endpoints and `newer` only adds more.
    pub(crate) fn before_growth(&self, newer: &Service) -> Option<Service> {
        let old = self
            .get(&newer.job)
            .filter(|old| (MANY_ENDPOINTS..newer.endpoints.len()).contains(&old.endpoints.len()))?;
        let mut before = newer.clone();
        before.endpoints.retain(|index, _| old.endpoints.contains_key(index));
        (before == **old).then_some(before)
    }

    /// Returns whether `newer` differs from this list at most by additional endpoints of large services.
    pub fn only_grows_to(&self, newer: &ServiceList) -> bool {
        let grows =
            |(old, new): (&Arc<Service>, &Arc<Service>)| old == new || self.before_growth(new).is_some();
        self.0.keys().eq(newer.0.keys()) && self.iter().zip(newer.iter()).all(grows)
    }

    /// A digest of each part.
    pub fn digests(&self) -> Vec<u32> {
        let mut digests = vec![0u32; PARTS as usize];
        for (job, service) in &self.0 {
            let text = serde_json::to_vec(&**service).unwrap_or_default();
            if let Some(digest) = digests.get_mut(part(job) as usize) {
                // A sum does not depend on the order.
                *digest = digest.wrapping_add(fnv1a(&text));
            }
        }
        digests
    }

    /// Returns the messages that update a node with the given `digests`. `own` has this list's digests, which
    /// the caller caches because computing them scans the whole list.
    pub(crate) fn missing(&self, own: &[u32], digests: &[u32]) -> Vec<ServiceChanges> {
        let entries_of = |service: &Service| {
            // Two additional ports are no larger than one entry.
            let endpoints = service.endpoints.values().map(|endpoint| 1 + endpoint.ports.len() / 2);
            let aliases = service.stack.as_ref().map_or(0, |member| 2 * member.aliases.len());
            let ports = service.ports.len() + service.published.len() + service.moved_ports.len();
            1 + aliases + ports / 2 + endpoints.sum::<usize>()
        };
        let mut messages: Vec<ServiceChanges> = Vec::new();
        let mut entries = 0;
        for (number, _) in (0..PARTS).zip(own).filter(|(n, own)| digests.get(*n as usize) != Some(*own)) {
            let services =
                || self.0.iter().filter(|(job, _)| part(job) == number).map(|(_, service)| service);
            // Keep a part in a single message if it fits, so that none of its services is temporarily
            // missing.
            let whole: usize = services().map(|service| entries_of(service)).sum();
            let mut last = messages.pop_if(|_| entries + whole <= MAX_ENTRIES).unwrap_or_else(|| {
                entries = 0;
                ServiceChanges::default()
            });
            last.complete.push(number);
            for service in services() {
                if entries > 0 && entries + entries_of(service) > MAX_ENTRIES {
                    messages.push(std::mem::take(&mut last));
                    entries = 0;
                }
                last.changed.push((**service).clone());
                entries += entries_of(service);
            }
            messages.push(last);
        }
        messages
    }
}

impl FromIterator<Service> for ServiceList {
    fn from_iter<I: IntoIterator<Item = Service>>(services: I) -> Self {
        ServiceList(services.into_iter().map(|service| (service.job.clone(), Arc::new(service))).collect())
    }
}

/// A node's view of services: the placer's list, plus fresher information about the node's own tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalServices {
    pub list: Arc<ServiceList>,
    /// The node's own ready tasks with ports.
    pub own: BTreeMap<(JobKey, u32), Endpoint>,
    /// The node's ports that were assigned to tasks which do not run yet.
    pub assigned: BTreeSet<u16>,
    /// The ports of all tasks of the node, and whether each is to be closed.
    pub ports: BTreeMap<u16, bool>,
    /// The node's DNS clients: the owner and stack of each task, and its address if it is on a private
    /// network.
    pub clients: BTreeSet<(String, Option<String>, Option<Ipv4Addr>)>,
    /// How many times a placer has reported each node as gone.
    pub losses: BTreeMap<NodeId, u32>,
}

/// Returns where a task listens, or `None` if it is not ready or has no ports.
pub fn endpoint(node: NodeId, report: &Report) -> Option<Endpoint> {
    let Report { generation, version, since_ms, .. } = *report;
    let serves = report.ready && !report.ports.is_empty();
    serves.then(|| Endpoint { node, generation, version, ports: report.ports.clone(), since_ms })
}

/// Returns the `depends_on` condition that a task has reached.
pub(crate) fn reached(state: State, is_ready: bool) -> Option<Condition> {
    (state == State::Running).then_some(if is_ready { Condition::Ready } else { Condition::Started })
}

/// The services as they are stored, for the next agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredServices {
    pub services: Vec<Service>,
}

fn part(job: &JobKey) -> u32 {
    fnv1a(job.to_string().as_bytes()) % PARTS
}

/// The hash function FNV-1a: the same on all nodes and in all versions. (Fowler, Noll, Vo.)
fn fnv1a(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::ids::{Generation, Version};

    use super::*;

    fn service(name: String, endpoints: u32) -> Service {
        let endpoint = |n: u32| Endpoint {
            node: NodeId(u64::MAX - u64::from(n)),
            generation: Generation { cell: 1, activation: 100, seq: u64::from(n) },
            version: Version { cell: 1, number: 100 },
            ports: [("http".to_string(), 20_000)].into(),
            since_ms: 1_777_896_000_000,
        };
        Service {
            job: JobKey { owner: "ann".into(), name },
            address: Some(7),
            ports: [("http".to_string(), Some(80))].into(),
            endpoints: (0..endpoints).map(|n| (n, endpoint(n))).collect(),
            starting: false,
            unready_since_ms: None,
            stack: None,
            published: Vec::new(),
            moved_ports: Vec::new(),
            closed: true,
            reached: Vec::new(),
        }
    }

    #[test]
    #[ignore = "slow: run by make long"]
    fn a_list_of_any_size_is_sent_in_messages_that_are_small_enough() {
        /// The maximum size of a `gossip` frame.
        const MAX_BYTES: usize = 8 << 20;
        let ports: BTreeMap<_, _> = (0..3_200).map(|n| (format!("p{n:062}"), None)).collect();
        let wide = (0..40).map(|n| Service { ports: ports.clone(), ..service(format!("job{n}"), 0) });
        let wide: ServiceList = wide.collect();
        for message in wide.missing(&wide.digests(), &[]) {
            assert!(serde_json::to_vec(&message).unwrap().len() < MAX_BYTES);
        }
        for (jobs, endpoints, most) in [(0, 0, 0), (3_000, 3, 1), (30, 10_000, 30), (200, 1_000, 16)] {
            let list: ServiceList = (0..jobs).map(|n| service(format!("job{n}"), endpoints)).collect();
            let mut node: ServiceList =
                [service("stopped".into(), 1), service("job1".into(), 1)].into_iter().collect();
            let messages = list.missing(&list.digests(), &node.digests());
            assert!(messages.len() <= most.max(1), "{jobs} jobs: {} messages", messages.len());
            for message in messages {
                let bytes = serde_json::to_vec(&message).unwrap().len();
                assert!(bytes < MAX_BYTES, "{jobs} jobs of {endpoints} tasks: {bytes} bytes");
                node.apply(message);
            }
            assert!(node == list, "{jobs} jobs of {endpoints} tasks");
            assert_eq!(list.missing(&list.digests(), &node.digests()), []);
        }
    }
}
