//! Ceilings limit what a tenant may store and start, in all bands together. A tenant is every owner except root
//! and the admins.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What all tasks of one owner may use on each node. `None` means the node's default, which is a fraction of what
/// that node has.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeCeilings {
    /// Volumes, and the files that tasks write.
    pub disk_bytes: Option<u64>,
    pub log_bytes: Option<u64>,
    /// Processes and threads.
    pub processes: Option<u64>,
    pub connections: Option<u64>,
}

/// The ceilings that an admin has set for one tenant. `None` means the default.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Ceilings {
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub node: NodeCeilings,
}
