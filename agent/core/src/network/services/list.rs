//! The service list, and the two ways to bring a copy up to date: by the changes since a known state, or by the
//! parts whose digests differ.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    sync::{Arc, OnceLock},
};

use model::{
    ids::{JobKey, NodeId},
    util::shared_map::SharedMap,
};
use wire::service::{Endpoint, Member, Service, ServiceChanges, TaskChanges};

/// Number of parts that are compared by digest.
const PARTS: u32 = 64;
/// The approximate maximum number of services and endpoints in one message. Each takes 200 bytes, and a job
/// can have up to 10,000 endpoints.
const MAX_ENTRIES: usize = 20_000;
/// A service with this many endpoints gains new ones at most once per [`GROWTH_INTERVAL_MS`]. Otherwise, each
/// task of a large job that becomes ready would make every node receive all endpoints and rewrite its packet
/// rules.
pub(super) const MANY_ENDPOINTS: usize = 8;
pub(crate) const GROWTH_INTERVAL_MS: u64 = 100;

/// All services of the cell, by job. Clones share their contents.
#[derive(Debug, Clone, Default)]
pub struct ServiceList(SharedMap<JobKey, Listed>);

#[derive(Debug, Clone)]
struct Listed {
    service: Arc<Service>,
    part: u32,
    /// Computed on first use, because that serializes the service.
    digest: OnceLock<u32>,
}

/// The contents of one message of a full copy.
#[derive(Default)]
struct Batch {
    complete: Vec<u32>,
    services: Vec<Arc<Service>>,
    entries: usize,
}

impl ServiceList {
    pub fn get(&self, job: &JobKey) -> Option<&Arc<Service>> {
        self.0.get(job).map(|listed| &listed.service)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.0.values().map(|listed| &listed.service)
    }

    /// Returns the node of each of a job's members.
    pub(super) fn hosts(&self, job: &JobKey) -> impl Iterator<Item = NodeId> {
        self.get(job).into_iter().flat_map(|service| &service.members).map(|member| member.node)
    }

    /// Adds or replaces a service. An unchanged service keeps its `Arc`.
    pub(crate) fn insert(&mut self, service: Service) {
        if self.get(&service.job).is_none_or(|old| **old != service) {
            let job = service.job.clone();
            let part = fnv1a(job.to_string().as_bytes()) % PARTS;
            self.0.insert(job, Listed { service: Arc::new(service), part, digest: OnceLock::new() });
        }
    }

    pub(crate) fn remove(&mut self, job: &JobKey) {
        self.0.remove(job);
    }

    /// Returns the jobs that may differ from `old`, an earlier clone, without visiting the other jobs.
    pub fn changed_jobs<'a>(&'a self, old: &'a ServiceList) -> impl Iterator<Item = &'a JobKey> {
        self.0.changes_since(&old.0).into_iter().map(|(job, ..)| job)
    }

    /// Applies one message. Parts that are marked as complete are replaced entirely.
    pub fn apply(&mut self, changes: ServiceChanges) {
        let ServiceChanges { changed, tasks, mut removed, complete, .. } = changes;
        if !complete.is_empty() {
            let kept: BTreeSet<&JobKey> = changed.iter().map(|service| &service.job).collect();
            let replaced = self.0.iter().filter(|(_, listed)| complete.contains(&listed.part));
            removed.extend(replaced.map(|(job, _)| job).filter(|job| !kept.contains(job)).cloned());
        }
        changed.into_iter().for_each(|service| self.insert(service));
        for changes in tasks {
            let Some(listed) = self.0.get_mut(&changes.job) else { continue };
            listed.digest = OnceLock::new();
            apply_tasks(Arc::make_mut(&mut listed.service), changes);
        }
        removed.iter().for_each(|job| self.remove(job));
    }

    /// Returns the messages that turn `old` into this list.
    pub(crate) fn changes_since(&self, old: &ServiceList) -> Vec<ServiceChanges> {
        let mut messages = Vec::new();
        let mut last = ServiceChanges::default();
        let mut entries = 0;
        for job in self.changed_jobs(old) {
            let mut one = ServiceChanges::default();
            match (old.get(job), self.get(job)) {
                (was, is) if was == is => continue,
                (Some(was), Some(is)) if was.members.len() >= MANY_ENDPOINTS => {
                    one.tasks.push(task_changes(was, is))
                }
                (_, Some(is)) => one.changed.push((**is).clone()),
                (_, None) => one.removed.push(job.clone()),
            }
            let added = message_entries(&one);
            if entries > 0 && entries + added > MAX_ENTRIES {
                messages.push(take(&mut last));
                entries = 0;
            }
            entries += added;
            last.changed.extend(one.changed);
            last.tasks.extend(one.tasks);
            last.removed.extend(one.removed);
        }
        messages.extend((entries > 0).then_some(last));
        messages
    }

    /// Returns the current version of a large service if `newer` can wait for a moment: it only has other members
    /// or, if there are many endpoints already, more of them.
    pub(crate) fn before_growth(&self, newer: &Service) -> Option<&Service> {
        let old = self.get(&newer.job)?;
        let can_wait = match old.endpoints.len() >= MANY_ENDPOINTS {
            true => {
                old.endpoints.iter().all(|(index, endpoint)| newer.endpoints.get(index) == Some(endpoint))
            }
            false => old.members.len() >= MANY_ENDPOINTS && old.endpoints == newer.endpoints,
        };
        (can_wait && **old != *newer && old.header() == newer.header()).then_some(old)
    }

    /// Returns whether `newer` differs from this list at most by additional endpoints of large services.
    pub fn only_grows_to(&self, newer: &ServiceList) -> bool {
        newer.changed_jobs(self).all(|job| {
            newer.get(job).is_some_and(|new| self.get(job) == Some(new) || self.before_growth(new).is_some())
        })
    }

    /// A digest of each part.
    pub fn digests(&self) -> Vec<u32> {
        let mut digests = vec![0u32; PARTS as usize];
        for Listed { service, part, digest } in self.0.values() {
            let digest = digest.get_or_init(|| fnv1a(&serde_json::to_vec(&**service).unwrap_or_default()));
            if let Some(sum) = digests.get_mut(*part as usize) {
                // A sum does not depend on the order.
                *sum = sum.wrapping_add(*digest);
            }
        }
        digests
    }

    /// Returns the messages that update a node with the given `digests`. Each message is built on demand, so a
    /// slow receiver does not hold a whole copy in the sender's memory.
    pub(crate) fn missing(&self, digests: &[u32]) -> impl Iterator<Item = ServiceChanges> + use<> {
        let differing =
            (0..PARTS).zip(self.digests()).filter(|(n, own)| digests.get(*n as usize) != Some(own));
        let mut parts: BTreeMap<u32, Vec<Arc<Service>>> = differing.map(|(n, _)| (n, Vec::new())).collect();
        for listed in self.0.values() {
            parts.entry(listed.part).and_modify(|services| services.push(listed.service.clone()));
        }
        let mut batches: Vec<Batch> = Vec::new();
        for (number, services) in parts {
            // Keep a part in a single message if it fits, so that none of its services is temporarily
            // missing.
            let whole: usize = services.iter().map(|service| service_entries(service)).sum();
            let mut last = batches.pop_if(|last| last.entries + whole <= MAX_ENTRIES).unwrap_or_default();
            last.complete.push(number);
            for service in services {
                let added = service_entries(&service);
                if last.entries > 0 && last.entries + added > MAX_ENTRIES {
                    batches.push(take(&mut last));
                }
                last.services.push(service);
                last.entries += added;
            }
            batches.push(last);
        }
        batches.into_iter().map(|batch| ServiceChanges {
            changed: batch.services.into_iter().map(Arc::unwrap_or_clone).collect(),
            complete: batch.complete,
            ..ServiceChanges::default()
        })
    }
}

impl PartialEq for ServiceList {
    fn eq(&self, other: &Self) -> bool {
        self.changed_jobs(other).all(|job| self.get(job) == other.get(job))
    }
}

impl Eq for ServiceList {}

impl FromIterator<Service> for ServiceList {
    fn from_iter<I: IntoIterator<Item = Service>>(services: I) -> Self {
        let mut list = ServiceList::default();
        services.into_iter().for_each(|service| list.insert(service));
        list
    }
}

fn task_changes(old: &Service, new: &Service) -> TaskChanges {
    let only_in = |one: &[Member], other: &[Member]| {
        one.iter().filter(|member| other.binary_search(member).is_err()).copied().collect()
    };
    let ready = new.endpoints.iter().filter(|(index, endpoint)| old.endpoints.get(*index) != Some(*endpoint));
    TaskChanges {
        job: new.job.clone(),
        header: Some(new.header()).filter(|header| *header != old.header()).map(Box::new),
        joined: only_in(&new.members, &old.members),
        left: only_in(&old.members, &new.members),
        ready: ready.map(|(index, endpoint)| (*index, endpoint.clone())).collect(),
        unready: old.endpoints.keys().filter(|index| !new.endpoints.contains_key(index)).copied().collect(),
    }
}

fn apply_tasks(service: &mut Service, changes: TaskChanges) {
    let TaskChanges { job: _, header, joined, left, ready, unready } = changes;
    if let Some(header) = header {
        *service = Service {
            members: take(&mut service.members),
            endpoints: take(&mut service.endpoints),
            ..*header
        };
    }
    service.members.retain(|member| left.binary_search(member).is_err());
    service.members.extend(joined);
    service.members.sort();
    service.members.dedup();
    service.endpoints.extend(ready);
    unready.iter().for_each(|index| _ = service.endpoints.remove(index));
}

/// Estimates the size of a message, in the unit of [`MAX_ENTRIES`].
pub(super) fn message_entries(message: &ServiceChanges) -> usize {
    let tasks = message.tasks.iter().map(|tasks| {
        tasks.header.as_deref().map_or(1, service_entries)
            + (tasks.joined.len() + tasks.left.len() + tasks.unready.len()) / 2
            + endpoint_entries(&tasks.ready)
    });
    message.changed.iter().map(service_entries).chain(tasks).sum::<usize>() + message.removed.len()
}

fn service_entries(service: &Service) -> usize {
    let aliases = service.stack.as_ref().map_or(0, |member| 2 * member.aliases.len());
    let ports = service.ports.len() + service.published.len() + service.moved_ports.len();
    let policy = service.allow.len() + service.groups.iter().map(|group| group.networks.len()).sum::<usize>();
    1 + aliases
        + 2 * service.domains.len()
        + policy
        + (ports + service.members.len()) / 2
        + endpoint_entries(&service.endpoints)
}

fn endpoint_entries(endpoints: &BTreeMap<u32, Endpoint>) -> usize {
    // Two additional ports are no larger than one entry.
    endpoints.values().map(|endpoint| 1 + endpoint.ports.len() / 2).sum()
}

/// The hash function FNV-1a: the same on all nodes and in all versions. (Fowler, Noll, Vo.)
fn fnv1a(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::Ipv4Addr;

    use model::ids::{Generation, Version};

    use super::*;
    use crate::network::services::fixtures;

    fn service(name: String, endpoints: u32) -> Service {
        let endpoint = |n: u32| Endpoint {
            node: NodeId(u64::MAX - u64::from(n)),
            generation: Generation { cell: 1, activation: 100, seq: u64::from(n) },
            version: Version { cell: 1, number: 100 },
            address: Some(Ipv4Addr::new(10, 100, 100, 100)),
            ports: [("http".to_string(), 20_000)].into(),
            since_ms: 1_777_896_000_000,
        };
        Service {
            job: JobKey { owner: "ann".into(), name },
            address: Some(7),
            ports: [("http".to_string(), Some(80))].into(),
            endpoints: (0..endpoints).map(|n| (n, endpoint(n))).collect(),
            ..Service::default()
        }
    }

    #[test]
    fn only_the_changed_tasks_of_a_large_service_are_sent() {
        let old = fixtures::service(&Vec::from_iter((2..12).map(|host| (2, host))));
        let mut new = fixtures::service(&Vec::from_iter((3..13).map(|host| (2, host))));
        new.endpoints.get_mut(&5).unwrap().since_ms = 1;
        new.count += 1;
        let mut node = ServiceList::from_iter([old.clone()]);
        let placer = ServiceList::from_iter([new.clone()]);
        let changes = placer.changes_since(&node).remove(0);
        let tasks = TaskChanges {
            job: new.job.clone(),
            header: Some(Box::new(new.header())),
            joined: vec![new.members[9]],
            left: vec![old.members[0]],
            ready: [5, 12].map(|index| (index, new.endpoints[&index].clone())).into(),
            unready: vec![2],
        };
        assert_eq!(changes, ServiceChanges { tasks: vec![tasks], ..ServiceChanges::default() });
        node.apply(changes);
        assert_eq!(node, placer);
    }

    #[test]
    fn new_tasks_of_a_large_service_can_wait_but_not_its_first_endpoints_or_one_that_leaves() {
        let with = |members: u8, ready: u32| {
            let mut service = fixtures::service(&Vec::from_iter((0..members).map(|host| (2, host))));
            service.endpoints.retain(|index, _| *index < ready);
            service
        };
        let can_wait =
            |old: Service, new: Service| ServiceList::from_iter([old]).before_growth(&new).is_some();
        assert!(can_wait(with(8, 0), with(9, 0)));
        assert!(can_wait(with(9, 8), with(9, 9)));
        assert!(!can_wait(with(7, 0), with(8, 0)));
        assert!(!can_wait(with(9, 0), with(9, 1)));
        assert!(!can_wait(with(9, 9), with(9, 8)));
    }

    #[test]
    #[ignore = "slow: run by make long"]
    fn a_list_of_any_size_is_sent_in_messages_that_are_small_enough() {
        /// The maximum size of a `gossip` frame.
        const MAX_BYTES: usize = 8 << 20;
        let ports: BTreeMap<_, _> = (0..3_200).map(|n| (format!("p{n:062}"), None)).collect();
        let wide = (0..40).map(|n| Service { ports: ports.clone(), ..service(format!("job{n}"), 0) });
        let wide: ServiceList = wide.collect();
        for message in wide.missing(&[]).chain(wide.changes_since(&ServiceList::default())) {
            assert!(serde_json::to_vec(&message).unwrap().len() < MAX_BYTES);
        }
        for (jobs, endpoints, most) in [(0, 0, 0), (3_000, 3, 1), (30, 10_000, 30), (200, 1_000, 16)] {
            let list: ServiceList = (0..jobs).map(|n| service(format!("job{n}"), endpoints)).collect();
            let mut node: ServiceList =
                [service("stopped".into(), 1), service("job1".into(), 1)].into_iter().collect();
            let messages: Vec<_> = list.missing(&node.digests()).collect();
            assert!(messages.len() <= most.max(1), "{jobs} jobs: {} messages", messages.len());
            for message in messages {
                let bytes = serde_json::to_vec(&message).unwrap().len();
                assert!(bytes < MAX_BYTES, "{jobs} jobs of {endpoints} tasks: {bytes} bytes");
                node.apply(message);
            }
            assert!(node == list, "{jobs} jobs of {endpoints} tasks");
            assert_eq!(list.missing(&node.digests()).count(), 0);
        }
    }
}
