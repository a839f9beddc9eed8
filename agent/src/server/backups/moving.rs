//! `covey volume move`. The node that has the volumes, the source, runs the whole move, so the client's node may fail at any time.
//!
//! `check` finds the tasks and the target. `transfer` copies the files: most of them while the tasks run, and the rest after the tasks
//! have stopped. `switch` stops the tasks and starts them again, on the target or on the source.

mod check;
mod switch;
mod transfer;

use std::{sync::Arc, time::Duration};

use api::{
    Call, PROTOCOL, Request,
    documents::backup::{Backup, VolumesCopied},
};
use backup::transfer::Pass;
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal, RequestId},
};
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, timeout};
use wire::backups::{BackupRequest, BackupResponse, CopySummary};

use self::{
    switch::{Ending, Switch},
    transfer::Transfer,
};
use super::{
    Cancel, Claim, Index, ask, contents, detached, failed, step, unexpected,
    volumes::{home, volume_holder},
};
use crate::server::{Context, Services, member::find, request_limits::admit};

pub(super) use self::{switch::resume_interrupted, transfer::receive};

/// If a pass takes longer than this, enough may have changed for another live pass to shorten the downtime.
const SHORT_PASS: Duration = Duration::from_millis(500);
const MAX_LIVE_PASSES: u32 = 5;
/// The time limit for the last pass. The tasks are stopped during it, so a hung disk must not prolong it
/// forever.
const LAST_PASS_TIMEOUT: Duration = Duration::from_secs(600);

/// Where a client wants the volumes to go. Nodes are given by name.
pub(super) enum Destination {
    Node(String),
    /// Any suitable node, provided that the volumes are currently on the named one.
    AwayFrom(String),
}

/// Handles a move request from a client of this node.
pub(super) async fn request(
    cx: &Context<'_>,
    task: Index,
    to: Destination,
) -> Result<VolumesCopied, Refusal> {
    let ledger = cx.ledger();
    let of = volume_holder(&ledger, task);
    let source = home(cx.services, &of).await?;
    let (job, index) = of;
    let to = match to {
        Destination::Node(name) => Some(find(&ledger, &name)?),
        Destination::AwayFrom(name) if find(&ledger, &name)? == source => None,
        Destination::AwayFrom(name) => {
            let message = format!(
                "the current volumes of {job}/{index} are on {}, not on {name}",
                cx.cell.name(source)
            );
            return Err(Refusal::new(ErrorCode::NotFound, message, None));
        }
    };
    let request = BackupRequest::Move { job, index, to, by: cx.stamp.principal.clone() };
    let response = tokio::select! {
        response = ask(cx.services, source, request) => response?,
        // The generic refusal is replaced by one that explains the state of the move.
        _ = transfer::gone(cx.services, source) => {
            let source = cx.cell.name(source);
            let hint = format!("no data is lost; {source} finishes or cancels the move when it is back, and starts the task again");
            return Err(Refusal::new(ErrorCode::Unreachable, format!("{source} has failed during the move"), Some(&hint)));
        }
    };
    match response {
        BackupResponse::Moved(moved) => Ok(moved),
        _ => Err(unexpected()),
    }
}

/// Moves volumes away from this node. Cancelling the request aborts the move only if the tasks have not been
/// stopped yet.
pub(super) async fn run(
    services: &Services,
    of: Index,
    to: Option<NodeId>,
    by: Principal,
) -> Result<BackupResponse, Refusal> {
    detached(services, |services, cancel| async move {
        let claim = services.backups.claim(&step::repository(&of))?;
        let moved = move_volumes(&services, claim, &of, to, &by, &cancel).await;
        moved.map(BackupResponse::Moved)
    })
    .await
}

async fn move_volumes(
    services: &Arc<Services>,
    claim: Claim,
    of: &Index,
    to: Option<NodeId>,
    by: &Principal,
    cancel: &Cancel,
) -> Result<VolumesCopied, Refusal> {
    services.cell.catch_up().await;
    let to = cancel.or(check::choose_target(services, of, to, by)).await??;
    let mut transfer = cancel.or(Transfer::begin(services, of, to)).await??;
    let prepared = async {
        let sent_bytes = copy_live(&mut transfer).await?;
        // The jobs may have changed during a long copy.
        let tasks = check::movable_tasks(&services.cell.state(), of, by)?;
        Ok::<_, Refusal>((sent_bytes, Switch::new(services, of, to, by, &tasks).await?))
    };
    let (live_bytes, mut switch) = match cancel.or(prepared).await.flatten() {
        Ok(prepared) => prepared,
        Err(why) => {
            transfer.end().await;
            return Err(unchanged(services, why));
        }
    };

    let stopped_at = Instant::now();
    let copied = copy_rest(services, &mut transfer, &mut switch).await;
    let ((), ending) = tokio::join!(transfer.end(), switch.conclude(services));
    let ending = match ending {
        Ok(ending) => ending,
        Err(why) => {
            tokio::spawn(switch.conclude_with_retries(services.clone(), claim));
            let message = format!("the move is not finished: {}", copied.err().unwrap_or(why));
            let hint = format!(
                "no data is lost, and {} starts the task as soon as a placer answers",
                services.name()
            );
            return Err(Refusal::new(ErrorCode::NoQuorum, message, Some(&hint)));
        }
    };
    let Ending::Moved { accepted_at, warning } = ending else {
        return Err(ending.refusal(services, of, copied.err()));
    };
    let summary = copied.unwrap_or_default();
    let backup = Backup {
        time: clock::rfc3339(clock::now().wall_ms),
        node: services.name(),
        names: summary.names,
        left_out: contents::left_out(services, of),
        bytes: summary.bytes,
        added_bytes: live_bytes + summary.sent_bytes,
        ..Backup::default()
    };
    let (job, index) = of.clone();
    Ok(VolumesCopied {
        owner: job.owner,
        job: job.name,
        index,
        node: services.cell.name(to),
        backup,
        stopped_ms: accepted_at.and_then(|at| u64::try_from((at - stopped_at).as_millis()).ok()),
        warning,
    })
}

/// Copies while the tasks run, until little is left for the last pass. Returns how many bytes it has sent.
async fn copy_live(transfer: &mut Transfer<'_>) -> Result<u64, Refusal> {
    let mut total = 0;
    let mut previous = u64::MAX;
    for _ in 0..MAX_LIVE_PASSES {
        let begun = Instant::now();
        let sent = transfer.pass(Pass::Live).await?.sent_bytes;
        total += sent;
        if begun.elapsed() < SHORT_PASS || sent >= previous {
            break;
        }
        previous = sent;
    }
    Ok(total)
}

/// Stops the tasks, copies the remaining changes, and tells the target to install its copy.
async fn copy_rest(
    services: &Services,
    transfer: &mut Transfer<'_>,
    switch: &mut Switch,
) -> Result<CopySummary, Refusal> {
    switch.stop_tasks(services).await?;
    let too_slow =
        |_| failed(format_args!("the last pass took more than {} minutes", LAST_PASS_TIMEOUT.as_secs() / 60));
    let rest = async {
        let begun = Instant::now();
        let summary = transfer.pass(Pass::Last).await?;
        tracing::info!(
            "the last pass of a move has sent {} bytes in {:?}",
            summary.sent_bytes,
            begun.elapsed()
        );
        transfer.install(switch.allow_install(services).await?).await?;
        Ok(summary)
    };
    timeout(LAST_PASS_TIMEOUT, rest).await.map_err(too_slow)?
}

/// Extends an error message to say that the task was not stopped and its volumes have not moved.
fn unchanged(services: &Services, why: Refusal) -> Refusal {
    let message =
        format!("{}; the task was not stopped, and its volumes stay on {}", why.message, services.name());
    Refusal { message, ..why }
}

/// Creates a request on behalf of the user who started the move.
fn on_behalf<'a>(services: &'a Services, by: &Principal, call: Call) -> Result<Context<'a>, Refusal> {
    let unique = format!("{} {} {call:?}", services.cell.me(), clock::now().wall_ms);
    let id = RequestId(api::hex(&digest(&SHA256, unique.as_bytes()).as_ref()[..16]));
    let request = Request { protocol: PROTOCOL.into(), principal: Some(by.clone()), id, call };
    let stamp = admit(&request, services.cell.me())?;
    Ok(Context::new(services, request, stamp))
}
