//! The output of `covey job endpoints`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An item of `covey job endpoints`: one port of a ready task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Endpoint {
    pub job: String,
    pub owner: String,
    pub index: u32,
    /// The name of the port. Empty if the job declares no ports.
    pub name: String,
    pub node: String,
    /// The task's address, which every node can reach. A task on the host network has its node's mesh address.
    pub addr: String,
    /// The port on which the task listens, or 0 if the job declares no ports.
    pub port: u16,
    /// The job version that the task is running.
    pub version: u64,
    pub ready: bool,
    /// An RFC 3339 timestamp.
    pub since: String,
}

/// A line of `covey job endpoints -f`: all endpoints of one job, after a change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Service {
    pub job: String,
    pub owner: String,
    /// The job's service address. Null if job names do not work on this node.
    pub address: Option<String>,
    /// The port numbers that clients use with the service address, by port name.
    pub ports: BTreeMap<String, Option<u16>>,
    /// The endpoints, sorted by index and port name. Empty if no task is ready or the job was stopped.
    pub endpoints: Vec<Endpoint>,
    /// Whether the list may be out of date, because the node has no contact with a placer.
    pub stale: bool,
}
