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

use std::collections::BTreeMap;

use model::ids::JobKey;
use wire::observe::traffic::{AccessPage, AccessQuery, NodeTraffic};

use self::{counters::Counters, log::Log};
use crate::{monitoring::metrics::load::Sample, network::services::ServiceList};

pub use self::line::{Request, parse};

/// The access logs and the counters of all jobs on one public node.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Earlier requests are logged but not counted, because the previous agent may have counted them.
    started_ms: u64,
    log: Log,
    jobs: BTreeMap<JobKey, Counters>,
    /// The bytes of the proxy's output that were deleted before the agent could read them.
    pub lost_bytes: u64,
    /// The monotonic time at which the proxy's output was last read.
    pub read_ms: u64,
}

impl Traffic {
    /// Creates the state of an agent that started at this time, in milliseconds since 1970.
    pub fn new(started_ms: u64) -> Traffic {
        Traffic { started_ms, ..Traffic::default() }
    }

    /// Drops the counters of jobs that are gone.
    pub fn follow(&mut self, services: &ServiceList) {
        self.jobs.retain(|job, _| services.get(job).is_some());
    }

    /// Logs and counts a batch of requests.
    pub fn record(&mut self, requests: Vec<Request>, services: &ServiceList) {
        for request in requests {
            if request.entry.time_ms >= self.started_ms && services.get(&request.job).is_some() {
                // The old output has been read. Counting must go on even if the clock is set back.
                self.started_ms = 0;
                self.jobs.entry(request.job.clone()).or_default().count(&request);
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
        self.jobs.get(job).map(|counters| counters.report(now_ms)).unwrap_or_default()
    }

    /// Returns the number of a job's requests so far, in thousandths.
    pub fn requests_milli(&self, job: &JobKey) -> Sample {
        let requests = self.jobs.get(job).map_or(0, |counters| counters.requests);
        Sample { total: requests.saturating_mul(1_000), at_ms: self.read_ms }
    }

    /// Returns a part of a job's access log. The caller fills in the node.
    pub fn page(&self, job: &JobKey, query: AccessQuery) -> AccessPage {
        self.log.page(job, query)
    }
}
