//! How the placer learns the load of autoscaled services (PROTOCOL load-queries).

use model::ids::{Generation, JobKey, TaskKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a node should measure. Rates refer to the time since the previous query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoadQuery {
    pub tasks: Vec<TaskQuery>,
    /// The jobs whose requests through the node's proxy are wanted.
    pub proxied: Vec<JobKey>,
}

/// A copy whose CPU use is wanted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskQuery {
    pub key: TaskKey,
    pub generation: Generation,
    /// The selector of a metric that is wanted too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
}

/// The response to a [`LoadQuery`]. It leaves out whatever has not been measured yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeLoad {
    pub tasks: Vec<TaskLoad>,
    pub proxied: Vec<ProxiedLoad>,
}

/// The load of one task.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskLoad {
    pub key: TaskKey,
    pub cpu_milli: Option<u64>,
    pub metric: Option<MetricLoad>,
}

/// The sum of the series that a selector matches, in thousandths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MetricLoad {
    Gauge(u64),
    /// The increase of a counter per second.
    Rate(u64),
    /// The metric is absent, negative or not a number.
    Unusable,
}

/// The requests for one job through a node's proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProxiedLoad {
    pub job: JobKey,
    pub per_second_milli: u64,
}
