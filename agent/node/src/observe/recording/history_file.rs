//! Stores the usage history of the node's jobs: every few minutes, and when the agent ends.

use std::{sync::Arc, time::Duration};

use agent_member::{
    dir::store::{Store, StoreError},
    handles::node_handle::NodeHandle,
    journal::Journal,
};
use tokio::time::sleep;

/// The interval between writes. Newer samples are lost if the agent is killed.
const STORE_INTERVAL: Duration = Duration::from_secs(300);

/// Runs until the node's loop ends.
pub async fn run(node: NodeHandle, store: Store, journal: Journal) {
    loop {
        sleep(STORE_INTERVAL).await;
        let Some(stored) = write(&node, &store).await else { return };
        journal.warn_while("the usage history of jobs cannot be stored for now", stored.err());
    }
}

/// Stores the usage history once. Returns `None` if the node's loop has ended.
pub async fn write(node: &NodeHandle, store: &Store) -> Option<Result<(), Arc<StoreError>>> {
    let (jobs, exit_counts) = node.read(|core| core.history().to_records()).await?;
    Some(store.save_history(jobs, exit_counts).await)
}
