//! Requests that list, move, rename and delete volumes, or access their files.

mod list;
mod mirrors;
mod records;
mod removal;

use agent_control::{
    backups::{
        Backups,
        moving::{self, Destination},
        volumes,
    },
    volumes::LocalVolumes,
};
use api::calls;
use model::error::Refusal;
use wire::peer_request::VolumeSelector;

use crate::{
    request::{
        context::Context,
        handler::{Client, DirectHandler, Responded},
    },
    storage::backups::{volume_key, with_progress},
};

impl DirectHandler for calls::RemoveVolumes {
    type State = LocalVolumes;

    async fn respond(self, cx: &Context<'_>, local_volumes: &LocalVolumes, _: Client<'_>) -> Responded<Self> {
        let of = VolumeSelector { job: cx.key(&self.job), index: self.index, name: self.name };
        let removal = removal::Removal::find(cx, local_volumes, of, self.on.as_deref()).await?;
        Ok(if self.dry_run { removal.preview() } else { removal.carry_out().await? })
    }
}

impl DirectHandler for calls::MoveVolumes {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        if mirrors::is_mirrored(cx, &task) {
            return mirrors::move_primary(cx, self, client.out).await;
        }
        with_progress(
            client.out,
            moving::request(backups, &cx.stamp.principal, task, Destination::Node(self.to)),
        )
        .await
    }
}

impl DirectHandler for calls::EvacuateVolumes {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        if mirrors::is_mirrored(cx, &task) {
            return Err(Refusal::invalid("the volumes are mirrored, so the drain itself moves them").into());
        }
        with_progress(
            client.out,
            moving::request(backups, &cx.stamp.principal, task, Destination::AwayFrom(self.from)),
        )
        .await
    }
}

impl DirectHandler for calls::AccessFiles {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        with_progress(client.out, volumes::files(backups, &cx.stamp.principal, &task, self.request)).await
    }
}
