//! `covey report audit`: reads the audit log from the nodes that store it.

use std::{collections::BTreeSet, time::Duration};

use agent_core::explain::documents;
use agent_member::{
    audit::{Audit, keepers, newest},
    cell::Cell,
};
use api::{
    documents::{Coverage, List},
    observe::audit::{AuditEntry, AuditFilter, MAX_ENTRIES},
};
use host::clock;
use model::ids::NodeId;
use tokio::{task::JoinSet, time::sleep};
use wire::{observe::audit::Positions, peer_request::ask};

use crate::request::{connection::Answered, sink::Sink};

/// How often `covey report audit -f` polls the keepers.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// Implements `covey report audit`. The first query goes to all full nodes, because the newest entries may not have
/// been replicated yet.
pub(crate) async fn show(
    cell: &Cell,
    audit: &Audit,
    filter: AuditFilter,
    follow: bool,
    out: &mut Sink<'_, List<AuditEntry>, AuditEntry>,
) -> Answered {
    let mut nodes: BTreeSet<NodeId> = cell.state().full_nodes().map(|(node, _)| *node).collect();
    let mut after = Positions::new();
    let (mut entries, missing) = gather(cell, audit, nodes, &filter, &mut after).await;
    if !follow {
        return out.respond(documents::list(clock::now().wall_ms, Coverage::without(missing), entries)).await;
    }
    let filter = AuditFilter { limit: MAX_ENTRIES, ..filter };
    loop {
        for entry in entries {
            out.item(entry).await?;
        }
        sleep(FOLLOW_INTERVAL).await;
        nodes = keepers(cell).into_iter().collect();
        (entries, _) = gather(cell, audit, nodes, &filter, &mut after).await;
    }
}

/// Collects the entries of `nodes` and of this node, and advances `after`. Also returns the names of the
/// nodes that did not respond.
async fn gather(
    cell: &Cell,
    audit: &Audit,
    mut nodes: BTreeSet<NodeId>,
    filter: &AuditFilter,
    after: &mut Positions,
) -> (Vec<AuditEntry>, Vec<String>) {
    nodes.insert(cell.me());
    let mut asked = JoinSet::new();
    for node in nodes.iter().copied().filter(|node| cell.peers.is_alive(*node)) {
        let peers = cell.peers.clone();
        let audit = audit.clone();
        let filter = filter.clone();
        let after = after.clone();
        asked.spawn(async move {
            if node == peers.me() {
                return Some((node, audit.read(filter, after).await.ok()?));
            }
            let page = peers.ask(node, &ask::Audit { filter, after }).await.ok()?;
            Some((node, (page.entries, page.positions)))
        });
    }
    let mut all = Vec::new();
    while let Some(answer) = asked.join_next().await {
        let Ok(Some((node, (entries, positions)))) = answer else { continue };
        nodes.remove(&node);
        all.extend(entries);
        newest(&mut all, filter.limit);
        for (writer, seq) in positions {
            after.entry(writer).and_modify(|known| *known = seq.max(*known)).or_insert(seq);
        }
    }
    (all, nodes.into_iter().map(|node| cell.name(node)).collect())
}
