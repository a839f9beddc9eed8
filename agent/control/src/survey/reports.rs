//! Collects the reports and the newest ledger directly from the nodes, which works without a placer.

use std::{sync::Arc, time::Duration};

use agent_core::{explain::documents::Seen, place};
use agent_member::cell::Cell;
use host::clock;
use ledger::{Entry, Ledger};
use model::{error::Refusal, ids::NodeId};
use raft::known_level;
use serde_json::Value;
use tokio::time::timeout;
use wire::peer_request::{NodeSnapshot, PeerRequest, PeerResponse, ask};

use super::Surveyor;
use crate::errors::invalid;

/// Timeout for the nodes' snapshots.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(400);

/// Describes the cell as this node sees it. `stale` means that the data does not come from the placer.
pub fn cell_view(cell: &Cell, ledger: Arc<Ledger>, stale: bool) -> Seen {
    let address = |id: &NodeId| cell.peers.address(*id).map(|addr| (*id, addr.to_string()));
    let has_closed_nodes = ledger.roster.values().any(|member| member.network.reach.is_closed);
    let round_trip = |id: &NodeId| {
        let measured =
            if has_closed_nodes { cell.round_trip_us(*id) } else { cell.notable_round_trip_us(*id) };
        Some((*id, measured?))
    };
    Seen {
        round_trips_us: ledger.roster.keys().filter(|_| !stale).filter_map(round_trip).collect(),
        addresses: ledger.roster.keys().filter_map(address).collect(),
        ledger,
        stale,
        placer: if stale { None } else { Some(cell.me()) },
        voters: cell.ledger.voters(),
        alive: cell.peers.alive(),
        now: clock::now(),
    }
}

/// This node's snapshot of itself.
pub async fn own_report(surveyor: &Surveyor) -> Result<NodeSnapshot, Refusal> {
    let applied = surveyor.cell.state().applied;
    let voter = surveyor.cell.ledger.voters().contains(&surveyor.cell.me());
    let part = surveyor.node.read(move |core| place::self_report(core, applied, voter)).await;
    part.ok_or_else(|| invalid("the agent is shutting down"))
}

/// Collects the snapshots of all nodes that respond in time. This node's own snapshot comes first.
pub async fn collect_reports(surveyor: &Surveyor, within: Duration) -> Result<Vec<NodeSnapshot>, Refusal> {
    let (mut asked, _) = surveyor.cell.ask_members(&ask::Snapshot, within);
    let mut parts = vec![own_report(surveyor).await?];
    while let Some((_, answer)) = asked.next().await {
        match answer {
            Ok(part) => parts.push(*part),
            // A node without a snapshot is listed as missing.
            Err(error) => tracing::debug!("cannot get a node's snapshot: {error}"),
        }
    }
    Ok(parts)
}

/// The newest ledger among the nodes. It contains changes that were acknowledged by a placer that is dead
/// now.
pub async fn newest_ledger(
    cell: &Cell,
    ledger: Arc<Ledger>,
    parts: &[NodeSnapshot],
    within: Duration,
) -> Arc<Ledger> {
    let Some(newest) = parts.iter().max_by_key(|part| part.applied) else { return ledger };
    if newest.applied <= ledger.applied {
        return ledger;
    }
    let question = PeerRequest::PullLedger {
        after: ledger.applied,
        wait_ms: 0,
        level: known_level(),
        generation: ledger.cell_generation(),
        changed_ms: None,
    };
    let pulled = async {
        let mut answers = cell.peers.begin(newest.node.id, &question).await.ok()?;
        match answers.next_joined(within).await.ok()? {
            PeerResponse::Entries { first, entries, .. } => with_entries(&ledger, first, &entries),
            PeerResponse::LedgerPart { text, .. } => serde_json::from_str(&text).ok().map(Arc::new),
            _ => None,
        }
    };
    // If the newer ledger cannot be read, this node's copy is used.
    timeout(within + cell.peers.allowance(newest.node.id), pulled).await.ok().flatten().unwrap_or(ledger)
}

/// Applies more entries to a copy of the ledger. `first` is the index of the first entry.
pub fn with_entries(ledger: &Arc<Ledger>, first: u64, entries: &[Value]) -> Option<Arc<Ledger>> {
    let mut grown = Ledger::clone(ledger);
    for (index, text) in (first..).zip(entries) {
        if index == grown.applied + 1 {
            let entry: Entry = serde_json::from_value(text.clone()).ok()?;
            grown.apply(index, &entry);
        }
    }
    Some(Arc::new(grown))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::Command;
    use model::ids::CellId;

    use super::*;

    #[test]
    fn a_ledger_grows_by_what_it_lacks() {
        let entry = |command| serde_json::to_value(Entry::new(None, 0, command)).unwrap();
        let admit = |id: u64| entry(Command::Admit { node: NodeId(id), name: format!("n{id}") });
        let found =
            entry(Command::CreateCell { cell: CellId("ab".repeat(32)), name: "home".into(), generation: 1 });
        let one = with_entries(&Arc::default(), 1, &[found.clone(), admit(1)]).unwrap();
        // Starts at the first entry, which the ledger already has.
        let two = with_entries(&one, 1, &[found, admit(1), admit(2)]).unwrap();
        assert_eq!((two.applied, two.roster.len()), (3, 2));
        // An entry that does not follow the last applied one is ignored.
        assert_eq!(with_entries(&one, 4, &[admit(4)]).unwrap().applied, 2);
        assert!(with_entries(&one, 3, &[Value::Null]).is_none());
    }
}
