//! Requests about the cell as a whole: settings, freezes, rotations, recovery and upgrades.

mod freeze;
pub(crate) mod propagation;
mod recovery;
mod rotation;
mod settings;
mod upgrades;

use agent_control::{
    doctor::tolerance,
    recovery::{Recovery, recover, trust},
};
use api::{calls, documents::Single};
use ledger::Command;
use model::error::Refusal;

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
        settings::set(cx, Command::Set { lost_after_ms, range, node_loss, domains, images, logs }).await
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
        freeze::change(cx, Command::Freeze { for_ms: self.for_ms }).await
    }
}

impl ChangeHandler for calls::Thaw {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        freeze::change(cx, Command::Thaw { until_ms: None }).await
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
