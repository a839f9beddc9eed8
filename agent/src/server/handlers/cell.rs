//! The handlers of [`calls::CellCall`].

use api::{calls, documents::Single};
use ledger::Command;
use model::error::Refusal;

use crate::server::{
    Context, Decided, Incoming, Out, cell,
    change::ChangeHandler,
    encoded::Encoded,
    freeze, gather,
    handler::{Client, DirectHandler, Responded, UploadHandler},
    read::{Query, ReadHandler},
    recover, rotation, tolerance, upgrade,
};

impl ReadHandler for calls::ShowCell {
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_ledger(|seen, coverage| {
            Ok(Single { coverage, document: cell::cell(&seen.ledger, &seen.voters) })
        })
    }

    async fn receive(self, cx: Context<'_>) -> Result<Encoded<Self::Response>, Refusal> {
        let response = gather::read(&cx, self).await?;
        let tolerance = tolerance::of_cell(cx.services).await;
        response.map(|mut cell| {
            cell.document.tolerance = tolerance;
            cell
        })
    }
}

impl ReadHandler for calls::SummarizeCell {
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_survey(|view| Ok(view.survey.summary(view.may_read)))
    }
}

impl ChangeHandler for calls::SetCell {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::SetCell { lost_after_ms, host_network, node_loss, domains } = self.clone();
        cell::set(cx, Command::Set { lost_after_ms, host_network, node_loss, domains }).await
    }
}

impl ChangeHandler for calls::Rotate {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        rotation::change(cx, self.step).await
    }
}

impl DirectHandler for calls::ShowRotation {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        rotation::show(cx.services, self.wait_for, client.out).await
    }
}

impl ChangeHandler for calls::Freeze {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        freeze::change(cx, Command::Freeze { for_ms: self.for_ms }).await
    }
}

impl ChangeHandler for calls::Thaw {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        freeze::change(cx, Command::Thaw { until_ms: None }).await
    }
}

impl DirectHandler for calls::Recover {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(recover::recover(cx.services, &self.options, cx.by()).await?)
    }
}

impl DirectHandler for calls::Trust {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(recover::trust(cx.services, self.address, self.fingerprint, self.secret).await?)
    }
}

impl ChangeHandler for calls::Resolve {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        recover::resolve(cx, self.verb, &self.names, self.all).await
    }
}

impl ChangeHandler for calls::ControlUpgrade {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        upgrade::decide(cx, &self.step).await
    }
}

impl UploadHandler for calls::UploadBinary {
    async fn receive(self, cx: &Context<'_>, read: Incoming<'_>, out: &mut Out) -> Responded<Self> {
        upgrade::upload(cx.services, &self.digest, self.bytes, read, out).await
    }
}

impl DirectHandler for calls::ShowUpgrade {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(upgrade::status(&cx.ledger()))
    }
}
