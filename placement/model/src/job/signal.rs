//! Overload signals of production jobs. When one exceeds its threshold, the node reclaims resources from batch and free
//! tasks.

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::monitoring::Endpoint;

/// An overload signal. The node evaluates it every second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Signal {
    #[serde(flatten)]
    pub source: SignalSource,
    /// The threshold above which the task is overloaded.
    pub above: u64,
    /// How long the threshold must be exceeded, in milliseconds.
    pub for_ms: u64,
}

/// What is measured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[serde(untagged)]
pub enum SignalSource {
    /// Pressure (PSI): percent of time in which a process of the task waits for the resource.
    #[display("{pressure} pressure in percent")]
    Pressure { pressure: PressureResource },
    /// The largest value of `metric` in the response from the task's Prometheus endpoint.
    #[display("{metric}")]
    Metric {
        /// Replaces the endpoint of `task.metrics`. Job files can no longer set it, but jobs from covey 2.0.0 may have one.
        #[serde(flatten)]
        endpoint: Option<Endpoint>,
        metric: String,
    },
}

/// The resources for which the kernel measures pressure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum PressureResource {
    Cpu,
    Memory,
    Io,
}
