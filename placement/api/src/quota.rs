//! The names of the quotas that apply to an owner in all bands together. The ledger stores these quotas as
//! *bounds* and *ceilings*, but users see only the names here.

use ledger::{NewBounds, Share};
use model::ceilings::CeilingName;

use crate::documents::cell::{Bounds, NodeLimit};

/// A quota that applies in all bands together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::EnumString, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum QuotaName {
    /// Jobs that have not ended.
    Jobs,
    /// The tasks of those jobs.
    Tasks,
    /// Space in the ledger.
    Ledger,
    /// Volumes and written files on each node.
    NodeDisk,
    /// Images on each node.
    NodeImages,
    /// Logs on each node.
    NodeLogs,
    /// Processes and threads on each node.
    NodeProcesses,
    /// Connections on each node.
    NodeConnections,
    /// Backups in the store.
    Backups,
}

impl QuotaName {
    /// All names, in the order in which they are listed.
    pub const ALL: &[QuotaName] = <Self as strum::VariantArray>::VARIANTS;

    /// Returns the quota with this name.
    pub fn find(name: &str) -> Option<QuotaName> {
        name.parse().ok()
    }

    /// Returns the quota whose use a node has measured.
    pub fn of_measured(measured: &NodeLimit) -> Option<QuotaName> {
        match measured.resource.as_str() {
            "disk_bytes" => Some(Self::NodeDisk),
            "image_bytes" | "token_image_bytes" => Some(Self::NodeImages),
            "log_bytes" => Some(Self::NodeLogs),
            "processes" => Some(Self::NodeProcesses),
            _ => None,
        }
    }

    /// Whether the quota is a number of bytes, as opposed to a count.
    pub fn is_size(self) -> bool {
        !matches!(self, Self::Jobs | Self::Tasks | Self::NodeProcesses | Self::NodeConnections)
    }

    /// Makes `change` set this quota to `limit`.
    pub fn set(self, change: &mut NewBounds, limit: u64) {
        let field = match self {
            Self::Jobs => &mut change.jobs,
            Self::Tasks => &mut change.tasks,
            Self::Ledger => &mut change.ledger_bytes,
            Self::NodeDisk => &mut change.ceilings.node.disk_bytes,
            Self::NodeImages => &mut change.ceilings.node_image_bytes,
            Self::NodeLogs => &mut change.ceilings.node.log_bytes,
            Self::NodeProcesses => &mut change.ceilings.node.processes,
            Self::NodeConnections => &mut change.ceilings.node.connections,
            Self::Backups => &mut change.ceilings.backup_bytes,
        };
        *field = Some(limit);
    }

    /// Returns the change that restores this quota's default.
    pub fn reset(self) -> NewBounds {
        let mut change = NewBounds::default();
        match self {
            Self::Jobs => change.jobs = Some(Share::DEFAULT_BOUNDS.jobs),
            Self::Tasks => change.tasks = Some(Share::DEFAULT_BOUNDS.tasks),
            Self::Ledger => change.ledger_bytes = Some(Share::DEFAULT_BOUNDS.ledger_bytes),
            Self::NodeDisk => change.reset = Some(CeilingName::NodeDisk),
            Self::NodeImages => change.reset = Some(CeilingName::NodeImages),
            Self::NodeLogs => change.reset = Some(CeilingName::NodeLogs),
            Self::NodeProcesses => change.reset = Some(CeilingName::NodeProcesses),
            Self::NodeConnections => change.reset = Some(CeilingName::NodeConnections),
            Self::Backups => change.reset = Some(CeilingName::Backups),
        }
        change
    }

    /// Returns this quota's part of `share`, or `None` if the ledger does not count it.
    pub fn in_share(self, share: Share) -> Option<u64> {
        match self {
            Self::Jobs => Some(share.jobs),
            Self::Tasks => Some(share.tasks),
            Self::Ledger => Some(share.ledger_bytes),
            _ => None,
        }
    }

    /// Returns the limit that an admin has set for `owner`, or `None` if the default applies.
    pub fn custom_limit(self, owner: &Bounds) -> Option<u64> {
        let ceilings = owner.ceilings.unwrap_or_default();
        match self {
            Self::Jobs | Self::Tasks | Self::Ledger => {
                let default = self.in_share(Share::DEFAULT_BOUNDS);
                self.in_share(owner.limits).filter(|limit| Some(*limit) != default)
            }
            Self::NodeDisk => ceilings.node.disk_bytes,
            Self::NodeImages => ceilings.node_image_bytes,
            Self::NodeLogs => ceilings.node.log_bytes,
            Self::NodeProcesses => ceilings.node.processes,
            Self::NodeConnections => ceilings.node.connections,
            Self::Backups => ceilings.backup_bytes,
        }
    }
}
