//! The handlers of [`calls::SecretsCall`].

use api::calls;

use crate::server::{
    Context, Decided,
    change::ChangeHandler,
    handler::{Client, DirectHandler, Responded},
    secret,
};

impl DirectHandler for calls::ListSecrets {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(secret::list(cx.services, cx.stamp.principal.clone()).await?)
    }
}

impl ChangeHandler for calls::SetSecret {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let _sealing = cx.services.identity.sealing().read().await;
        secret::set(cx, cx.key(&self.secret), &self.value, self.by_run).await
    }
}

impl ChangeHandler for calls::RemoveSecret {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        secret::remove(cx, cx.key(&self.secret)).await
    }
}
