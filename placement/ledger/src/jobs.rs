//! The jobs in the ledger, and the commands that submit, update and end them.

pub(crate) mod autoscale;
pub(crate) mod change;
pub(crate) mod current_document;
pub(crate) mod gang;
pub(crate) mod index;
pub(crate) mod leases;
pub(crate) mod one_off;
pub(crate) mod origin;
pub(crate) mod record;
pub(crate) mod schedule;
pub(crate) mod share;
pub(crate) mod stored_document;
pub(crate) mod submit_all;
pub(crate) mod summary;
pub(crate) mod system;
pub(crate) mod update;

// Service addresses. Each job has a number that maps to an IPv4 address in the cell's range. Connections to
// that address are routed to the job's ready tasks.
//
// Programs can cache an address for as long as they run. A job therefore keeps its number even if it is
// stopped and run again, and a deleted job's number is reused only after all the others.

/// The highest usable number. 0 and 65,535 would be the network and broadcast addresses.
const LAST: u16 = u16::MAX - 1;

impl Ledger {
    /// The number for a new job with this key. None if all are in use.
    pub(crate) fn assign_service_address(&mut self, key: &JobKey) -> Option<u16> {
        let earlier = self.jobs.get(key).and_then(|job| job.service_address);
        earlier.or_else(|| self.next_service_address())
    }

    fn next_service_address(&mut self) -> Option<u16> {
        let last = self.last_service_address;
        let used = &self.update_index().addresses;
        if used.len() >= usize::from(LAST) {
            return None;
        }
        let mut candidates = (last.saturating_add(1)..=LAST).chain(1..=last.min(LAST));
        let number = candidates.find(|number| !used.contains_key(number))?;
        self.last_service_address = number;
        Some(number)
    }
}

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use model::{
    change::growth,
    error::Refusal,
    ids::{JobKey, Principal},
    job::{Job, Kind, document::StoredJob, domain::Route, stack::Published},
    obstacle::{format_amount, resource_name},
    resources::Resources,
    util::fnv::fnv1a,
};
use serde_json::Value;

use crate::{JobRecord, Ledger, VersionRecord};

// Routing to ports whose number changes between two versions of a job (PROTOCOL published-ports).
//
// `publish` and `domain` belong to the job, whereas ports belong to a version. During an update and after a
// rollback, they can therefore target a port that the old tasks do not have.

impl JobRecord {
    /// Pairs each moved target of a published port or domain with the port that the old version uses instead.
    /// `job` is the current document.
    pub fn moved_ports(&self, job: &Job) -> Vec<(u16, u16)> {
        if self.versions.len() < 2 || job.publish.is_empty() && job.domain.is_empty() {
            return Vec::new();
        }
        let old = self.rollback_target().or_else(|| self.version_record(self.version));
        let Some(old) = old.and_then(VersionRecord::job) else { return Vec::new() };
        let published = job.publish.iter().map(|new| {
            let same = old.publish.iter().find(|old| (old.key(), old.address) == (new.key(), new.address));
            // A chosen port belongs to its target, so it never moves.
            let same = same.filter(|_| !new.wants_free_port());
            (new.target, same.map(|old| old.target))
        });
        let routed = job.domain.iter().filter_map(|new| Some((new.port_of(&job.task)?, port_in(&old, new))));
        let all: BTreeSet<_> = published.chain(routed).filter(|(new, _)| !old.has_port(*new)).collect();
        // All routes to the new port must have targeted the same old port. Otherwise clients could reach a
        // port that was closed to them.
        let unique = all.iter().filter(|(new, _)| all.iter().filter(|(other, _)| other == new).count() == 1);
        let moved = unique.filter_map(|&(new, old)| Some((new, old?)));
        // An undeclared target is the same port in every version.
        let is_declared = |port: u16| job.has_port(port) || self.newest_version_has_port(port);
        moved.filter(|&(new, earlier)| is_declared(new) && old.has_port(earlier)).collect()
    }

    /// Whether the version that was submitted last declares this port, even if it was rolled back.
    pub fn newest_version_has_port(&self, port: u16) -> bool {
        self.versions.last().and_then(VersionRecord::job).is_some_and(|job| job.has_port(port))
    }

    /// Returns a route's target port. After a rollback, this may be the port with which the old version was
    /// submitted.
    pub(crate) fn port_of_route(&self, job: &Job, route: &Route) -> Option<u16> {
        route.port_of(&job.task).or_else(|| port_in(&*self.version_record(self.version)?.job()?, route))
    }
}

fn port_in(job: &Job, route: &Route) -> Option<u16> {
    route.port_of(&job.task).or_else(|| job.domain.iter().find(|own| own.is_same(route))?.port_of(&job.task))
}

// Checks at submission that jobs fit into their alloc sets. The planner does not rely on it: a set may be stopped later.

/// Maximum number of active jobs in one alloc set.
const MAX_JOBS_IN_SET: usize = 64;

impl Ledger {
    /// Checks the alloc sets affected by the new versions of these jobs. Each job is paired with its record
    /// from before the entry.
    pub(crate) fn check_allocs(&self, jobs: &[(&JobKey, Option<Arc<JobRecord>>)]) -> Result<(), Refusal> {
        let mut sets = BTreeSet::new();
        for (key, before) in jobs {
            let Some(record) = self.jobs.get(*key) else { continue };
            let before = before.as_ref().filter(|before| before.uid == record.uid);
            if before.is_some_and(|before| before.version == record.version) {
                continue;
            }
            if let Some(name) = record.stored().alloc() {
                sets.insert(JobKey { owner: key.owner.clone(), name: name.into() });
            } else if record.stored().is_alloc_set() {
                let band = |record: &JobRecord| record.job().ok().map(|job| job.band);
                if before.is_some_and(|before| band(before) != band(record)) {
                    let hint = format!("`covey stop {key}`, then run it again");
                    let message = format_args!("the band of the alloc set {key} cannot change");
                    return Err(Refusal::conflict(message, &hint));
                }
                if let Some(before) = before {
                    self.check_shrinking(key, &*before.job()?, &*record.job()?)?;
                }
                sets.insert((*key).clone());
            }
        }
        sets.iter().try_for_each(|set| self.check_set(set))
    }

    /// The alloc set for which the tasks of a job wait, if it exists.
    pub(crate) fn alloc_set_of(&self, job: &JobKey) -> Option<JobKey> {
        let name = self.jobs.get(job).filter(|record| !record.is_ended())?.stored().alloc()?;
        let set = JobKey { owner: job.owner.clone(), name: name.into() };
        self.jobs.get(&set)?.stored().is_alloc_set().then_some(set)
    }

    /// Refuses to shrink an alloc set that counts against a quota. An alloc keeps its old size while its
    /// tasks need it or the new version fits nowhere. The ledger cannot tell how long that lasts, so it would
    /// release quota that is still in use.
    fn check_shrinking(&self, key: &JobKey, old: &Job, new: &Job) -> Result<(), Refusal> {
        let Some(quota) = self.quotas.get(&key.owner).and_then(|bands| bands.get(&old.band)) else {
            return Ok(());
        };
        let shrinks = |name: &&String| new.task.request.get(name) < old.task.request.get(name);
        let Some(name) = quota.limits.0.keys().find(shrinks) else { return Ok(()) };
        let message = format!(
            "{}: the allocs of {key} count against a quota, so they cannot shrink while they run",
            resource_name(name)
        );
        Err(Refusal::conflict(message, &format!("`covey stop {key}`, then run it again")))
    }

    fn check_set(&self, key: &JobKey) -> Result<(), Refusal> {
        let parse = |record: &Arc<JobRecord>| (!record.is_ended()).then(|| record.job().ok())?;
        let Some(set) = self.jobs.get(key).and_then(parse).filter(|set| set.kind == Kind::Alloc) else {
            let hint =
                "run a job of this name with kind = \"alloc\" first, or both together: covey run FILE FILE";
            return Err(Refusal::invalid(format_args!("there is no running alloc set {key}")).with_hint(hint));
        };
        let records = self.jobs_of(&key.owner).map(|(_, record)| record);
        let inside = records.filter(|record| record.stored().alloc() == Some(key.name.as_str()));
        let jobs: Vec<Arc<Job>> = inside.filter_map(parse).take(MAX_JOBS_IN_SET + 1).collect();
        if jobs.len() > MAX_JOBS_IN_SET {
            return Err(Refusal::invalid(format_args!(
                "the alloc set {key} can have at most {MAX_JOBS_IN_SET} jobs"
            )));
        }
        if let Some(job) = jobs.iter().find(|job| job.band != set.band || job.priority > set.priority) {
            let band = job.band;
            let priority = job.priority;
            let set_band = set.band;
            let set_priority = set.priority;
            let message = format_args!(
                "{} has band {band} and priority {priority}, but its alloc set {} has band {set_band} and priority {set_priority}",
                job.name, set.name
            );
            let hint = "a job needs the band of its alloc set, and at most its priority";
            return Err(Refusal::invalid(message).with_hint(hint));
        }
        let needed = required_resources(&jobs);
        let Some((resource, needed, held)) = set.task.request.first_shortage(&needed) else { return Ok(()) };
        // Deduplicate, because scheduled runs share their schedule's name.
        let names: BTreeSet<&str> = jobs.iter().map(|job| job.name.as_str()).collect();
        let names = Vec::from_iter(names).join(", ");
        let needed = format_amount(resource, needed);
        let held = format_amount(resource, held);
        let message = format!(
            "{}: an alloc of {} holds {held}, but its tasks ({names}) need {needed}",
            resource_name(resource),
            set.name
        );
        Err(Refusal::invalid(message)
            .with_hint("make the alloc set larger, or write lower limits for its jobs"))
    }
}

/// Returns the resources that an alloc needs: the largest task of each service, plus the single largest batch
/// task, since batch tasks can run in turn.
fn required_resources(jobs: &[Arc<Job>]) -> Resources {
    let mut sum = Resources::default();
    let mut batch = Resources::default();
    for job in jobs {
        let mut service = Resources::default();
        let largest = if job.kind == Kind::Batch { &mut batch } else { &mut service };
        let mut tasks: Vec<_> = job.templates().map(|task| &task.request).collect();
        tasks.dedup();
        tasks.into_iter().for_each(|limit| largest.add(&growth(largest, limit)));
        sum.add(&service);
    }
    sum.add(&batch);
    sum
}

// A published port belongs to one job of the cell (PROTOCOL published-ports). If a job names no port, the
// ledger chooses one.

/// Limited because each published port needs a socket and packet rules on every node.
const MAX_PUBLISHED_IN_CELL: usize = 1_000;
/// Prevents one owner from using up the cell's published ports.
const MAX_PUBLISHED_OF_OWNER: usize = 250;
/// The ports from which the cell chooses. They are above those of host tasks and Linux's ephemeral ports, and
/// there are more of them than `MAX_PUBLISHED_IN_CELL`.
const FREE_PORTS: RangeInclusive<u16> = 61_000..=65_535;

impl JobRecord {
    /// Returns the published ports, including those that the cell has chosen. `job` is the current document.
    pub fn published(&self, job: &Job) -> Vec<Published> {
        job.publish.iter().filter_map(|written| self.resolve(*written)).collect()
    }

    fn resolve(&self, written: Published) -> Option<Published> {
        if !written.wants_free_port() {
            return Some(written);
        }
        self.chosen_ports.iter().copied().find(|chosen| Published { port: 0, ..*chosen } == written)
    }

    /// The ports that no other job can have. A scheduled run only borrows the chosen ports of its job.
    pub(crate) fn held_ports(&self) -> impl Iterator<Item = Published> {
        let is_own = |written: &Published| self.run.is_none() || !written.wants_free_port();
        self.stored().published().into_iter().filter(is_own).filter_map(|written| self.resolve(written))
    }
}

impl Ledger {
    /// Chooses ports for jobs that were just submitted. An entry keeps its earlier port if that is still free.
    pub(crate) fn choose_ports<'a>(&mut self, submitted: impl IntoIterator<Item = &'a JobKey>) {
        let is_concerned = |record: &JobRecord| {
            !record.chosen_ports.is_empty()
                || record.stored().published().iter().any(Published::wants_free_port)
        };
        let mut jobs: Vec<&JobKey> = submitted.into_iter().collect();
        jobs.retain(|job| self.jobs.get(*job).is_some_and(|record| is_concerned(record)));
        if jobs.is_empty() {
            return;
        }
        // A running job goes before a new one that has inherited the same port.
        jobs.sort_by_key(|job| self.jobs.get(*job).map(|record| record.uid));
        let mut taken = BTreeSet::new();
        for (job, record) in self.jobs.iter().filter(|(_, record)| !record.stopped) {
            taken.extend(record.stored().published().iter().map(Published::key));
            if !record.chosen_ports.is_empty() && !jobs.contains(&job) {
                taken.extend(record.held_ports().map(|port| port.key()));
            }
        }
        for &job in &jobs {
            let Some(record) = self.job_mut(job) else { continue };
            let written = record.stored().published();
            record.chosen_ports.retain(|chosen| {
                written.contains(&Published { port: 0, ..*chosen })
                    && FREE_PORTS.contains(&chosen.port)
                    && taken.insert(chosen.key())
            });
        }
        for &job in &jobs {
            // Each job starts elsewhere, so that a stopped job's port rarely goes to another job.
            let cell = self.cell.iter().flat_map(|cell| cell.id.0.bytes());
            let hash = fnv1a(cell.chain(job.owner.bytes()).chain(job.name.bytes()));
            let first = (hash % FREE_PORTS.len() as u64) as usize;
            let Some(record) = self.job_mut(job) else { continue };
            for written in record.stored().published() {
                if record.resolve(written).is_none() {
                    let ports = FREE_PORTS.cycle().skip(first).take(FREE_PORTS.len());
                    let mut candidates = ports.map(|port| Published { port, ..written });
                    record.chosen_ports.extend(candidates.find(|candidate| taken.insert(candidate.key())));
                }
            }
        }
    }

    /// Checks that a non-admin takes no port from a stopped job that they could not remove. They would get that
    /// job's clients, and keep it from running again.
    pub(crate) fn authorize_ports(
        &self,
        principal: &Principal,
        jobs: &[(&JobKey, &Value)],
    ) -> Result<(), Refusal> {
        let mut cached = None;
        for &(job, document) in jobs {
            for port in
                StoredJob::new(document).published().into_iter().filter(|port| !port.wants_free_port())
            {
                let reserved = cached.get_or_insert_with(|| self.reserved_ports());
                let Some(&other) = reserved.get(&port.key()) else { continue };
                let is_own = other.owner == job.owner && self.check_stack_job(principal, other).is_ok();
                if !is_own && !self.may_change(principal, &other.owner) {
                    let message =
                        format!("job {job} cannot publish the port {port}: the stopped job {other} has it");
                    let hint =
                        format!("use another port, or ask its owner to remove that job: covey rm {other}");
                    return Err(Refusal::conflict(message, &hint).of_port(job, port.port));
                }
            }
        }
        Ok(())
    }

    /// Returns the ports whose last holder is a stopped job, by `Published::key`. An owner keeps only their most
    /// recent ports, so that stopping jobs is no way around `MAX_PUBLISHED_OF_OWNER`.
    fn reserved_ports(&self) -> BTreeMap<(u16, bool), &JobKey> {
        let mut holders: Vec<_> =
            self.jobs.iter().filter(|(_, record)| record.stored().has_publish()).collect();
        holders.sort_by_key(|(_, record)| (record.stopped, Reverse(record.changed_ms), Reverse(record.uid)));
        let mut seen = BTreeSet::new();
        let mut of_owners = BTreeMap::<&str, usize>::new();
        let mut reserved = BTreeMap::new();
        for (job, record) in holders {
            let count = of_owners.entry(&job.owner).or_default();
            for port in record.held_ports().filter(|port| seen.insert(port.key())) {
                *count += 1;
                if record.stopped && *count <= MAX_PUBLISHED_OF_OWNER {
                    reserved.insert(port.key(), job);
                }
            }
        }
        reserved
    }

    /// Rejects a submission that publishes another job's port, unless that job is stopped. A finished job
    /// keeps its ports, because it can be restarted.
    pub(crate) fn check_published(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        let jobs: BTreeMap<&JobKey, &Value> = jobs.iter().copied().collect();
        if !jobs.values().copied().map(StoredJob::new).any(|job| job.has_publish() || job.has_domain()) {
            return Ok(());
        }
        let mut taken = BTreeMap::new();
        for (job, record) in
            self.jobs.iter().filter(|(job, record)| !record.stopped && !jobs.contains_key(job))
        {
            taken.extend(record.held_ports().map(|port| (port.key(), job)));
        }
        let has_domain =
            self.page_domain.is_some() || jobs.values().any(|document| StoredJob::new(document).has_routes());
        let mut wanting_free_port = Vec::new();
        for (&job, document) in &jobs {
            for port in StoredJob::new(document).published() {
                if port.wants_free_port() {
                    wanting_free_port.push(job);
                } else if let Some(other) = taken.insert(port.key(), job).filter(|other| *other != job) {
                    return Err(port_taken(job, &port, other));
                }
            }
        }
        self.check_host_ports(&jobs)?;
        if let Some((port, job)) =
            [80, 443].into_iter().find_map(|port| Some((port, taken.get(&(port, false))?)))
            && (has_domain || self.index().with_domain.keys().any(|job| !jobs.contains_key(job)))
        {
            let message = format_args!("job {job} publishes the port {port}, which the domain proxy needs");
            return Err(Refusal::conflict(
                message,
                "give that job a `domain` instead, or publish another port",
            )
            .of_port(job, port));
        }
        let mut of_owners = BTreeMap::<&str, usize>::new();
        taken
            .values()
            .chain(&wanting_free_port)
            .for_each(|job| *of_owners.entry(&job.owner).or_default() += 1);
        let fits = |job: &&JobKey| of_owners.get(&*job.owner).is_none_or(|n| *n <= MAX_PUBLISHED_OF_OWNER);
        match taken.len() + wanting_free_port.len() <= MAX_PUBLISHED_IN_CELL && jobs.keys().all(fits) {
            true => Ok(()),
            false => Err(Refusal::invalid(format_args!(
                "a cell can have at most {MAX_PUBLISHED_IN_CELL} published ports, and an owner {MAX_PUBLISHED_OF_OWNER}"
            ))),
        }
    }

    /// Rejects publishing a port on which another owner's job listens in the host network. The publisher would get
    /// that job's clients whenever its task is not running.
    fn check_host_ports(&self, jobs: &BTreeMap<&JobKey, &Value>) -> Result<(), Refusal> {
        for (other, record) in
            self.jobs.iter().filter(|(_, record)| !record.stopped && record.stored().uses_host_network())
        {
            let Ok(parsed) = record.job() else { continue };
            let on_host = parsed.templates().filter(|task| task.container.network.is_host());
            let held: Vec<u16> = on_host.flat_map(|task| task.fixed_ports().into_values()).collect();
            for (&job, document) in jobs.iter().filter(|(job, _)| job.owner != other.owner) {
                // A job that had the port first must remain able to change.
                let current = self.jobs.get(job).filter(|record| !record.stopped);
                let is_new = |port: &Published| {
                    current.is_none_or(|it| it.held_ports().all(|own| own.key() != port.key()))
                };
                for port in StoredJob::new(document).published() {
                    if held.contains(&port.port) && is_new(&port) {
                        return Err(port_taken(job, &port, other));
                    }
                }
            }
        }
        Ok(())
    }
}

fn port_taken(job: &JobKey, port: &Published, other: &JobKey) -> Refusal {
    let message = format_args!("job {job} cannot publish the port {port}: job {other} has it");
    let hint = format!("use another port, or stop the other job: covey stop {other}");
    Refusal::conflict(message, &hint).of_port(job, port.port)
}
