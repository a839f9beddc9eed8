//! Handles the removal of this node from its cell, which restarts the node's tasks elsewhere.

use super::NodeCore;
use crate::record::CopyId;

/// The reason that users see for the end of a removed node's tasks.
pub const NODE_REMOVED_REASON: &str = "its node was removed from the cell";

impl NodeCore {
    /// Stops all unfinished tasks. The records of finished tasks stay, so that users can look at them.
    pub(crate) fn on_node_removed(&mut self) {
        self.removed = true;
        self.opening = None;
        self.session = None;
        for key in self.keys() {
            // Stop the newest copy first, so that a successor does not take over.
            let unfinished = self.copies(key).rev().filter(|task| task.record.outcome.is_none());
            for copy in unfinished.map(|task| task.record.copy_id()).collect::<Vec<CopyId>>() {
                self.end_for_good(copy, NODE_REMOVED_REASON.to_string());
            }
        }
    }
}
