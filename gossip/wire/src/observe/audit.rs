//! Messages that nodes exchange about copies of the audit log.

use std::collections::BTreeMap;

use model::ids::NodeId;

/// The `seq` of the last entry from each node.
pub type Positions = BTreeMap<NodeId, u64>;
