//! Stores the state of the usage estimator on disk: each minute, and when the agent ends.

use std::time::Duration;

use agent_core::node::{EstimatorConfig, NodeCore};
use agent_member::{dir::store::Store, handles::node_handle::NodeHandle, journal::Journal};
use estimate::{SavedState, Settings};
use tokio::time::sleep;

/// Interval between writes. If the agent is killed, the changes since the last one are lost.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// Reads the state that an earlier agent has stored. If it cannot be read, this adds a warning, and the
/// estimator starts without it: tasks count with their limits at first.
pub fn read(
    settings: Option<Settings>,
    kept: Option<Vec<u8>>,
    warnings: &mut Vec<String>,
) -> Option<EstimatorConfig> {
    let settings = settings?;
    let learned = kept.and_then(|bytes| match SavedState::read(&bytes) {
        Ok(learned) => Some(learned),
        Err(why) => {
            warnings.push(format!(
                "cannot read this node's usage estimates: {why}. Tasks start with what \
                 tasks of their jobs usually use"
            ));
            None
        }
    });
    Some(EstimatorConfig { settings, saved: learned })
}

/// Stores the state repeatedly, until the node's loop ends.
pub async fn save_periodically(node: NodeHandle, store: Store, journal: Journal) {
    loop {
        sleep(WRITE_INTERVAL).await;
        let Some(learned) = node.read(NodeCore::estimator_state).await else { return };
        // Estimates are disabled.
        let Some(learned) = learned else { continue };
        let failure = store.save_learned(learned).await.err();
        journal.warn_while("cannot save this node's usage estimates", failure);
    }
}

/// Stores the state when the agent ends.
pub async fn save_now(node: &NodeHandle, store: &Store) {
    if let Some(Some(learned)) = node.read(NodeCore::estimator_state).await {
        // If this fails, the next agent starts from the last periodic save.
        let _ = store.save_learned(learned).await;
    }
}
