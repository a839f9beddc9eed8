//! Wraps calls to the Raft core so that they fail when the core stops.
//!
//! openraft 0.9 sends each call through a tokio channel. A call that is sent while the core is dropping its
//! receiver stays in the channel, so the caller would get neither a response nor an error.

use model::ids::NodeId;
use openraft::{Raft, error::Fatal};
use tokio::select;

use crate::TokioTypeConfig;

/// Waits until the core has stopped, and returns why.
pub(crate) async fn core_stopped(raft: &Raft<TokioTypeConfig>) -> Fatal<NodeId> {
    // The core drops this sender when it ends. Unlike the other metrics, these do not change with each entry.
    let _ = raft.server_metrics().wait_for(|_| false).await;
    raft.metrics().borrow().running_state.clone().err().unwrap_or(Fatal::Panicked)
}

/// Returns the result of `call`, or the fatal error if the core stops first.
pub(crate) async fn call_core<T>(
    raft: &Raft<TokioTypeConfig>,
    call: impl Future<Output = T>,
) -> Result<T, Fatal<NodeId>> {
    select! {
        biased;
        answer = call => Ok(answer),
        fatal = core_stopped(raft) => Err(fatal),
    }
}
