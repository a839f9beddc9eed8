//! A device of a node: one unit of a countable resource, which one task has for itself (docs/devices.md).

use std::collections::BTreeMap;

/// A device, and what a container needs to use it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Device {
    /// The resource that it counts for, such as `gpu`.
    pub resource: String,
    /// Its main file on the node. No other device has it.
    pub path: String,
    /// For the label `RESOURCE.model`.
    pub model: Option<String>,
    /// Device files, those that it shares with others included: the path on the node by that in the container.
    pub files: BTreeMap<String, String>,
    /// The same for read-only mounts, such as the libraries of its driver.
    pub mounts: BTreeMap<String, String>,
    pub env: BTreeMap<String, String>,
}
