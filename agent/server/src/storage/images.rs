//! Requests about images and registries.

pub(crate) mod registries;
pub(crate) mod store;
pub(crate) mod tags;
mod visibility;

use agent_images::Images;
use api::calls;
use wire::images::Login;

use crate::request::{
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

impl DirectHandler for calls::PullImage {
    type State = Images;

    async fn respond(self, cx: &Context<'_>, images: &Images, client: Client<'_>) -> Responded<Self> {
        visibility::check(cx, &self.reference)?;
        images.check_jobs_using(&cx.stamp.principal, &self.reference)?;
        store::pull(cx, images, self.reference, client.out).await
    }
}

impl DirectHandler for calls::LogInToRegistry {
    type State = Images;

    async fn respond(self, _: &Context<'_>, images: &Images, _: Client<'_>) -> Responded<Self> {
        let login = Login { user: self.user, password: self.password };
        Ok(images.login(&self.registry, login).await?)
    }
}

impl DirectHandler for calls::LogOutOfRegistry {
    type State = Images;

    async fn respond(self, _: &Context<'_>, images: &Images, _: Client<'_>) -> Responded<Self> {
        Ok(images.logout(&self.registry).await?)
    }
}
