//! Derives access logs and request metrics from the proxy's output (docs/domains.md).
//!
//! [`parse`] reads a line, and [`Traffic`] holds what one public node remembers. [`exposition`] and [`summary`]
//! present the counters.

mod counters;
pub mod exposition;
mod line;
mod log;
pub mod summary;
#[cfg(test)]
mod tests;
mod upstreams;

use std::collections::BTreeMap;

use model::ids::JobKey;
use wire::traffic::{AccessPage, AccessQuery, NodeTraffic};

use self::{counters::Counters, log::Log, upstreams::Upstreams};
use crate::services::ServiceList;

pub use self::{
    line::{Request, parse},
    upstreams::MeshAddresses,
};

/// The access logs and the counters of all jobs on one public node.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Earlier requests are logged but not counted, because the previous agent may have counted them.
    started_ms: u64,
    log: Log,
    jobs: BTreeMap<JobKey, JobTraffic>,
    /// The bytes of the proxy's output that were deleted before the agent could read them.
    pub lost_bytes: u64,
}

#[derive(Debug, Default)]
struct JobTraffic {
    upstreams: Upstreams,
    counters: Counters,
}

impl Traffic {
    /// Creates the state of an agent that started at this time, in milliseconds since 1970.
    pub fn new(started_ms: u64) -> Traffic {
        Traffic { started_ms, ..Traffic::default() }
    }

    /// Learns the addresses of new tasks, and drops the counters of jobs that are gone.
    pub fn follow(&mut self, services: &ServiceList, mesh: MeshAddresses<'_>) {
        self.jobs.retain(|key, job| {
            let Some(service) = services.get(key) else { return false };
            job.upstreams.learn(service, mesh);
            true
        });
    }

    /// Logs and counts a batch of requests.
    pub fn record(&mut self, requests: Vec<Request>, services: &ServiceList, mesh: MeshAddresses<'_>) {
        for mut request in requests {
            if request.entry.time_ms >= self.started_ms
                && let Some(service) = services.get(&request.job)
            {
                // The old output has been read. Counting must go on even if the clock is set back.
                self.started_ms = 0;
                let job = self.jobs.entry(request.job.clone()).or_default();
                job.upstreams.learn(service, mesh);
                if let Some(task) = request.upstream.and_then(|socket| job.upstreams.task_at(socket)) {
                    request.entry.index = Some(task.index);
                    request.entry.version = Some(task.version);
                }
                job.counters.count(&request);
            }
            self.log.push(request.job, request.entry);
        }
        self.log.trim();
    }

    /// Returns the jobs that have counters.
    pub fn jobs(&self) -> Vec<JobKey> {
        self.jobs.keys().cloned().collect()
    }

    /// Returns a job's counters. The caller fills in the node.
    pub fn counters(&self, job: &JobKey, now_ms: u64) -> NodeTraffic {
        self.jobs.get(job).map(|job| job.counters.report(now_ms)).unwrap_or_default()
    }

    /// Returns a part of a job's access log. The caller fills in the node.
    pub fn page(&self, job: &JobKey, query: AccessQuery) -> AccessPage {
        self.log.page(job, query)
    }
}
