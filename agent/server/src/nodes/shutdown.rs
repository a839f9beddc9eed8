//! `covey node shutdown`: stops the node's containers before the machine goes down (PROTOCOL shutdown). The
//! packaged unit calls it.

use std::time::Duration;

use agent_core::{event::Event, node::ShutdownProgress};
use agent_node::observe::recording;
use api::{calls, documents::node::ShutDown};
use model::error::Refusal;
use tokio::time::{Instant, sleep};

use super::Nodes;
use crate::request::{
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long the exits may take to reach the disk. A full or broken disk must not block the shutdown.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the placer may take to move the stopped tasks. The node cannot tell whether another node has room for them.
const PLACER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for sending the last events to the nodes that keep copies of the history.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(1);

impl DirectHandler for calls::ShutDownNode {
    type State = Nodes;

    /// Responds when all containers have ended. Only their grace periods can make that take long. The shutdown continues if the
    /// client disconnects.
    async fn respond(self, _: &Context<'_>, nodes: &Nodes, client: Client<'_>) -> Responded<Self> {
        let out = client.out;
        let total = progress(nodes).await?.running;
        nodes.node.tell(Event::Shutdown);
        nodes.mirrors.begin_shutdown();
        let mut shown = Instant::now();
        while let running @ 1.. = progress(nodes).await?.running {
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                out.progress(
                    "containers that have ended",
                    total.saturating_sub(running) as u64,
                    total as u64,
                )
                .await?;
            }
            sleep(CHECK_INTERVAL).await;
        }
        wait_until(nodes, RECORD_TIMEOUT, |progress| progress.is_recorded).await?;
        let allowance = nodes.cell.commit_allowance();
        nodes.mirrors.shut_down().await;
        let promoted = nodes.cell.wait_until(|| !nodes.mirrors.awaits_promotion());
        // After a timeout, the secondaries take over when this node is declared dead.
        let _ = tokio::time::timeout(PLACER_TIMEOUT + allowance, promoted).await;
        wait_until(nodes, PLACER_TIMEOUT + allowance, |progress| !progress.awaits_placer).await?;
        // Copy the history now, or nobody could see why the tasks ended until this node is back.
        let copied = recording::copy_now(nodes.journal.history(), &nodes.cell);
        // Copying is best effort and must not delay the shutdown. The events remain in the local history.
        let _ = tokio::time::timeout(HISTORY_TIMEOUT + allowance, copied).await;
        Ok(ShutDown { name: nodes.cell.own_name(), stopped: total })
    }
}

/// Waits until the condition holds or the timeout expires.
async fn wait_until(
    nodes: &Nodes,
    timeout: Duration,
    holds: fn(ShutdownProgress) -> bool,
) -> Result<(), Refusal> {
    let deadline = Instant::now() + timeout;
    while !holds(progress(nodes).await?) && Instant::now() < deadline {
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

async fn progress(nodes: &Nodes) -> Result<ShutdownProgress, Refusal> {
    let progress = nodes.node.read(|core| core.shutdown_progress()).await;
    progress.ok_or_else(|| {
        Refusal::failed("the agent is shutting down").with_hint("start it, and repeat the command")
    })
}
