//! Requests about the cell as a whole: settings, freezes, rotations, recovery and upgrades.

pub(crate) mod propagation;
mod rotation;
mod settings;
mod upgrades;

use std::{collections::BTreeSet, time::Duration};

use agent_control::{
    doctor::tolerance,
    recovery::{self, Recovery, recover, trust},
    roster,
};
use agent_core::{cell::recovery::names, explain::documents};
use agent_member::{cell::Cell, journal::of_cell};
use api::{
    calls,
    documents::{
        Single,
        cell::{
            freeze::{FreezeChanged, Frozen},
            recovery::Resolved,
        },
    },
};
use ledger::{Command, RecoveryStep};
use model::{error::Refusal, ids::NodeId};
use wire::peer_request::ask;

use crate::request::{
    change::ChangeHandler,
    connection::Decided,
    context::Context,
    encoded::Encoded,
    gather,
    handler::{Client, DirectHandler, Responded},
    read::{Query, ReadHandler},
};

impl ReadHandler for calls::ShowCell {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_ledger(|seen, coverage| {
            Ok(Single { coverage, document: settings::describe(&seen.ledger, &seen.voters) })
        })
    }

    async fn receive(self, cx: Context<'_>, _: &()) -> Result<Encoded<Self::Response>, Refusal> {
        let response = gather::read(&cx, self).await?;
        let tolerance = tolerance::assess(cx.cell, cx.identity).await;
        response.map(|mut cell| {
            cell.document.tolerance = tolerance;
            cell
        })
    }
}

impl ReadHandler for calls::SummarizeCell {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_survey(|view| Ok(view.survey.summary(view.may_read)))
    }
}

impl ChangeHandler for calls::SetCell {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::SetCell { lost_after_ms, range, node_loss, domains, images, mut logs } = self.clone();
        if let Some(name) = logs.logs_headers.as_mut().filter(|name| !name.is_empty() && !name.contains('/'))
        {
            *name = format!("{}/{name}", cx.by());
        }
        let command = Command::Set { lost_after_ms, range, node_loss, domains, images, logs };
        let cell = settings::set(cx, command).await?;
        if range.is_some() {
            settings::wait_for_blocks(cx).await;
        }
        Ok(cell)
    }
}

impl ChangeHandler for calls::SetPageDomain {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        settings::set(cx, Command::SetPageDomain { domain: self.domain.clone() }).await
    }
}

impl DirectHandler for calls::ShowRotation {
    type State = ();

    async fn respond(self, cx: &Context<'_>, _: &(), client: Client<'_>) -> Responded<Self> {
        rotation::show(cx.cell, cx.identity, self.wait_for, client.out).await
    }
}

impl ChangeHandler for calls::Freeze {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        change_freeze(cx, Command::Freeze { for_ms: self.for_ms }).await
    }
}

impl ChangeHandler for calls::Thaw {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        change_freeze(cx, Command::Thaw { until_ms: None }).await
    }
}

impl DirectHandler for calls::Recover {
    type State = Recovery;

    async fn respond(self, cx: &Context<'_>, recovery: &Recovery, _: Client<'_>) -> Responded<Self> {
        Ok(recover(recovery, &self.options, cx.by()).await?)
    }
}

impl DirectHandler for calls::Trust {
    type State = Recovery;

    async fn respond(self, _: &Context<'_>, recovery: &Recovery, _: Client<'_>) -> Responded<Self> {
        Ok(trust(recovery, self.address, self.fingerprint, self.secret).await?)
    }
}

impl DirectHandler for calls::ShowUpgrade {
    type State = ();

    async fn respond(self, cx: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        Ok(upgrades::status(&cx.ledger()))
    }
}

/// Commits a `Command::Freeze` or `Command::Thaw`.
pub(crate) async fn change_freeze(cx: &Context<'_>, command: Command) -> Decided<FreezeChanged> {
    let (_, changed) = cx.propose(command).await?;
    let frozen = documents::frozen(&cx.ledger());
    let by = cx.by();
    if changed {
        let event = match frozen.as_deref() {
            None => of_cell("thawed", format!("{by} ended the freeze")),
            Some(Frozen { until: None, .. }) => of_cell("frozen", format!("{by} froze the cell")),
            Some(Frozen { until: Some(end), .. }) => {
                of_cell("frozen", format!("{by} froze the cell until {end}"))
            }
        };
        cx.record(event);
    }
    Ok(FreezeChanged { frozen, changed })
}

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
