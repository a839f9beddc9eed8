//! Checks a restore on the node that receives it, and then records it on the placer.

use agent_control::backups::{
    Backups,
    restoring::{self, Wanted},
};
use api::{
    calls::{self, RestoredTask},
    documents::operations::OperationItem,
};
use ledger::operations::{NewOperation, OperationId, Work};
use model::{error::Refusal, ids::JobKey, volume::VolumeKey};

use super::{begin, describe};
use crate::{
    request::{
        authorization,
        change::{self, ChangeHandler},
        connection::{Decided, Out, Stopped},
        context::{Context, owner_of},
        encoded::Encoded,
        handler::{Client, DirectHandler, Responded},
    },
    storage::backups::with_progress,
};

impl DirectHandler for calls::RestoreAll {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        with_progress(client.out, check_and_begin(cx, backups, self)).await
    }
}

impl DirectHandler for calls::RestoreVolumes {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let calls::RestoreVolumes { job, index, from, backup, on, replace } = self;
        let tasks = vec![RestoredTask { job: job.name, index, from, backup, on }];
        let restore = async {
            let id = check_and_begin(cx, backups, calls::RestoreAll { owner: job.owner, tasks, replace })
                .await?
                .id;
            cx.cell.catch_up().await;
            cx.cell.wait_until(|| shown(cx, id).is_ok_and(|it| it.is_done() != Ok(false))).await;
            let mut ended = shown(cx, id)?;
            ended.is_done()?;
            ended.restored.drain(..).next().ok_or_else(|| Refusal::failed("the agent is shutting down"))
        };
        with_progress(client.out, restore).await
    }
}

impl ChangeHandler for calls::BeginRestore {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let work = Work::Restore { fills: self.fills.clone() };
        let id =
            begin(cx, NewOperation { owner: self.owner.clone(), stack: None, jobs: [].into(), work }).await?;
        Ok(shown(cx, id)?)
    }

    async fn receive(self, cx: Context<'_>, _: &(), _: &mut Out) -> Result<Encoded<Self::Response>, Stopped> {
        let by = &cx.stamp.principal;
        authorization::check_rights(&cx.ledger(), by, &cx.forwarded.request.call.action(by.owner()))?;
        Err(Refusal::invalid("only a node can begin a restore, after it has checked it").into())
    }
}

async fn check_and_begin(
    cx: &Context<'_>,
    backups: &Backups,
    call: calls::RestoreAll,
) -> Result<OperationItem, Refusal> {
    cx.cell.catch_up().await;
    // The checks of a repeated request would find the effects of its first attempt.
    if let Some(begun) = cx.ledger().entry_of_request(&cx.stamp).and_then(|id| shown(cx, id).ok()) {
        return Ok(begun);
    }
    let by = &cx.stamp.principal;
    let owner = owner_of(&cx.stamp, call.owner.as_ref())?;
    let mut fills = Vec::new();
    for RestoredTask { job, index, from, backup, on } in &call.tasks {
        let task =
            VolumeKey { job: JobKey { owner: owner.clone(), name: job.clone() }.base(), index: *index };
        cx.ledger().authorize_entry(by, &task.job)?;
        let from =
            from.as_ref().map(|it| (VolumeKey { job: cx.key(&it.job).base(), index: it.index }, it.live));
        let wanted = Wanted { task, from, backup: backup.as_deref(), on: on.as_deref() };
        fills.push(restoring::plan(backups, by, wanted, call.replace).await?);
    }
    change::submit(cx.clone(), calls::BeginRestore { owner, fills }).await?.decode()
}

fn shown(cx: &Context<'_>, id: OperationId) -> Result<OperationItem, Refusal> {
    let ledger = cx.ledger();
    let operation =
        ledger.operations.get(&id).ok_or_else(|| Refusal::failed("the restore is no longer known"))?;
    Ok(describe(&ledger, id, operation))
}
