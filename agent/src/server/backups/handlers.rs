//! The handlers of [`calls::BackupsCall`], and of the calls that move volumes or access their files.
//!
//! Most of them let the ledger catch up first: the store may just have been set, or the task stopped, through another node.

use api::{JobName, calls, documents::backup::SnapshotPart};
use ledger::BackupStep;

use super::{
    Index, list,
    moving::{self, Destination},
    snapshots, step, store, volumes, with_progress,
};
use crate::server::{
    Answered, Context, Decided, Out, Stopped,
    change::{self, ChangeHandler},
    encoded::Encoded,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    sink::Sink,
    snapshot::{self, Extra},
};

/// Waits for the ledger to catch up, and returns the task whose volumes the call names.
async fn task(cx: &Context<'_>, job: &JobName, index: u32) -> Index {
    cx.cell.catch_up().await;
    (cx.key(job).base(), index)
}

impl DirectHandler for calls::MoveVolumes {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        let task = task(cx, &self.job, self.index).await;
        with_progress(client.out, moving::request(cx, task, Destination::Node(self.to))).await
    }
}

impl DirectHandler for calls::EvacuateVolumes {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        let task = task(cx, &self.job, self.index).await;
        with_progress(client.out, moving::request(cx, task, Destination::AwayFrom(self.from))).await
    }
}

impl DirectHandler for calls::AccessFiles {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        let task = task(cx, &self.job, self.index).await;
        with_progress(client.out, volumes::files(cx, &task, self.request)).await
    }
}

impl DirectHandler for calls::ListBackups {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        let task = task(cx, &self.job, self.index).await;
        with_progress(client.out, list(cx.services, step::repository(&task))).await
    }
}

impl DirectHandler for calls::BackUpVolumes {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        let task = task(cx, &self.job, self.index).await;
        with_progress(client.out, volumes::save(cx, &task)).await
    }
}

impl DirectHandler for calls::RestoreVolumes {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        let task = task(cx, &self.job, self.index).await;
        with_progress(client.out, volumes::restore(cx, &task, self.backup, self.on, self.replace)).await
    }
}

impl StreamHandler<SnapshotPart> for calls::SaveSnapshot {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, SnapshotPart>) -> Answered {
        snapshot::save(cx, Extra::Machines, out).await
    }
}

impl StreamHandler<SnapshotPart> for calls::SaveSnapshotWithSecrets {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, SnapshotPart>) -> Answered {
        let secrets = snapshots::secrets(cx.services, &cx.stamp.principal, self.recipient, self.key).await?;
        snapshot::save(cx, Extra::Secrets(secrets), out).await
    }
}

impl DirectHandler for calls::StoreSnapshot {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        cx.cell.catch_up().await;
        with_progress(client.out, snapshots::save(cx.services, Some(cx.stamp.principal.clone()))).await
    }
}

impl DirectHandler for calls::ListSnapshots {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        cx.cell.catch_up().await;
        with_progress(client.out, list(cx.services, backup::FIRST_REPOSITORY.into())).await
    }
}

impl StreamHandler<SnapshotPart> for calls::FetchSnapshot {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, SnapshotPart>) -> Answered {
        cx.cell.catch_up().await;
        let text = with_progress(out.frames, snapshots::fetch(cx.services, self.id)).await?;
        snapshot::send(&text, out).await
    }
}

impl ChangeHandler for calls::RestoreSnapshot {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let _sealing = cx.services.identity.sealing().read().await;
        store::restore(cx, &self.part).await
    }
}

impl ChangeHandler for calls::ScheduleSnapshots {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let _sealing = cx.services.identity.sealing().read().await;
        store::schedule_snapshots(cx, self.schedule.as_ref()).await
    }
}

impl DirectHandler for calls::ShowStore {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        cx.cell.catch_up().await;
        Ok(store::describe(cx.services, false))
    }
}

impl ChangeHandler for calls::SetStore {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let _sealing = cx.services.identity.sealing().read().await;
        store::set(cx, &self.store).await
    }

    async fn receive(self, cx: Context<'_>, out: &mut Out) -> Result<Encoded<Self::Response>, Stopped> {
        store::try_new(&cx, &self.store, out).await?;
        Ok(change::submit(cx, self).await?)
    }
}

impl ChangeHandler for calls::RemoveStore {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let _sealing = cx.services.identity.sealing().read().await;
        store::change(cx, BackupStep::Store(None), "removed the store of backups").await
    }
}
