//! A device on a node: one unit of a countable resource, allocated to one task or to a pool of tasks (docs/placement.md).

use std::collections::BTreeMap;

/// A device, and what a container needs to use it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Device {
    /// The resource that the device provides, such as `gpu`.
    pub resource: String,
    /// The path of the main device file on the node, which is unique to this device.
    pub path: String,
    /// The value of the label `RESOURCE.model`.
    pub model: Option<String>,
    /// The device files, including those shared with other devices. Maps each path in the container to the
    /// path on the node.
    pub files: BTreeMap<String, String>,
    /// Read-only mounts, such as driver libraries. Maps each path in the container to the path on the node.
    pub mounts: BTreeMap<String, String>,
    pub env: BTreeMap<String, String>,
}
