//! Requests that read the files of a backup, or check a restore.

use agent_control::backups::{Backups, fetch, owned};
use api::{
    calls,
    documents::{attach::CopyStarted, backups::RestoreChecked},
};
use backup::{Fetch, Form};
use gossip::parts::{MAX_PART_BYTES, Part};
use serde_json::json;

use super::{volume_key, with_progress};
use crate::request::{
    connection::{Answered, Stopped},
    context::Context,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    sink::Sink,
};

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
