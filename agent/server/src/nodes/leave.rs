//! `covey node leave`: moves this node's tasks to other nodes, gives up its vote, removes it from the cell, and
//! stops the agent.

use std::time::Duration;

use agent_control::doctor;
use agent_core::cell::voters::check_leave;
use agent_member::cell::Cell;
use agent_node::observe::recording;
use api::{Call, Request, calls, documents::node::Left};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use raft::{LedgerHandle, Role};
use tokio::time::{Instant, sleep, timeout};
use wire::peer_request::worker::WorkerRequest;

use super::Nodes;
use crate::request::{
    change::{self, ChangeHandler},
    connection::{Answered, Out, Stopped},
    context::{Context, part_id},
    limits, on_worker,
    sink::Sink,
};

/// An agent that has just started needs a moment to find the other nodes.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
const CONTACT_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which the remaining tasks are counted.
const COUNT_INTERVAL: Duration = Duration::from_millis(100);
/// If no task has moved for this time, the client receives a hint that other nodes may lack free capacity.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for other nodes to take over this node's vote and leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// A handover may need an election, a new learner, a promotion and a demotion.
const HANDOVER_STEPS: u32 = 4;

pub(crate) async fn leave(
    cx: &Context<'_>,
    nodes: &Nodes,
    deadline_ms: Option<u64>,
    out: &mut Sink<'_, Left, ()>,
) -> Answered {
    let me = cx.cell.me();
    let name = cx.identity.identity().name;
    let patience = deadline_ms.map(Duration::from_millis);
    let is_cut_off = || {
        cx.cell.peers.is_worker_here()
            && cx.cell.full_nodes_alive().is_empty()
            && cx.identity.identity().removed.is_none()
    };
    let found_full_node = async {
        while is_cut_off() {
            sleep(CONTACT_INTERVAL).await;
        }
    };
    if timeout(CONTACT_TIMEOUT, found_full_node).await.is_err() {
        let message = format_args!("{name} cannot leave: it is a worker, and no full node is alive");
        return Err(Refusal::new(ErrorCode::NoQuorum, message, Some(doctor::reconnect_hint(cx.cell))).into());
    }
    if cx.identity.identity().removed.is_some() {
        // The cell has already removed this node: only its tasks have to end.
        let left = wait_until_empty(nodes, patience, "tasks have ended", out.frames).await?;
        out.respond(Left { id: me, name, ended: left, disk_images: nodes.mirrors.disk_images() }).await?;
        nodes.left.notify_one();
        return Ok(());
    }
    check_leave(&cx.ledger(), me, &cx.cell.peers.alive())?;
    let drain = |leaves| calls::Drain { node: me.to_string(), on: true, leaves, deadline_ms: None };
    submit_part(cx, "drain", drain(false)).await?;
    let left = wait_until_empty(nodes, patience, "tasks have moved to other nodes", out.frames).await?;
    wait_for_mirrors(cx.cell, patience.is_some(), out.frames).await?;
    // The vote is given up only after the drain: while tasks cannot move, the node stays in the cell and
    // votes.
    submit_part(cx, "vote", drain(true)).await?;
    if cx.cell.ledger.voters().contains(&me) {
        out.frames.progress("votes handed over", 0, 1).await?;
    }
    if let Err(refusal) = hand_over(cx.cell, me).await {
        submit_part(cx, "vote-kept", drain(false)).await?;
        return Err(refusal.into());
    }
    recording::copy_now(cx.journal.history(), cx.cell).await;
    cx.identity.set_leaving(true);
    let removed =
        submit_part(cx, "remove", calls::RemoveNode { node: me.to_string(), leaves: true, force: false });
    if let Err(refusal) = removed.await {
        cx.identity.set_leaving(false);
        return Err(refusal.into());
    }
    out.respond(Left { id: me, name, ended: left, disk_images: nodes.mirrors.disk_images() }).await?;
    nodes.left.notify_one();
    Ok(())
}

/// Executes one part of the request on the placer. The id of each part is derived from the request's id, so a
/// retry applies it once.
async fn submit_part(cx: &Context<'_>, part: &str, change: impl ChangeHandler) -> Result<(), Refusal> {
    let call: Call = change.clone().into();
    if cx.cell.peers.is_worker_here() {
        let request =
            if call.is::<calls::RemoveNode>() { WorkerRequest::Remove } else { WorkerRequest::Drain };
        return on_worker::ask_placer(cx.cell, request).await;
    }
    let request = &cx.forwarded.request;
    let id = part_id(&request.id, part);
    let request = Request { id, call, ..request.clone() };
    let stamp = limits::admit(&request, cx.cell.me())?;
    change::submit(cx.for_request(request, stamp), change).await.map(drop)
}

/// Waits until no task runs on this node, or until the timeout. Returns the number of remaining tasks. `gone`
/// is the progress text for the tasks that have ended or moved.
async fn wait_until_empty(
    nodes: &Nodes,
    patience: Option<Duration>,
    gone: &str,
    out: &mut Out,
) -> Result<usize, Stopped> {
    let begun = Instant::now();
    let mut most = 0;
    let mut last_reported = None;
    let mut moved = begun;
    loop {
        let held = |report: &model::task::Report| report.state.holds_resources();
        let count = nodes.node.read(move |core| core.reports().into_iter().filter(held).count());
        let left = count.await.unwrap_or(0);
        most = most.max(left);
        let stuck = moved.elapsed() >= NO_PROGRESS_TIMEOUT;
        if last_reported.replace(left) != Some(left) || stuck {
            moved = Instant::now();
            let done = most.saturating_sub(left) as u64;
            let total = most as u64;
            let what = match stuck {
                false => gone,
                true => {
                    "tasks have moved; the others lack room elsewhere, or their volumes are here: `covey why JOB` says which; \
                         --deadline stops them"
                }
            };
            out.progress(what, done, total).await?;
        }
        if left == 0 || patience.is_some_and(|patience| begun.elapsed() >= patience) {
            return Ok(left);
        }
        sleep(COUNT_INTERVAL).await;
    }
}

/// Waits until this node is no longer the primary of any mirrored volumes (PROTOCOL mirror-handover). With a deadline, an
/// in-sync secondary is enough, because it takes over when this node is removed.
async fn wait_for_mirrors(cell: &Cell, has_deadline: bool, out: &mut Out) -> Result<(), Stopped> {
    let is_needed =
        |mirror: &ledger::Mirror| mirror.pair.primary == cell.me() && !(has_deadline && mirror.pair.in_sync);
    let mut total = 0;
    let mut last_reported = None;
    let mut reported_at = Instant::now();
    loop {
        let left = cell.state().volumes.mirrors().filter(|(_, mirror)| is_needed(mirror)).count() as u64;
        if left == 0 {
            return Ok(());
        }
        total = left.max(total);
        if last_reported.replace(left) != Some(left) || reported_at.elapsed() >= NO_PROGRESS_TIMEOUT {
            reported_at = Instant::now();
            let what = "mirrored volumes are handed over; `covey node ls` says what the others wait for";
            out.progress(what, total - left, total).await?;
        }
        sleep(COUNT_INTERVAL).await;
    }
}

/// Waits until `node` is not a voter and another node is the leader. The leader selects the new voters; it
/// does not select a node that is leaving.
pub(crate) async fn hand_over(cell: &Cell, node: NodeId) -> Result<(), Refusal> {
    let ledger = &cell.ledger;
    let me = cell.me();
    let begun = Instant::now();
    let mut silent = None;
    loop {
        let voters = ledger.voters();
        if !voters.contains(&node) {
            return Ok(());
        }
        let others = voters.iter().any(|voter| *voter != me && cell.peers.is_alive(*voter));
        if node == me && matches!(*ledger.role().borrow(), Role::Leader { .. }) && others {
            silent.get_or_insert_with(|| {
                ledger.suspend_leadership(true);
                Silent(ledger)
            });
        }
        if begun.elapsed() >= HANDOVER_TIMEOUT + cell.commit_allowance() * HANDOVER_STEPS {
            let message = "no other node has taken over this node's role in the ledger";
            let hint = "`covey cell doctor` shows the cause; the node is drained, and `covey node undrain` lets it accept tasks again";
            return Err(Refusal::new(ErrorCode::NoQuorum, message, Some(hint)));
        }
        sleep(COUNT_INTERVAL).await;
    }
}

/// While this value exists, the node gives up leadership: it sends no heartbeats, so another node is elected.
struct Silent<'a>(&'a LedgerHandle);

impl Drop for Silent<'_> {
    fn drop(&mut self) {
        self.0.suspend_leadership(false);
    }
}
