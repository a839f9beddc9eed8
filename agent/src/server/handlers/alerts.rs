//! The handlers of [`calls::AlertsCall`].

use agent_core::alerts::messages;
use api::calls;

use crate::server::{
    Context, Decided, alerts,
    change::ChangeHandler,
    read::{Query, ReadHandler, list},
};

impl ReadHandler for calls::ListAlerts {
    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let reader = cx.stamp.principal.clone();
        Query::from_ledger(move |seen, coverage| {
            Ok(messages::list(&seen.ledger, &reader, list(seen, coverage, Vec::new())))
        })
    }
}

impl ChangeHandler for calls::SetAlerts {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let _sealing = cx.services.identity.sealing().read().await;
        alerts::set(cx, self.owner.as_ref(), &self.document).await
    }
}

impl ChangeHandler for calls::RemoveRule {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        alerts::remove_rule(cx, cx.key(&self.rule)).await
    }
}

impl ChangeHandler for calls::RemoveReceiver {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        alerts::remove_receiver(cx, &self.name).await
    }
}
