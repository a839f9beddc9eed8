//! The commands for mirrored volumes (`copies = 2`).

mod moving;
mod verify;

use agent_control::roster::find_node;
use agent_core::explain::mirrors::{self, promotion};
use agent_member::journal::of_job;
use api::{
    EventRecord, JobName, calls,
    documents::{
        Single,
        mirrors::{CopyPromoted, TaskMirror},
    },
};
use host::clock;
use ledger::{Command, MirrorChange, MirrorStep, PairChange, level::LEVEL_2_1};
use model::{error::Refusal, volume::VolumeKey};
use placement::{intent::Intent, view::View};

use crate::request::{
    change::ChangeHandler,
    connection::Decided,
    context::Context,
    forward::ForwardError,
    gather,
    read::{Query, ReadHandler},
};

pub(super) use self::moving::move_primary;

pub(super) fn is_mirrored(cx: &Context<'_>, task: &VolumeKey) -> bool {
    let ledger = cx.ledger();
    mirrors::find(&ledger.volumes, &mirrors::holder(&ledger, &task.job, task.index)).is_ok()
}

/// The name of the volumes that a call's task mounts.
fn holder(cx: &Context<'_>, job: &JobName, index: u32) -> VolumeKey {
    mirrors::holder(&cx.ledger(), &cx.key(job), index)
}

async fn read_state(cx: &Context<'_>, job: &JobName, index: u32) -> Result<Single<TaskMirror>, Refusal> {
    gather::read(cx, calls::ShowMirror { job: job.clone(), index }).await?.decode()
}

/// Runs a check against the view of this node's placer.
async fn check_view<T: Send + 'static>(
    cx: &Context<'_>,
    check: impl FnOnce(&Intent, &View) -> Result<T, Refusal> + Send + 'static,
) -> Decided<T> {
    gather::catch_up(cx.cell, cx.placer).await;
    let checked = cx.placer.read(move |core| {
        let (intent, view) = core.view().filter(|(_, view)| !view.gathering)?;
        Some(check(intent, view))
    });
    match checked.await.flatten() {
        Some(checked) => Ok(checked?),
        None => Err(ForwardError::NotReady(
            "it has just become the placer, and waits for the nodes' reports".into(),
        )),
    }
}

impl ReadHandler for calls::ShowMirror {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let task = VolumeKey { job: cx.key(&self.job), index: self.index };
        Query::from_state(move |core| {
            let document =
                mirrors::of_task(core, &task.job, task.index).ok_or_else(|| mirrors::not_mirrored(&task));
            Box::new(move |_, coverage| Ok(Single { coverage, document: document? }))
        })
    }
}

impl ChangeHandler for calls::PromoteCopy {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = holder(cx, &self.job, self.index);
        let ledger = cx.ledger();
        let on = self.on.as_deref().map(|name| find_node(&ledger, name)).transpose()?;
        let mut mirror = mirrors::find(&ledger.volumes, &key)?.clone();
        let mut node = mirror.pair.primary;
        let mut loss = None;
        // A repeated request would fail the checks. The ledger does not apply it again, and returns its first answer.
        if ledger.previous_answer(&cx.stamp).is_none() {
            let now_ms = clock::now().wall_ms;
            let request = promotion::Request {
                key: key.clone(),
                on,
                accept_loss: self.accept_loss,
                now_ms,
                keeps_newer_copies: ledger.level >= LEVEL_2_1,
            };
            let checked =
                check_view(cx, move |intent, view| promotion::check(&request, &intent.volumes, view)).await?;
            mirror = checked.mirror;
            node = checked.node;
            loss = Some(checked.loss);
        }
        let name = ledger.member_name(node);
        let mut text = format!("{} promoted the copy on {name}{}", cx.by(), cx.remark());
        text.extend(loss.iter().map(|loss| format!(": {loss}")));
        let event = EventRecord { index: Some(key.index), ..of_job("volume_promoted", &key.job, text) };
        // The ledger rejects the step if the pair has changed since the checks (PROTOCOL mirror-revision).
        let change =
            MirrorChange::Pair { revision: mirror.pair.revision, change: PairChange::ForcePrimary(node) };
        cx.commit(Command::Mirror(MirrorStep { key: key.clone(), id: mirror.id, change }), event).await?;
        Ok(CopyPromoted { owner: key.job.owner, job: key.job.name, index: key.index, node: name, loss })
    }
}
