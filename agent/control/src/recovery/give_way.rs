//! A node that encounters a newer cell generation gives way: it saves the changes that only it had, replaces
//! its ledger, and reports to the new placer (PROTOCOL give-way).

use std::{
    ops::Bound::{Excluded, Unbounded},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use agent_core::cell::recovery::gives_way;
use agent_member::{
    cell::Cell,
    dir::{quarantine, remove, write_json},
    retry::Retry,
};
use host::ticks::next_tick;
use ledger::Surplus;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use tokio::{
    task::spawn_blocking,
    time::{sleep, sleep_until},
};
use wire::{peer_request::recovery::RecoveryRequest, recovery::ReportPart};

use super::{Recovery, failed, lost_changes, strangers, survey};
use crate::errors::no_quorum;

/// The first pause after a failed request. A new placer or a newer generation ends any pause at once.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a retry after a disk failure.
const DISK_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often to poll one other member for its generation. A node that was offline may not know the new
/// placer, in which case it rejects the placer's sessions.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of task completions in one ledger entry.
const MAX_COMPLETIONS: usize = 1_000;

/// Follows newer cell generations for the lifetime of the agent. The [`Surplus`] is stored at `path` until it
/// has been reported.
pub(crate) async fn run(recovery: Arc<Recovery>, path: PathBuf) {
    tokio::select! {
        () = follow(&recovery, &path) => {}
        never = lost_changes::save_held(&recovery, data_dir(&path)) => match never {},
        never = strangers::watch(&recovery) => match never {},
    }
}

async fn follow(recovery: &Recovery, path: &Path) {
    let cell = &recovery.cell;
    let mut acting = cell.acting();
    let mut newer = recovery.newer.subscribe();
    acting.mark_changed();
    newer.mark_changed();
    let mut must_report = path.exists() || cell.state().unheard().contains(&cell.me());
    // The node whose generation has to be compared, and whether it is the placer that this node obeys.
    let mut other: Option<(NodeId, bool)> = None;
    let mut ask_at = next_tick(ASK_INTERVAL);
    let mut asked = cell.me();
    let mut retry = Retry::new(&recovery.journal, "cannot follow the recovered cell", DISK_RETRY_INTERVAL);
    let mut requests =
        Retry::urgent(&recovery.journal, "cannot report to the recovered cell", RETRY_INTERVAL);
    let mut pause = RETRY_INTERVAL;
    loop {
        tokio::select! {
            Ok(()) = acting.changed() => {
                let own = cell.ledger.generation().number;
                let placer = acting.borrow_and_update().filter(|placer| placer.activation.cell >= own.max(2));
                other = placer.map(|placer| (placer.node, true)).filter(|(node, _)| *node != cell.me());
            }
            Ok(()) = newer.changed() => other = newer.borrow_and_update().map(|node| (node, false)).or(other),
            () = sleep(pause), if must_report || other.is_some() => {}
            () = sleep_until(ask_at) => {
                other = newer_member(cell, &mut asked).await.map(|node| (node, false)).or(other);
                ask_at = next_tick(ASK_INTERVAL);
            }
        }
        if let Some((node, is_promised)) = other {
            match give_way(recovery, node, is_promised, path).await {
                Ok(has_changed) => (other, must_report) = (None, must_report || has_changed),
                Err(why) if why.code == ErrorCode::NoQuorum => {
                    pause = requests.failed(why);
                }
                Err(why) => sleep(retry.failed(why)).await,
            }
        }
        if other.is_none() {
            retry.reset();
        }
        if must_report {
            match report(recovery, path).await {
                Ok(()) => must_report = false,
                Err(why) => pause = requests.failed(why),
            }
        }
        if other.is_none() && !must_report {
            requests.reset();
            pause = RETRY_INTERVAL;
        }
    }
}

/// Polls the next live member after `asked`, and returns that member if its generation is newer.
async fn newer_member(cell: &Cell, asked: &mut NodeId) -> Option<NodeId> {
    *asked = {
        let roster = &cell.state().roster;
        let in_turn = roster.range((Excluded(*asked), Unbounded)).chain(roster.range(..=*asked));
        in_turn
            .filter(|(_, member)| member.worker.is_none())
            .map(|(node, _)| *node)
            .find(|node| *node != cell.me() && cell.peers.is_alive(*node))?
    };
    let standing = cell.standing(*asked, survey::response_timeout(cell, *asked)).await?;
    (standing.generation.number > cell.ledger.generation().number).then_some(*asked)
}

/// Adopts the generation of `node` if it is newer. Returns whether the generation was adopted.
async fn give_way(
    recovery: &Recovery,
    node: NodeId,
    is_promised: bool,
    path: &Path,
) -> Result<bool, Refusal> {
    let cell = &recovery.cell;
    let me = recovery.cell.me();
    let standing = cell.standing(node, survey::response_timeout(cell, node)).await;
    let standing = standing.ok_or_else(|| no_quorum(format!("{} does not answer", cell.name(node))))?;
    if !gives_way(cell.ledger.generation(), standing.generation, is_promised) {
        return Ok(false);
    }
    cell.await_newer_generation();
    let ledger = survey::fetch(cell, node).await?;
    let newer_copy = cell.ledger.newer_copy();
    let halted = cell.ledger.halt().await.map_err(failed)?;
    let generation = ledger.cell_generation();
    if !gives_way(halted.newest.cell_generation(), generation, is_promised)
        && (halted.newest.cell_generation() != generation || cell.ledger.generation() == generation)
    {
        return Ok(false);
    }
    let own = halted.newest.clone();
    let theirs = ledger.clone();
    let path = path.to_owned();
    let saved = spawn_blocking(move || {
        let new = match newer_copy {
            // The cell would not accept any changes from a worker.
            _ if theirs.part_of.is_some() || own.part_of.is_some() => Surplus::default(),
            Some(copy) => own.surplus_after_loss(me, &theirs, copy.changed_ms),
            None => own.surplus(me, &theirs),
        };
        let mut all = read_surplus(&path)?;
        let count = new.held.len();
        all.held.extend(new.held);
        all.succeeded.extend(new.succeeded);
        if all != Surplus::default() {
            write_json(&path, &all).map_err(failed)?;
        }
        Ok::<usize, Refusal>(count)
    });
    let count = saved.await.map_err(failed)??;
    let is_new = halted.newest.cell.is_none();
    halted.follow(ledger).await.map_err(failed)?;
    if !is_new {
        let text = format!("follows the recovered cell; changes that the cell lacks: {count}");
        tracing::warn!("this node {text}");
        recovery.journal.node("gave_way", text);
    }
    Ok(true)
}

fn data_dir(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

fn read_surplus(path: &Path) -> Result<Surplus, Refusal> {
    let read = quarantine::read_json(data_dir(path), path, "changes from before a recovery");
    Ok(read.map_err(failed)?.unwrap_or_default())
}

/// Saves the lost changes for an admin, and reports the successes to the placer. This is idempotent.
async fn report(recovery: &Recovery, path: &Path) -> Result<(), Refusal> {
    let cell = &recovery.cell;
    let file = path.to_owned();
    let generation = cell.ledger.generation();
    let mut surplus = spawn_blocking(move || read_surplus(&file)).await.map_err(failed)??;
    if !surplus.held.is_empty() {
        lost_changes::save(data_dir(path), surplus.held.drain(..)).map_err(failed)?;
        write_json(path, &surplus).map_err(failed)?;
    }
    let placer = cell.placer().ok_or_else(|| no_quorum("no placer is known".into()))?;
    let successes = surplus.succeeded.chunks(MAX_COMPLETIONS).map(<[_]>::to_vec).map(ReportPart::Succeeded);
    for part in successes.chain([ReportPart::End]).collect::<Vec<_>>() {
        survey::ask(recovery, placer, RecoveryRequest::Report { generation, part }).await?;
    }
    remove(path).map_err(failed)
}
