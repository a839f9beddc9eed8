//! The handlers of [`calls::ImagesCall`].

use api::calls;
use wire::images::Login;

use crate::server::{
    Context, Incoming, Out,
    handler::{Client, DirectHandler, Responded, UploadHandler},
    image, registries,
};

impl DirectHandler for calls::ListImages {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(image::list(cx.services).await?)
    }
}

impl DirectHandler for calls::InspectImage {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        registries::check_image(cx, &self.reference, false).await?;
        Ok(image::ports(cx, &self.reference).await?)
    }
}

impl DirectHandler for calls::PullImage {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        registries::check_image(cx, &self.reference, true).await?;
        image::pull(cx, self.reference, client.out).await
    }
}

impl UploadHandler for calls::UploadImage {
    async fn receive(self, cx: &Context<'_>, read: Incoming<'_>, out: &mut Out) -> Responded<Self> {
        image::upload(cx, &self.name, self.bytes, read, out).await
    }
}

impl DirectHandler for calls::LoadImage {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        image::load(cx.services, self.path, self.name, client.out).await
    }
}

impl DirectHandler for calls::RemoveImage {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(image::remove(cx.services, self.reference).await?)
    }
}

impl DirectHandler for calls::PruneImages {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(image::prune(cx.services, self.unused_ms, self.loaded).await)
    }
}

impl DirectHandler for calls::LogInToRegistry {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        let login = Login { user: self.user, password: self.password };
        Ok(cx.services.storage.images.login(&self.registry, login).await?)
    }
}

impl DirectHandler for calls::LogOutOfRegistry {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(cx.services.storage.images.logout(&self.registry).await?)
    }
}
