//! Collects the load of autoscaled services for the placer (PROTOCOL load-queries).

use std::{sync::Arc, time::Duration};

use agent_core::place::{LOAD_INTERVAL_MS, PlacerCore};
use agent_member::{
    cell::Cell,
    handles::placer_handle::{PlacerHandle, PlacerMsg},
};
use agent_node::observe::metrics::load::LoadSampler;
use futures_util::future::join_all;
use model::ids::NodeId;
use tokio::time::{Instant, sleep_until, timeout};
use wire::{
    load::{LoadQuery, NodeLoad},
    peer_request::monitoring,
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the placer's loop ends. It only waits for changes unless this node is the placer and a service is
/// autoscaled.
pub(crate) async fn run(cell: Cell, placer: PlacerHandle, own: Arc<LoadSampler>) {
    let mut changed = placer.changed();
    loop {
        let next_round = Instant::now() + Duration::from_millis(LOAD_INTERVAL_MS);
        changed.mark_unchanged();
        let Some(queries) = placer.read(PlacerCore::load_queries).await else { return };
        let has_ended = match queries {
            Some(queries) => {
                let requests: Vec<_> =
                    queries.into_iter().map(|(node, query)| ask(&cell, &own, node, query)).collect();
                let loads = join_all(requests).await.into_iter().flatten().collect();
                placer.inbox.send(PlacerMsg::Loads(loads)).is_err()
            }
            None => changed.changed().await.is_err(),
        };
        if has_ended {
            return;
        }
        sleep_until(next_round).await;
    }
}

async fn ask(cell: &Cell, own: &LoadSampler, node: NodeId, query: LoadQuery) -> Option<(NodeId, NodeLoad)> {
    if node == cell.me() {
        let load = timeout(RESPONSE_TIMEOUT, own.measure(query)).await.ok()?;
        return Some((node, load));
    }
    let tasks = query.tasks.len();
    let proxied = query.proxied.len();
    let request = monitoring::ask::Load(query);
    // Without a response, the placer's core treats the node's load as unknown.
    let load = cell.peers.ask_within(node, &request, RESPONSE_TIMEOUT).await.ok()?;
    (load.tasks.len() <= tasks && load.proxied.len() <= proxied).then_some((node, load))
}
