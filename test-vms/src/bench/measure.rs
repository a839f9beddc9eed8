//! What the benchmarks share: load, probes and statistics.

pub(crate) mod affinity;
pub(crate) mod band;
pub(crate) mod examples;
pub(crate) mod http_load;
pub(crate) mod oom;
pub(crate) mod samples;
pub(crate) mod service;
pub(crate) mod storage;
