//! Requests about backups and snapshots. [`agent_control::backups`] does the work, and runs the schedule.
//!
//! Most handlers let the ledger catch up first: the store may just have been set, or the task stopped,
//! through another node.

mod settings;

use agent_control::backups::{
    Backups, WORKING_INTERVAL,
    cell_snapshot::{Extra, take},
    fetch, list, owned, snapshots, volumes,
};
use api::{
    JobName, calls,
    documents::{
        attach::CopyStarted,
        backups::{RestoreChecked, SnapshotPart},
    },
};
use backup::{Fetch, Form};
use gossip::parts::{MAX_PART_BYTES, Part};
use ledger::BackupStep;
use model::{error::Refusal, volume::VolumeKey};
use serde_json::json;

use crate::request::{
    change::{self, ChangeHandler},
    connection::{Answered, Decided, Out, Stopped},
    context::Context,
    encoded::Encoded,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    sink::Sink,
};

/// Waits for the ledger to catch up, and returns the task whose volumes the call names.
pub(crate) async fn volume_key(cx: &Context<'_>, job: &JobName, index: u32) -> VolumeKey {
    cx.cell.catch_up().await;
    VolumeKey { job: cx.key(job).base(), index }
}

impl DirectHandler for calls::ListBackups {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        with_progress(client.out, owned::list(backups, &cx.stamp.principal, &task)).await
    }
}

impl DirectHandler for calls::BackUpVolumes {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        with_progress(client.out, volumes::save(backups, &cx.stamp.principal, &task)).await
    }
}

impl StreamHandler<SnapshotPart> for calls::SaveSnapshot {
    type State = ();

    async fn stream(
        self,
        cx: &Context<'_>,
        _: &(),
        out: &mut Sink<'_, Self::Response, SnapshotPart>,
    ) -> Answered {
        save_snapshot(cx, Extra::Machines, out).await
    }
}

impl StreamHandler<SnapshotPart> for calls::SaveSnapshotWithSecrets {
    type State = Backups;

    async fn stream(
        self,
        cx: &Context<'_>,
        backups: &Backups,
        out: &mut Sink<'_, Self::Response, SnapshotPart>,
    ) -> Answered {
        let secrets = snapshots::secrets(backups, &cx.stamp.principal, self.recipient, self.key).await?;
        save_snapshot(cx, Extra::Secrets(secrets), out).await
    }
}

impl DirectHandler for calls::StoreSnapshot {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        cx.cell.catch_up().await;
        with_progress(client.out, snapshots::save(backups, Some(cx.stamp.principal.clone()))).await
    }
}

impl DirectHandler for calls::ListSnapshots {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        cx.cell.catch_up().await;
        with_progress(client.out, list(backups, backup::FIRST_REPOSITORY.into())).await
    }
}

impl StreamHandler<SnapshotPart> for calls::FetchSnapshot {
    type State = Backups;

    async fn stream(
        self,
        cx: &Context<'_>,
        backups: &Backups,
        out: &mut Sink<'_, Self::Response, SnapshotPart>,
    ) -> Answered {
        cx.cell.catch_up().await;
        let text = with_progress(out.frames, snapshots::fetch(backups, self.id)).await?;
        send_snapshot(&text, out).await
    }
}

impl DirectHandler for calls::ShowStore {
    type State = ();

    async fn respond(self, cx: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        cx.cell.catch_up().await;
        Ok(settings::describe(cx.cell, false))
    }
}

impl ChangeHandler for calls::SetStore {
    type State = Backups;

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        settings::set(cx, &self.store).await
    }

    async fn receive(
        self,
        cx: Context<'_>,
        backups: &Backups,
        out: &mut Out,
    ) -> Result<Encoded<Self::Response>, Stopped> {
        settings::try_new(&cx, backups, &self.store, out).await?;
        Ok(change::submit(cx, self).await?)
    }
}

impl ChangeHandler for calls::RemoveStore {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        settings::change(cx, BackupStep::Store(None), "removed the backup store").await
    }
}

/// Waits for `work` while sending progress messages to the client.
pub(crate) async fn with_progress<T>(
    out: &mut Out,
    work: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Stopped> {
    Ok(out.during("copying", WORKING_INTERVAL, Box::pin(work)).await??)
}

const SNAPSHOT_PART_BYTES: usize = 1 << 20;

pub(crate) async fn save_snapshot(
    cx: &Context<'_>,
    extra: Extra,
    out: &mut Sink<'_, SnapshotPart>,
) -> Answered {
    let (text, _turn) = take(cx.surveyor, &cx.stamp.principal, extra).await?;
    send_snapshot(&text, out).await
}

/// Sends a file in parts.
pub(crate) async fn send_snapshot(text: &str, out: &mut Sink<'_, SnapshotPart>) -> Answered {
    let mut offset = 0;
    while offset < text.len() {
        let end = text.floor_char_boundary(offset + SNAPSHOT_PART_BYTES);
        out.item(SnapshotPart { offset, text: text[offset..end].into() }).await?;
        offset = end;
    }
    Ok(())
}

impl DirectHandler for calls::ListBackupFiles {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        with_progress(client.out, fetch::list(backups, &cx.stamp.principal, &task, self.backup, self.path))
            .await
    }
}

impl DirectHandler for calls::CheckRestore {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        let node = with_progress(client.out, fetch::check_restore(backups, &task, self.replace)).await?;
        Ok(RestoreChecked { node })
    }
}

impl StreamHandler<CopyStarted> for calls::FetchBackup {
    type State = Backups;

    async fn stream(
        self,
        cx: &Context<'_>,
        backups: &Backups,
        out: &mut Sink<'_, Self::Response, CopyStarted>,
    ) -> Answered {
        let task = volume_key(cx, &self.job, self.index).await;
        let found = owned::repository_of(backups, &cx.stamp.principal, &task, &self.backup);
        let repository = with_progress(out.frames, found).await?;
        let form = if self.as_archive { Form::Archive } else { Form::Content };
        let wanted = Fetch { backup: self.backup, path: self.path.into(), form };
        let (mut pieces, work) = fetch::read(backups, repository, wanted);
        let out = out.start(CopyStarted { node: cx.cell.own_name(), ..CopyStarted::default() }).await?;
        let send = async {
            while let Some(piece) = pieces.recv().await {
                for bytes in piece.chunks(MAX_PART_BYTES) {
                    out.part(&Part::Out(bytes.to_vec())).await?;
                }
            }
            Ok::<(), Stopped>(())
        };
        // A failure of the work must not cancel `send` in the middle of a part.
        let work = Box::pin(async { Ok::<_, Stopped>(work.await) });
        let (done, ()) = tokio::try_join!(work, send)?;
        out.part(&done.map_or_else(Part::Failed, |()| Part::End(json!({})))).await
    }
}
