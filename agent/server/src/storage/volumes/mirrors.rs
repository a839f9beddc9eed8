//! The commands for mirrored volumes (`copies = 2`).

mod moving;

use std::{sync::Arc, time::Duration};

use agent_control::{errors::invalid, roster::find_node};
use agent_core::explain::mirrors::{self, promotion};
use agent_member::{cell::peers::AskError, journal::of_job};
use agent_node::runner::Containers;
use api::{
    EventRecord, JobName, calls,
    documents::{
        Single,
        mirrors::{CopyPromoted, MirrorState, TaskMirror, VolumesVerified},
    },
};
use host::clock;
use ledger::{Command, MirrorChange, MirrorStep, PairChange, level::LEVEL_2_1};
use model::{error::Refusal, ids::NodeId, volume::VolumeKey};
use placement::{intent::Intent, view::View};
use tokio::time::sleep;
use wire::{
    mirrors::{MirrorRequest, MirrorResponse, Verification},
    peer_request::ask,
};

use crate::request::{
    change::ChangeHandler,
    connection::Decided,
    context::Context,
    forward::ForwardError,
    gather,
    handler::{Client, DirectHandler, Responded},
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

// `covey volume verify`. The primary's mirror process compares the copies, and this node polls it.

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl DirectHandler for calls::VerifyVolumes {
    type State = Arc<Containers>;

    async fn respond(self, cx: &Context<'_>, local: &Arc<Containers>, client: Client<'_>) -> Responded<Self> {
        let mirror = read_state(cx, &self.job, self.index).await?.document;
        if !mirror.status.state.is(MirrorState::InSync) && mirror.status.differing_bytes.is_none() {
            let message = format!("the volumes are {}", mirror.status.summary());
            return Err(Refusal::conflict(
                message,
                "try again when `covey volume ls` shows that they are in sync",
            )
            .into());
        }
        cx.cell.catch_up().await;
        let key = holder(cx, &self.job, self.index);
        let record = mirrors::find(&cx.ledger().volumes, &key)?.clone();
        let mut start = true;
        loop {
            let request = MirrorRequest::Verify { id: record.id, start, repair: self.repair };
            match ask(cx, local, record.pair.primary, request).await? {
                Verification::Running { percent } => {
                    client
                        .out
                        .progress(&format!("comparing the copies: {percent} %"), percent.into(), 100)
                        .await?;
                }
                Verification::Finished { differing_bytes } => {
                    let identical = differing_bytes == 0;
                    let repairing = self.repair && !identical;
                    return Ok(VolumesVerified { mirror, identical, differing_bytes, repairing });
                }
            }
            start = false;
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn ask(
    cx: &Context<'_>,
    local: &Containers,
    primary: NodeId,
    request: MirrorRequest,
) -> Result<Verification, Refusal> {
    let response = match primary == cx.cell.me() {
        true => Ok(local.mirrors.answer(primary, request).await?),
        false => cx.cell.peers.ask(primary, &ask::Mirror(request)).await,
    };
    match response {
        Ok(MirrorResponse::Verification(verification)) => Ok(verification),
        Ok(_) => Err(invalid("unexpected response")),
        Err(AskError::Refused { refusal, .. }) => Err(refusal),
        Err(error) => {
            let message = format!("cannot query {}: {}", cx.cell.name(primary), error.without_node_name());
            Err(Refusal::unreachable(message, "`covey node ls` shows whether it is alive"))
        }
    }
}
