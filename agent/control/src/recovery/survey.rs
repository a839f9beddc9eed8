//! Sends recovery requests to other nodes, and handles theirs.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use agent_core::cell::recovery::{Survey, recovered_by};
use agent_member::cell::{Cell, peers::AskError};
use host::sync::locked;
use ledger::Ledger;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{Instant, timeout},
};
use wire::{
    peer_request::{PeerRequest, PeerResponse, ask, recovery::RecoveryRequest},
    recovery::Standing,
};

use super::{Claim, Recovery, reports};
use crate::errors::invalid;

/// The response timeout for a node that membership considers alive.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The response timeout for a node that membership considers dead. Such nodes are still queried, because
/// membership may be wrong.
const DEAD_NODE_TIMEOUT: Duration = Duration::from_millis(700);
/// Timeout for each part of a ledger.
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a claim prevents other nodes from recovering the cell. By then, the claiming node has either
/// become the placer or failed.
const CLAIM_DURATION: Duration = Duration::from_secs(5);

/// Collects the standing of every member except workers.
///
/// # Errors
/// Returns `conflict` if a node responds to pings but not to this request. That node may be part of a
/// majority, and would be unable to give way.
pub(super) async fn survey(recovery: &Recovery) -> Result<Survey, Refusal> {
    let before = standing(recovery).await.highest_number;
    let survey = ask_all(recovery).await?;
    // Live nodes respond immediately, and then the survey waits for dead ones. The responses would not
    // reflect a recovery that happened during that wait.
    match survey.get(&recovery.cell.me()).is_some_and(|own| own.highest_number > before) {
        true => ask_all(recovery).await,
        false => Ok(survey),
    }
}

async fn ask_all(recovery: &Recovery) -> Result<Survey, Refusal> {
    let cell = &recovery.cell;
    let nodes: BTreeSet<NodeId> = cell.state().roster.keys().copied().chain(cell.peers.alive()).collect();
    let others = nodes.into_iter().filter(|node| *node != cell.me() && !cell.peers.is_worker(*node));
    let mut asked: JoinSet<_> = others.map(|node| standing_of(cell.clone(), node)).collect();
    let mut survey = Survey::new();
    while let Some(answer) = asked.join_next().await {
        survey.extend(answer.map_err(super::failed)??);
    }
    survey.insert(cell.me(), standing(recovery).await);
    Ok(survey)
}

async fn standing_of(cell: Cell, node: NodeId) -> Result<Option<(NodeId, Standing)>, Refusal> {
    let standing = cell.standing(node, response_timeout(&cell, node)).await;
    if standing.is_none()
        && !cell.peers.is_worker(node)
        && cell.peers.is_alive(node)
        && cell.peers.ask_within(node, &ask::Ping, DEAD_NODE_TIMEOUT).await.is_ok()
    {
        let message =
            format_args!("{} responds, but does not report the state of its ledger", cell.name(node));
        let hint = "repeat the command, or stop the agent of that node first";
        return Err(Refusal::conflict(message, hint));
    }
    Ok(standing.map(|standing| (node, standing)))
}

pub(super) fn response_timeout(cell: &Cell, node: NodeId) -> Duration {
    if cell.peers.is_alive(node) { ANSWER_TIMEOUT } else { DEAD_NODE_TIMEOUT }
}

/// Returns this node's response to a survey.
pub(super) async fn standing(recovery: &Recovery) -> Standing {
    let cell = &recovery.cell;
    let is_placer =
        cell.has_quorum() && recovery.placer.read(|core| core.activation()).await.flatten().is_some();
    let promise = recovery.node.read(|core| core.promise()).await.unwrap_or_default();
    let ledger = cell.state();
    let claim = *locked(&recovery.claim);
    let generation = ledger.cell_generation();
    let (quorums, quorums_index) = cell.ledger.quorums();
    let standing = Standing {
        generation,
        applied: ledger.applied,
        changed_ms: ledger.clock_ms,
        highest_number: generation.number.max(promise.cell).max(claim.map_or(0, |claim| claim.number)),
        claimed_by: claim.filter(|claim| claim.at.elapsed() < CLAIM_DURATION).map(|claim| claim.by),
        is_placer,
        quorums,
        quorums_index,
        learners: cell.ledger.learners(),
        has_authority: recovery.identity.authority().is_some(),
        proofs: ledger.recoveries.proofs.clone(),
    };
    match cell.ledger.newer_copy() {
        // Act like a voter that has lost its whole ledger: this node cannot form a majority, supply the
        // ledger or run the recovery.
        Some(_) => {
            Standing { applied: 0, is_placer: false, quorums: Vec::new(), has_authority: false, ..standing }
        }
        None => standing,
    }
}

/// Sends a request that expects `Done` in response. `node` may be the local node.
pub(super) async fn ask(recovery: &Recovery, node: NodeId, request: RecoveryRequest) -> Result<(), Refusal> {
    let cell = &recovery.cell;
    if node == cell.me() {
        return answer(recovery, node, request).await.map(drop);
    }
    match cell.peers.ask(node, &PeerRequest::Recovery(request)).await {
        Ok(_) => Ok(()),
        Err(AskError::Refused { refusal, .. }) => Err(refusal),
        Err(error) => Err(no_answer(cell, node, error.without_node_name())),
    }
}

/// Handles any recovery request from the node `from`, except a request for the ledger.
pub async fn answer(
    recovery: &Recovery,
    from: NodeId,
    request: RecoveryRequest,
) -> Result<PeerResponse, Refusal> {
    match request {
        RecoveryRequest::Standing => return Ok(PeerResponse::Standing(standing(recovery).await)),
        RecoveryRequest::Claim { number } => match &mut *locked(&recovery.claim) {
            Some(earlier) if earlier.number >= number => {
                return Err(recovered_by(&recovery.cell.name(earlier.by)));
            }
            claim => *claim = Some(Claim { number, by: from, at: Instant::now() }),
        },
        RecoveryRequest::Report { generation, part } => {
            reports::take_report(recovery, from, generation, part).await?
        }
        RecoveryRequest::Ledger => return Err(invalid("the ledger is sent in parts")),
    }
    Ok(PeerResponse::Done)
}

/// Fetches another node's entire ledger.
pub(super) async fn fetch(cell: &Cell, node: NodeId) -> Result<Arc<Ledger>, Refusal> {
    let fetched = async {
        let silent = |_| AskError::Silent { node, after: PART_TIMEOUT };
        let request = PeerRequest::Recovery(RecoveryRequest::Ledger);
        let mut answers = timeout(PART_TIMEOUT, cell.peers.begin(node, &request)).await.map_err(silent)??;
        match answers.next_joined(PART_TIMEOUT).await? {
            PeerResponse::LedgerPart { text, .. } => Ok(text),
            _ => Err(AskError::Closed(node)),
        }
    };
    let text = fetched.await.map_err(|error| no_answer(cell, node, error.without_node_name()))?;
    let read = spawn_blocking(move || serde_json::from_str::<Ledger>(&text)).await.map_err(super::failed)?;
    let ledger =
        read.map_err(|error| no_answer(cell, node, format!("its ledger cannot be read: {error}")))?;
    match (&ledger.cell, &cell.state().cell) {
        (Some(theirs), Some(own)) if theirs.id != own.id => {
            Err(no_answer(cell, node, "it has the ledger of another cell".into()))
        }
        _ => Ok(Arc::new(ledger)),
    }
}

fn no_answer(cell: &Cell, node: NodeId, why: String) -> Refusal {
    Refusal::new(ErrorCode::NoQuorum, format_args!("{}: {why}", cell.name(node)), Some("repeat the command"))
}
