//! Support for workers (docs/nodes.md): access checks on all traffic to and from a worker, handlers for
//! workers' own requests, and the commands that change a node's role.
//! `request::on_worker` serves a worker's clients.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use agent_control::{
    errors::{invalid, no_quorum},
    roster::find_node,
};
use agent_core::cell::rotation::locked_out;
use agent_images::Images;
use agent_member::{
    cell::Cell,
    handles::{Handles, placer_handle::PlacerHandle},
    identity::IdentityHandle,
    journal::{Journal, of_node},
};
use api::{
    calls::{self, WorkerChange},
    documents::node::RoleChanged,
};
use host::clock;
use ledger::{Command, WorkerStep};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use serde_json::json;
use wire::peer_request::{
    PeerRequest, PeerResponse,
    worker::{Passage, Roles, WorkerRequest},
};

use super::roster::give_up_vote;
use crate::request::{
    change::ChangeHandler,
    connection::{Decided, PeerAnswer},
    context::Context,
    forward::ForwardError,
    gather,
};

/// The minimum interval between two events about rejected worker requests.
const EVENT_INTERVAL: Duration = Duration::from_secs(60);

/// Checks and serves the requests that workers send to this node.
pub struct Workers {
    cell: Cell,
    journal: Journal,
    identity: IdentityHandle,
    images: Images,
    /// The monotonic time, in milliseconds, until which rejections are not recorded as events.
    quiet_until: AtomicU64,
}

impl Workers {
    /// Creates the handler. `images` provides the registry credentials that workers request.
    pub fn new(handles: &Handles, images: Images) -> Self {
        Workers {
            cell: handles.cell.clone(),
            journal: handles.journal.clone(),
            identity: handles.identity.clone(),
            quiet_until: Default::default(),
            images,
        }
    }
}

/// Checks whether a stream or request from the node `from` may be served. `what` describes the request in the
/// event that records a rejection.
///
/// # Errors
/// Returns `worker` if the sender is a worker that may not make the request, and `denied` if this node is a
/// worker that does not serve it.
pub fn check(
    workers: &Workers,
    from: NodeId,
    passage: Passage,
    what: impl FnOnce() -> String,
) -> Result<(), Refusal> {
    let peers = &workers.cell.peers;
    let from_worker = peers.is_worker(from);
    if passage.allows(Roles { from_worker, to_worker: peers.is_worker_here() }) {
        return Ok(());
    }
    if !from_worker {
        return Err(Refusal::new(ErrorCode::Denied, "it is a worker and does not accept this request", None));
    }
    let name = workers.cell.name(from);
    let now_ms = clock::now().mono_ms;
    let quiet = &workers.quiet_until;
    if quiet.load(Ordering::Relaxed) <= now_ms {
        quiet.store(now_ms + EVENT_INTERVAL.as_millis() as u64, Ordering::Relaxed);
        workers.journal.add(of_node(
            "worker_refused",
            &name,
            format!("the worker {name} was refused {}", what()),
        ));
    }
    Err(Refusal::new(
        ErrorCode::Worker,
        format_args!("{name} is a worker, and may not make this request"),
        None,
    ))
}

/// Describes the kind of a request, without its content.
pub fn name_of(request: &PeerRequest) -> String {
    let kind: &str = request.into();
    format!("a request of the kind `{kind}`")
}

/// Handles any request from the worker `from`, except a request for its part of the ledger.
pub async fn answer(workers: &Workers, from: NodeId, request: WorkerRequest) -> PeerAnswer {
    let ledger = workers.cell.state();
    let name = workers.cell.name(from);
    let is_draining = ledger.roster.get(&from).is_some_and(|member| member.draining);
    let (command, kind, text) = match request {
        WorkerRequest::PullPart { .. } => return Err(invalid("the ledger is sent in parts")),
        WorkerRequest::Credentials => {
            return Ok(PeerResponse::Credentials(workers.images.credentials_for(from)));
        }
        WorkerRequest::Drain if is_draining => return Ok(PeerResponse::Done),
        WorkerRequest::Drain => (Command::drain(from, true), "drain", "drains itself in order to leave"),
        WorkerRequest::Remove if ledger.removed.contains(&from) => return Ok(PeerResponse::Done),
        WorkerRequest::Remove if !is_draining => {
            return Err(Refusal::new(ErrorCode::Conflict, "its drain was ended", None));
        }
        WorkerRequest::Remove => {
            let proof = workers.identity.authority().and_then(|authority| authority.prove_removal(from).ok());
            (Command::Remove { node: from, proof }, "node_removed", "has left the cell")
        }
    };
    workers.cell.commit(command, no_quorum).await?;
    workers.journal.add(of_node(kind, &name, format!("the worker {name} {text}")));
    Ok(PeerResponse::Done)
}

impl ChangeHandler for calls::ChangeWorker {
    type State = ();

    /// `covey node promote`, `demote` and `capacity`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::ChangeWorker { node, change } = self;
        let id = find_node(&cx.ledger(), node)?;
        let name = cx.cell.name(id);
        // The node's next certificate may already have been issued with its current role.
        if !matches!(change, WorkerChange::Capacity(_)) && cx.ledger().running_rotation().is_some() {
            let message =
                format_args!("the role of {name} cannot change while the cell's authority is rotated");
            return Err(Refusal::conflict(
                message,
                "wait for the rotation to finish: covey cell rotate --status",
            )
            .into());
        }
        let (step, kind, text) = match change {
            WorkerChange::Promote => {
                (WorkerStep::Promote, "node_promoted", format!("made {name} a full node"))
            }
            WorkerChange::Demote => {
                (demotion(cx, id).await?, "node_demoted", format!("made {name} a worker"))
            }
            WorkerChange::Capacity(capacity) => (
                WorkerStep::SetCapacity(capacity.clone()),
                "capacity_set",
                format!("changed the capacity of {name}: {}", json!(capacity)),
            ),
        };
        let event = of_node(kind, &name, format!("{} {text}", cx.by()));
        let changed = cx.commit(Command::Worker(id, step), event).await?;
        let worker = cx.ledger().roster.get(&id).and_then(|member| member.worker.clone());
        let is_demoted = changed && matches!(change, WorkerChange::Demote);
        let rotation_locks_out = is_demoted.then(|| locked_out(&cx.ledger(), &cx.cell.peers.alive()));
        Ok(RoleChanged {
            rotation_locks_out,
            id,
            name,
            worker: worker.is_some(),
            capacity: worker.and_then(|it| it.capacity),
            changed,
        })
    }
}

/// Removes a node's vote and returns the entry that makes the node a worker.
async fn demotion(cx: &Context<'_>, node: NodeId) -> Result<WorkerStep, ForwardError> {
    let cell = cx.cell;
    if cell.state().is_worker(node) {
        // This step is a no-op here, and lets a retried request get its original response.
        return Ok(WorkerStep::GiveUpVote);
    }
    // Check for obstacles before the node loses its vote.
    demotion_step(cx.cell, cx.placer, node).await?;
    if cell.full_nodes_alive().iter().all(|other| *other == node) {
        let message = format_args!("{} is the only full node that is alive", cell.name(node));
        return Err(Refusal::conflict(message, "first add a node, or run `covey node promote NODE`").into());
    }
    // This also prevents the node from being chosen as a voter again.
    give_up_vote(cx, node, Command::Worker(node, WorkerStep::GiveUpVote)).await?;
    demotion_step(cx.cell, cx.placer, node).await
}

async fn demotion_step(cell: &Cell, placer: &PlacerHandle, node: NodeId) -> Result<WorkerStep, ForwardError> {
    gather::catch_up(cell, placer).await;
    let name = cell.name(node);
    match placer.read(move |core| core.demotion(node)).await.flatten() {
        Some(step) => Ok(step?),
        None if cell.peers.is_alive(node) => {
            Err(ForwardError::NotReady(format!("{name} has not reported its tasks yet")))
        }
        None => {
            let hint =
                format!("start its agent, so that it can delete what it has; or: covey node rm {name}");
            Err(Refusal::conflict(format_args!("{name} is not alive"), &hint).into())
        }
    }
}
