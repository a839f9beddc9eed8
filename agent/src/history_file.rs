//! Stores the usage history of the node's jobs: every few minutes, and when the agent ends.

use std::time::Duration;

use agent_core::node::NodeCore;
use tokio::time::{sleep, timeout};

use crate::{journal::Journal, node_handle::NodeHandle, store::Store};

/// What is newer is lost if the agent is killed.
const STORE_INTERVAL: Duration = Duration::from_secs(300);
/// An agent that ends does not wait longer for the disk.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node's loop ends.
pub(crate) async fn run(node: NodeHandle, store: Store, journal: Journal) {
    loop {
        sleep(STORE_INTERVAL).await;
        let Some((jobs, exit_counts)) = node.read(|core: &NodeCore| core.history().to_records()).await else {
            return;
        };
        let failure = store.save_history(jobs, exit_counts).await.err();
        journal.warn_while("the usage history of jobs cannot be stored for now", failure);
    }
}

/// Stores it once, when the agent ends.
pub(crate) async fn store_now(node: &NodeHandle, store: &Store) {
    let write = async {
        if let Some((jobs, exit_counts)) = node.read(|core: &NodeCore| core.history().to_records()).await {
            let _ = store.save_history(jobs, exit_counts).await;
        }
    };
    let _ = timeout(STORE_TIMEOUT, write).await;
}
