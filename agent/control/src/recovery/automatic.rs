//! Recovers the cell without an operator if the `recover-after` setting is enabled (PROTOCOL newest-ledger).

use std::{sync::Arc, time::Duration};

use api::recovery::RecoverCall;
use tokio::time::{Instant, sleep};

use super::{Recovery, recover, survey};

/// How often to check that the placer is active.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check the setting while it is disabled.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Monitors the placer for the lifetime of the agent, and recovers the cell when there has been none for too
/// long.
pub(crate) async fn run(recovery: Arc<Recovery>) {
    // The last time that a placer was known to have a quorum.
    let mut since = Instant::now();
    loop {
        let after = recovery.cell.state().settings.node_loss.recover_after_ms().map(Duration::from_millis);
        // Automatic recovery never creates a new authority, so only nodes that hold the authority's key take
        // part.
        let Some(after) = after.filter(|_| {
            recovery.identity.authority().is_some() && recovery.identity.identity().removed.is_none()
        }) else {
            sleep(IDLE_INTERVAL).await;
            since = Instant::now();
            continue;
        };
        if has_placer(&recovery).await {
            since = Instant::now();
        } else if since.elapsed() >= after {
            if let Err(why) = recover(&recovery, &RecoverCall::default(), "the setting recover-after").await {
                tracing::warn!("the cell has no placer, and this node does not recover it: {why}");
            }
            since = Instant::now();
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn has_placer(recovery: &Recovery) -> bool {
    let cell = &recovery.cell;
    match cell.placer() {
        Some(node) if node == cell.me() => survey::standing(recovery).await.is_placer,
        Some(node) => {
            cell.standing(node, survey::response_timeout(cell, node)).await.is_some_and(|it| it.is_placer)
        }
        None => false,
    }
}
