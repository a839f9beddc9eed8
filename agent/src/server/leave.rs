//! `covey leave`: moves this node's tasks to other nodes, gives up its vote, removes it from the cell, and
//! stops the agent.

use std::time::Duration;

use agent_core::cell::check_leave;
use ledger::Role;
use placement::{
    ids::{NodeId, RequestId},
    ledger::Refusal,
};
use serde_json::json;
use tokio::time::{Instant, sleep};
use wire::{
    Call, ChangeCall, Reply, Request,
    documents::node::Left,
    peer_request::{ForwardTarget, ForwardedRequest},
};

use super::{Out, Services, Stopped, change, forward};
use crate::recording;

/// Interval at which the remaining tasks are counted.
const COUNT_INTERVAL: Duration = Duration::from_millis(100);
/// If no task has moved for this time, the client receives a hint that other nodes may lack free capacity.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for other nodes to take over this node's vote and leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn leave(
    services: &Services,
    request: &Request,
    deadline_ms: Option<u64>,
    out: &mut Out,
) -> Result<(), Stopped> {
    let me = services.cell.me();
    let name = services.identity.identity().name;
    let patience = deadline_ms.map(Duration::from_millis);
    if services.cell.peers.is_worker_here()
        && services.cell.full_nodes_alive().is_empty()
        && services.identity.identity().removed.is_none()
    {
        let message = format_args!("{name} cannot leave: it is a worker, and no full node is alive");
        return Err(Refusal::new("no_quorum", message, Some(super::worker::way_back(&services.cell))).into());
    }
    if services.identity.identity().removed.is_some() {
        // The cell has already removed this node: only its tasks have to end.
        let left = emptied(services, patience, "tasks have ended", out).await?;
        out.item(json!(Left { id: me, name, ended: left })).await?;
        services.left.notify_one();
        return Ok(());
    }
    check_leave(&services.cell.state(), me, &services.cell.peers.alive())?;
    let drain = |leaves| ChangeCall::Drain { node: me.to_string(), on: true, leaves, deadline_ms: None };
    insist(services, request, "drain", drain(false)).await?;
    let left = emptied(services, patience, "tasks have moved to other nodes", out).await?;
    // The vote is given up only after the drain: while tasks cannot move, the node stays in the cell and
    // votes.
    insist(services, request, "vote", drain(true)).await?;
    if services.cell.ledger.voters().contains(&me) {
        out.send(&Reply::Progress { what: "votes handed over".into(), done: 0, total: 1 }).await?;
    }
    if let Err(refusal) = hand_over(services, me).await {
        insist(services, request, "vote-kept", drain(false)).await?;
        return Err(refusal.into());
    }
    recording::copy_now(services.journal.history(), &services.cell).await;
    services.identity.set_leaving(true);
    let removed = insist(
        services,
        request,
        "remove",
        ChangeCall::NodeRemove { node: me.to_string(), leaves: true, force: false },
    );
    if let Err(refusal) = removed.await {
        services.identity.set_leaving(false);
        return Err(refusal.into());
    }
    out.item(json!(Left { id: me, name, ended: left })).await?;
    services.left.notify_one();
    Ok(())
}

/// Executes one part of the request on the placer. The id of each part is derived from the request's id, so a
/// retry applies it once.
async fn insist(
    services: &Services,
    request: &Request,
    part: &str,
    change: ChangeCall,
) -> Result<(), Refusal> {
    if services.cell.peers.is_worker_here() {
        return super::worker::ask_placer(services, &change).await;
    }
    let id = RequestId(format!("{}-{part}", request.id.0));
    let request = Request { id, call: Call::Change(change.clone()), ..request.clone() };
    let stamp = super::admit(&request, services.cell.me())?;
    let forwarded =
        ForwardedRequest { request, to: ForwardTarget::Placer, images: None, task: None, run: None };
    let here = || change::decide(services, &stamp, &change, None);
    forward::forward_with_retry(&services.cell, &forwarded, here).await.map(drop)
}

/// Waits until no task runs on this node, or until the timeout. Returns the number of remaining tasks. `gone`
/// is the progress text for the tasks that have ended or moved.
async fn emptied(
    services: &Services,
    patience: Option<Duration>,
    gone: &str,
    out: &mut Out,
) -> Result<usize, Stopped> {
    let begun = Instant::now();
    let mut most = 0;
    let mut said = None;
    let mut moved = begun;
    loop {
        let held = |report: &placement::task::Report| report.state.holds_resources();
        let count = services.node.read(move |core| core.reports().into_iter().filter(held).count());
        let left = count.await.unwrap_or(0);
        most = most.max(left);
        let stuck = moved.elapsed() >= NO_PROGRESS_TIMEOUT;
        if said.replace(left) != Some(left) || stuck {
            moved = Instant::now();
            let (done, total) = (most.saturating_sub(left) as u64, most as u64);
            let what = match stuck {
                false => gone,
                true => {
                    "tasks have moved; the others lack room elsewhere, or their volumes are here: `covey why JOB` says which; \
                         --deadline stops them"
                }
            };
            out.send(&Reply::Progress { what: what.into(), done, total }).await?;
        }
        if left == 0 || patience.is_some_and(|patience| begun.elapsed() >= patience) {
            return Ok(left);
        }
        sleep(COUNT_INTERVAL).await;
    }
}

/// Waits until `node` is not a voter and another node is the leader. The leader selects the new voters; it
/// does not select a node that is leaving.
pub(super) async fn hand_over(services: &Services, node: NodeId) -> Result<(), Refusal> {
    let ledger = &services.cell.ledger;
    let me = services.cell.me();
    let begun = Instant::now();
    let mut silent = Silent { services, on: false };
    loop {
        let voters = ledger.voters();
        if !voters.contains(&node) {
            return Ok(());
        }
        let others = voters.iter().any(|voter| *voter != me && services.cell.peers.is_alive(*voter));
        if node == me && matches!(*ledger.role().borrow(), Role::Leader { .. }) && others {
            silent.keep();
        }
        if begun.elapsed() >= HANDOVER_TIMEOUT {
            let message = "no other node has taken over this one's part in the ledger";
            let hint =
                "`covey doctor` says what is in the way; the node is drained, and `covey undrain` ends that";
            return Err(Refusal::new("no_quorum", message, Some(hint)));
        }
        sleep(COUNT_INTERVAL).await;
    }
}

/// While this value exists, the node gives up leadership: it sends no heartbeats, so another node is elected.
struct Silent<'a> {
    services: &'a Services,
    on: bool,
}

impl Silent<'_> {
    fn keep(&mut self) {
        if !std::mem::replace(&mut self.on, true) {
            self.services.cell.ledger.suspend_leadership(true);
        }
    }
}

impl Drop for Silent<'_> {
    fn drop(&mut self) {
        if self.on {
            self.services.cell.ledger.suspend_leadership(false);
        }
    }
}
