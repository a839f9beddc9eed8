//! An operator's declaration after a recovery that nodes are off.

use std::{collections::BTreeSet, time::Duration};

use agent_control::{recovery, roster};
use agent_core::cell::recovery::names;
use agent_member::{cell::Cell, journal::of_cell};
use api::{calls, documents::cell::recovery::Resolved};
use ledger::{Command, RecoveryStep};
use model::{error::Refusal, ids::NodeId};
use wire::peer_request::ask;

use crate::request::{change::ChangeHandler, connection::Decided, context::Context};

/// The timeout for pinging a node that was declared off.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

impl ChangeHandler for calls::Resolve {
    type State = ();

    /// Records that the named nodes are off.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let ledger = cx.ledger();
        let find = |name: &String| match name.parse() {
            Ok(id) if ledger.unheard().contains(&id) => Ok(id),
            _ => roster::find_node(&ledger, name),
        };
        let nodes = self.names.iter().map(find).collect::<Result<BTreeSet<_>, _>>()?;
        let is_repeated = ledger.previous_answer(&cx.stamp).is_some();
        if !is_repeated && !ledger.recoveries.is_empty() {
            check_off(cx.cell, &nodes).await?;
        }
        let decided = names(&ledger, nodes.iter().copied());
        drop(ledger);
        let event =
            of_cell("declared_off", format!("{} declared these nodes off: {}", cx.by(), decided.join(", ")));
        let changed =
            !decided.is_empty() && cx.commit(Command::Recovery(RecoveryStep::Off(nodes)), event).await?;
        let ledger = cx.ledger();
        Ok(Resolved { names: decided, unheard: names(&ledger, ledger.unheard()), changed })
    }
}

/// Checks that the nodes are really off. Membership can be slow to detect a failure, so nodes that it
/// considers alive are pinged.
async fn check_off(cell: &Cell, nodes: &BTreeSet<NodeId>) -> Result<(), Refusal> {
    for node in nodes.iter().copied().filter(|node| cell.peers.is_alive(*node)) {
        if node == cell.me() || cell.peers.ask_within(node, &ask::Ping, PING_TIMEOUT).await.is_ok() {
            return Err(recovery::not_off(&cell.name(node)));
        }
    }
    Ok(())
}
