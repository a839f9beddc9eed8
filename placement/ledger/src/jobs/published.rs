//! A published port belongs to one job of the cell (PROTOCOL published-ports). If a job names no port, the
//! ledger chooses one.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
    job::{Job, document::StoredJob, stack::Published},
    util::fnv::fnv1a,
};
use serde_json::Value;

use crate::{JobRecord, Ledger};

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
    fn held_ports(&self) -> impl Iterator<Item = Published> {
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
                    return Err(Refusal::conflict(message, &hint));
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
        let has_domain = jobs.values().any(|document| StoredJob::new(document).has_routes());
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
            ));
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
    Refusal::conflict(message, &hint)
}
