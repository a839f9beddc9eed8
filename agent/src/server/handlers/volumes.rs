//! The handlers of [`calls::VolumesCall`].

use api::calls;
use model::{ids::JobKey, volume::VolumeKey};
use wire::peer_request::VolumeSelector;

use crate::server::{
    Context, Decided,
    change::ChangeHandler,
    handler::{Client, DirectHandler, Responded},
    volume,
};

impl DirectHandler for calls::ListVolumes {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(volume::list(cx).await?)
    }
}

impl DirectHandler for calls::RemoveVolumes {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        let of = VolumeSelector { job: cx.key(&self.job), index: self.index, name: self.name };
        let removal = volume::Removal::find(cx, of, self.on.as_deref()).await?;
        Ok(if self.dry_run { removal.preview() } else { removal.carry_out().await? })
    }
}

impl ChangeHandler for calls::ForgetVolumes {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = VolumeKey { job: cx.key(&self.job), index: self.index };
        volume::forget(cx, key, self.node, &self.names).await
    }
}

impl ChangeHandler for calls::StartEmpty {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = VolumeKey { job: cx.key(&self.job), index: self.index };
        volume::start_empty(cx, key).await
    }
}

impl ChangeHandler for calls::RenameVolumes {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = VolumeKey { job: cx.key(&self.job), index: self.index };
        let job = JobKey { owner: key.job.owner.clone(), name: self.to_job.clone() };
        volume::rename(cx, key, VolumeKey { job, index: self.to_index }).await
    }
}
