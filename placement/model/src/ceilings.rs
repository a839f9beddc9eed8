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
    /// The images that the tenant brings to each node, both packed and unpacked.
    pub node_image_bytes: Option<u64>,
    /// The tenant's backups in the cell's store.
    pub backup_bytes: Option<u64>,
}

/// Selects one ceiling or all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CeilingName {
    NodeDisk,
    NodeImages,
    NodeLogs,
    NodeProcesses,
    NodeConnections,
    Backups,
    All,
}

/// How much of one ceiling a tenant uses on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct CeilingUse {
    pub used: u64,
    pub limit: u64,
}

/// What a tenant uses and may use on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TenantUse {
    pub disk_bytes: CeilingUse,
    pub image_bytes: CeilingUse,
    pub log_bytes: CeilingUse,
    pub processes: CeilingUse,
}

impl Ceilings {
    /// Returns the ceilings with the named one at its default.
    pub fn without(mut self, name: CeilingName) -> Ceilings {
        match name {
            CeilingName::NodeDisk => self.node.disk_bytes = None,
            CeilingName::NodeImages => self.node_image_bytes = None,
            CeilingName::NodeLogs => self.node.log_bytes = None,
            CeilingName::NodeProcesses => self.node.processes = None,
            CeilingName::NodeConnections => self.node.connections = None,
            CeilingName::Backups => self.backup_bytes = None,
            CeilingName::All => return Ceilings::default(),
        }
        self
    }

    /// Takes the ceilings that are not set from `other`.
    pub fn or(self, other: Ceilings) -> Ceilings {
        Ceilings {
            node: NodeCeilings {
                disk_bytes: self.node.disk_bytes.or(other.node.disk_bytes),
                log_bytes: self.node.log_bytes.or(other.node.log_bytes),
                processes: self.node.processes.or(other.node.processes),
                connections: self.node.connections.or(other.node.connections),
            },
            node_image_bytes: self.node_image_bytes.or(other.node_image_bytes),
            backup_bytes: self.backup_bytes.or(other.backup_bytes),
        }
    }
}

/// The default for a tenant's images on a disk of this size: a tenth. On a small disk it is up to a quarter,
/// because images do not get smaller with the disk.
pub fn default_image_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / 4).min(8 << 30).max(disk_bytes / 10)
}

/// The default for a tenant's backups: a quarter of the store if its size is known, but at most 100 GiB.
pub fn default_backup_bytes(store_bytes: Option<u64>) -> u64 {
    store_bytes.map_or(u64::MAX, |bytes| bytes / 4).min(100 << 30)
}
