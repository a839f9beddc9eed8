//! Reroutes the flows of endpoints that have left, and ends the connections with lost nodes.

use std::{sync::mpsc, thread, time::Duration};

use agent_member::{cell::Cell, journal::Journal, silent_machine::is_silent};
use model::{ids::NodeId, network::Blocks};
use oci_network::{StaleFlows, sweep_connections};
use tokio::time::sleep;

/// The minimum time between two passes over the kernel's table of connections. One pass serves all tasks that have
/// ended in the meantime.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between probes. It must be shorter than a reboot, after which the machine has forgotten its
/// connections.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A handle to the thread that sweeps the table. A pass takes seconds on a busy node, and a stopping task cannot
/// wait that long for new packet rules.
#[derive(Clone)]
pub(super) struct Sweeper {
    cell: Cell,
    requests: mpsc::Sender<StaleFlows>,
}

impl Sweeper {
    pub(super) fn start(cell: Cell, journal: Journal) -> Sweeper {
        let (requests, received) = mpsc::channel::<StaleFlows>();
        thread::spawn(move || {
            for mut stale in &received {
                received.try_iter().for_each(|more| stale.extend(more));
                journal.warn_while(
                    "connections to tasks that have left stay open",
                    sweep_connections(&stale).err(),
                );
                thread::sleep(SWEEP_INTERVAL);
            }
        });
        Sweeper { cell, requests }
    }

    pub(super) fn sweep(&self, stale: StaleFlows) {
        if !stale.is_empty() {
            // The receiving thread runs as long as this sender exists.
            let _ = self.requests.send(stale);
        }
    }

    /// Ends the connections with a lost node once its machine stops responding, unless the node comes back first.
    /// Containers and their connections outlive an agent.
    pub(super) fn end_when_silent(&self, node: NodeId, blocks: Blocks) {
        let sweeper = self.clone();
        tokio::spawn(async move {
            let cell = &sweeper.cell;
            // A node that was removed does not come back.
            while cell.state().roster.contains_key(&node) && is_silent(cell, node).await == Some(false) {
                sleep(PROBE_INTERVAL).await;
                if cell.peers.is_alive(node) {
                    return;
                }
            }
            sweeper.sweep(StaleFlows { lost: blocks.all().collect(), ..StaleFlows::default() });
        });
    }
}
