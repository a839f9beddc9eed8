//! Records the mesh keys and routes that nodes report, and has the ledger assign the blocks that they ask for.

use std::time::Duration;

use agent_member::{cell::Cell, handles::placer_handle::PlacerHandle};
use futures_util::future::join_all;
use ledger::Command;
use tokio::time::sleep;

/// The minimum time between two checks. It also limits how fast a worker can add entries to the ledger.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The same for each member of the cell while a live node lacks a block, because its tasks wait for one.
const URGENT_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(2);
/// The maximum number of entries that one check proposes.
const MAX_ENTRIES: usize = 64;

/// Follows the reports of the nodes whenever this node is the leader. Runs until the ledger is shut down.
pub(crate) async fn assign(cell: Cell, placer: PlacerHandle) {
    let mut role = cell.ledger.role();
    let mut changed = placer.changed();
    let is_urgent = || {
        let ledger = cell.state();
        ledger
            .roster
            .iter()
            .any(|(node, member)| member.network.blocks.active.is_empty() && cell.peers.is_alive(*node))
    };
    while role.wait_for(|role| role.is_leader()).await.is_ok() {
        changed.mark_unchanged();
        let ledger = cell.state();
        let commands = placer.read(move |core| {
            let nodes = core.view().into_iter().flat_map(|(_, view)| view.nodes.iter());
            let reports = nodes.filter_map(|(node, view)| Some((*node, &view.info.as_ref()?.network)));
            let news =
                reports.filter(|(node, report)| ledger.is_network_news(*node, report)).take(MAX_ENTRIES);
            news.map(|(node, report)| Command::Network { node, report: report.clone() }).collect::<Vec<_>>()
        });
        let commands = commands.await.unwrap_or_default();
        let proposals: Vec<_> = commands.into_iter().map(|command| cell.propose(command)).collect();
        for error in join_all(proposals).await.into_iter().filter_map(Result::err) {
            tracing::debug!("cannot record the network of a node; the next check retries: {error}");
            changed.mark_changed();
        }
        sleep(CHECK_INTERVAL.min(URGENT_INTERVAL_PER_MEMBER * cell.state().roster.len() as u32)).await;
        let mut pause = std::pin::pin!(sleep(CHECK_INTERVAL));
        if changed.changed().await.is_err() {
            return;
        }
        let mut members = cell.peers.watch();
        while !is_urgent() {
            tokio::select! {
                () = &mut pause => break,
                Ok(()) = members.changed() => sleep(cell.scan_pause(Duration::ZERO).min(CHECK_INTERVAL)).await,
            }
        }
    }
}
