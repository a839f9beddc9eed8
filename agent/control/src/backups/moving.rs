//! `covey volume move`. The node that has the volumes, the source, runs the whole move, so the client's node may fail at any time.
//!
//! `check` finds the tasks and the target. `transfer` copies the files: most of them while the tasks run, and the rest after the tasks
//! have stopped. `switch` stops the tasks and starts them again, on the target or on the source.

mod check;
mod switch;
mod transfer;

use std::{sync::Arc, time::Duration};

use agent_core::moves::{Ending, Switch};
use agent_member::cell::Cell;
use api::{
    calls,
    documents::{
        backups::{Backup, VolumesCopied},
        node::Node,
    },
};
use backup::transfer::Pass;
use futures_util::future::BoxFuture;
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal},
    volume::VolumeKey,
};
use tokio::time::{Instant, timeout};
use wire::backups::{BackupRequest, BackupResponse, CopySummary};

use self::transfer::Transfer;
use super::{Backups, Cancel, Claim, ask, contents, detached, step, unexpected, volumes::current_holder};
use crate::{errors::failed, roster::find_node};

pub(super) use self::{switch::resume_interrupted, transfer::receive};

/// If a pass takes longer than this, enough may have changed for another live pass to shorten the downtime.
const SHORT_PASS: Duration = Duration::from_millis(500);
const MAX_LIVE_PASSES: u32 = 5;
/// How long a move waits for a one-off command before it gives up.
const ONE_OFF_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit for the last pass. The tasks are stopped during it, so a hung disk must not prolong it
/// forever.
const LAST_PASS_TIMEOUT: Duration = Duration::from_secs(600);

/// The client calls that a move makes on behalf of the user `by`. The placer checks that user's rights for each change.
pub trait UserCalls: Send + Sync {
    /// Lists the nodes of the cell, with their volumes.
    fn list_nodes<'a>(&'a self, by: &'a Principal) -> BoxFuture<'a, Result<Vec<Node>, Refusal>>;

    /// Stops a task. Returns when the change is committed.
    fn stop<'a>(&'a self, by: &'a Principal, call: calls::Stop) -> BoxFuture<'a, Result<(), Refusal>>;

    /// Starts a task again. Returns when the change is committed.
    fn restart<'a>(&'a self, by: &'a Principal, call: calls::Restart) -> BoxFuture<'a, Result<(), Refusal>>;
}

/// Where a client wants the volumes to go. Nodes are given by name.
pub enum Destination {
    Node(String),
    /// Any suitable node, provided that the volumes are currently on the named one.
    AwayFrom(String),
}

/// Handles a move request from a client of this node.
pub async fn request(
    backups: &Backups,
    by: &Principal,
    task: VolumeKey,
    to: Destination,
) -> Result<VolumesCopied, Refusal> {
    let ledger = backups.cell.state();
    let volume_key = ledger.volumes_mounted_by(&task.job, task.index);
    let source = current_holder(backups, &volume_key).await?;
    let VolumeKey { job, index } = volume_key;
    let to = match to {
        Destination::Node(name) => Some(find_node(&ledger, &name)?),
        Destination::AwayFrom(name) if find_node(&ledger, &name)? == source => None,
        Destination::AwayFrom(name) => {
            let message = format!(
                "the current volumes of {job}/{index} are on {}, not on {name}",
                backups.cell.name(source)
            );
            return Err(Refusal::new(ErrorCode::NotFound, message, None));
        }
    };
    let request = BackupRequest::Move { job, index, to, by: by.clone() };
    let response = tokio::select! {
        response = ask(backups, source, request) => response?,
        // The generic refusal is replaced by one that explains the state of the move.
        _ = transfer::wait_until_gone(&backups.cell, source) => {
            let source = backups.cell.name(source);
            let hint = format!("no data is lost; {source} finishes or cancels the move when it is back, and starts the task again");
            return Err(Refusal::new(ErrorCode::Unreachable, format!("{source} failed during the move"), Some(&hint)));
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
    backups: &Backups,
    volume_key: VolumeKey,
    to: Option<NodeId>,
    by: Principal,
) -> Result<BackupResponse, Refusal> {
    detached(backups, |backups, cancel| async move {
        cancel.or(wait_for_one_offs(&backups, &volume_key)).await??;
        let claim = backups.claim(&step::repository(&volume_key))?;
        backups.cell.catch_up().await;
        backups.cell.state().check_volumes_are_free(&volume_key.job)?;
        let moved = move_volumes(&backups, claim, &volume_key, to, &by, &cancel).await;
        moved.map(BackupResponse::Moved)
    })
    .await
}

/// Waits until no one-off command uses the volumes, because it could not start again after the move (PROTOCOL at-most-once).
async fn wait_for_one_offs(backups: &Backups, key: &VolumeKey) -> Result<(), Refusal> {
    let running = || {
        let ledger = backups.cell.state();
        let is_running = |task: &VolumeKey| {
            ledger.jobs.get(&task.job).is_some_and(|record| record.claimed_by.is_some() && !record.is_ended())
        };
        ledger.tasks_that_mount(&[key.clone()].into()).into_iter().find(is_running)
    };
    // The check below decides what a timeout means.
    let _ = timeout(ONE_OFF_TIMEOUT, backups.cell.wait_until(|| running().is_none())).await;
    running().map_or(Ok(()), |task| {
        let hint = format!("repeat the move when it has ended, or run `covey stop {}`", task.job);
        Err(Refusal::conflict(format!("the one-off command {task} still uses the volumes"), &hint))
    })
}

async fn move_volumes(
    backups: &Arc<Backups>,
    claim: Claim,
    volume_key: &VolumeKey,
    to: Option<NodeId>,
    by: &Principal,
    cancel: &Cancel,
) -> Result<VolumesCopied, Refusal> {
    if backups.cell.ledger.has_given_up_disk() {
        let name = backups.cell.own_name();
        let message = format_args!("the disk of {name} has failed, so it cannot record the steps of a move");
        let hint =
            format!("repair the file system of {name} and reboot it, or save the files with `covey task cp`");
        return Err(Refusal::conflict(message, &hint));
    }
    backups.cell.catch_up().await;
    let to = cancel.or(check::choose_target(backups, volume_key, to, by)).await??;
    let mut transfer = cancel.or(Transfer::begin(backups, volume_key, to)).await??;
    let prepared = async {
        let sent_bytes = copy_live(&mut transfer).await?;
        // The jobs may have changed during a long copy.
        let tasks = check::movable_tasks(&backups.cell.state(), volume_key, by)?;
        Ok::<_, Refusal>((sent_bytes, Switch::new(&**backups, volume_key, to, by, &tasks).await?))
    };
    let (live_bytes, mut switch) = match cancel.or(prepared).await.flatten() {
        Ok(prepared) => prepared,
        Err(why) => {
            transfer.end().await;
            return Err(unchanged(&backups.cell, why));
        }
    };

    let stopped_at_ms = clock::now().mono_ms;
    let copied = copy_rest(backups, &mut transfer, &mut switch).await;
    let ((), ending) = tokio::join!(transfer.end(), switch::conclude(&mut switch, backups));
    let ending = match ending {
        Ok(ending) => ending,
        Err(why) => {
            tokio::spawn(switch::conclude_with_retries(switch, backups.clone(), claim));
            let message = format!("the move is not finished: {}", copied.err().unwrap_or(why));
            let hint = format!(
                "no data is lost, and {} starts the task as soon as a placer is available",
                backups.cell.own_name()
            );
            return Err(Refusal::new(ErrorCode::NoQuorum, message, Some(&hint)));
        }
    };
    let Ending::Moved { accepted_ms, warning } = ending else {
        return Err(switch::refusal(ending, &backups.cell, volume_key, copied.err()));
    };
    let summary = copied.unwrap_or_default();
    let backup = Backup {
        time: clock::rfc3339(clock::now().wall_ms),
        node: backups.cell.own_name(),
        names: summary.names,
        left_out: contents::left_out(backups, volume_key),
        bytes: summary.bytes,
        added_bytes: live_bytes + summary.sent_bytes,
        ..Backup::default()
    };
    let VolumeKey { job, index } = volume_key.clone();
    Ok(VolumesCopied {
        owner: job.owner,
        job: job.name,
        index,
        node: backups.cell.name(to),
        backup,
        stopped_ms: accepted_ms.map(|at_ms| at_ms.saturating_sub(stopped_at_ms)),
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
    backups: &Backups,
    transfer: &mut Transfer<'_>,
    switch: &mut Switch,
) -> Result<CopySummary, Refusal> {
    switch.stop_tasks(backups).await?;
    let too_slow =
        |_| failed(format_args!("the last pass took more than {} minutes", LAST_PASS_TIMEOUT.as_secs() / 60));
    let rest = async {
        let begun = Instant::now();
        let summary = transfer.pass(Pass::Last).await?;
        tracing::info!("the last pass of a move sent {} bytes in {:?}", summary.sent_bytes, begun.elapsed());
        transfer.install(switch.allow_install(backups).await?).await?;
        Ok(summary)
    };
    timeout(LAST_PASS_TIMEOUT, rest).await.map_err(too_slow)?
}

/// Extends an error message to say that the task was not stopped and its volumes have not moved.
fn unchanged(cell: &Cell, why: Refusal) -> Refusal {
    let message =
        format!("{}; the task was not stopped, and its volumes stay on {}", why.message, cell.own_name());
    Refusal { message, ..why }
}
