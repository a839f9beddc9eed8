//! Forwards a client's request to the node that handles it. A request is forwarded at most once.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use agent_member::{cell::Cell, settings::CHANGE_TIMEOUT};
use api::Reply;
use gossip::transport::{Stream, StreamKind};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use serde_json::Value;
use tokio::time::{Instant, sleep_until, timeout};
use wire::peer_request::ForwardedRequest;

use super::encoded::Encoded;

/// Delay before a retry with the same node, if no other placer is found earlier.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why a node did not execute a request. Only `Refused` is a decision.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForwardError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("is not the placer")]
    NotPlacer(Option<NodeId>),
    /// The placer cannot decide yet, for example because it is waiting for reports. The request is retried.
    #[error("{0}")]
    NotReady(String),
    /// The request failed; it is unknown whether the node has executed it.
    #[error("{0}")]
    Broken(String),
}

/// The response of the node to which a request was forwarded.
pub(crate) struct ForwardedResponse {
    pub(crate) stream: Stream,
}

/// Forwards the request to `node`. Dropping the response cancels the request on that node.
pub(crate) async fn forward_to(
    cell: &Cell,
    node: NodeId,
    forwarded: &ForwardedRequest,
) -> Result<ForwardedResponse, ForwardError> {
    let broken = |why: String| ForwardError::Broken(why);
    let mut stream = cell
        .peers
        .open(node, StreamKind::Request)
        .await
        .map_err(|error| broken(error.without_node_name()))?;
    stream.write(forwarded).await.map_err(|error| broken(error.to_string()))?;
    Ok(ForwardedResponse { stream })
}

impl ForwardedResponse {
    /// Returns the next part of the response, or `None` after the last part. Not cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Reply>, ForwardError> {
        match self.stream.read().await {
            Ok(Some(Reply::End)) => Ok(None),
            Ok(Some(Reply::NotPlacer { placer })) => Err(ForwardError::NotPlacer(placer)),
            // Not a decision: the placer has no quorum at the moment, so the request can be retried.
            Ok(Some(Reply::Error(refusal))) if refusal.code == ErrorCode::NoQuorum => {
                Err(ForwardError::Broken(refusal.message))
            }
            Ok(Some(Reply::Error(refusal))) => Err(refusal.into()),
            Ok(Some(reply)) => Ok(Some(reply)),
            Ok(None) => Err(ForwardError::Broken("it closed the stream before responding".into())),
            Err(error) => Err(ForwardError::Broken(error.to_string())),
        }
    }

    /// Reads the whole response and returns its document.
    pub(crate) async fn document(&mut self) -> Result<Encoded, ForwardError> {
        let mut document = Value::Null;
        while let Some(reply) = self.next().await? {
            if let Reply::Item(item) = reply {
                document = item;
            }
        }
        Ok(Encoded::received(document))
    }
}

/// Executes a change on the placer: with `here` if this node is the placer, or on another node. Retries if
/// another placer is found or the stream breaks. The request's id ensures that the change is applied once.
///
/// # Errors
/// The placer's refusal; `no_quorum` if no placer has decided before the timeout.
pub(crate) async fn forward_with_retry<F: Future<Output = Result<Encoded, ForwardError>>>(
    cell: &Cell,
    forwarded: &ForwardedRequest,
    here: impl Fn() -> F,
) -> Result<Encoded, Refusal> {
    forward_with_retry_for(CHANGE_TIMEOUT + cell.commit_allowance(), cell, forwarded, here).await
}

async fn forward_with_retry_for<F: Future<Output = Result<Encoded, ForwardError>>>(
    patience: Duration,
    cell: &Cell,
    forwarded: &ForwardedRequest,
    here: impl Fn() -> F,
) -> Result<Encoded, Refusal> {
    let deadline = Instant::now() + patience;
    let mut tried = Tried::default();
    // The placer to which the last node redirected us, if any.
    let mut named = None;
    // Whether a placer may have the change in its log. If so, it could still be committed when the quorum
    // returns, or by a recovery.
    let mut may_be_logged = false;
    loop {
        let known = cell.placer();
        let node = named.take().or(known);
        let attempt = async {
            match node {
                Some(node) if node == cell.me() => here().await,
                Some(node) => forward_to(cell, node, forwarded).await?.document().await,
                None => std::future::pending().await,
            }
        };
        let failed = tokio::select! {
            done = attempt => match done {
                Ok(document) => return Ok(document),
                Err(ForwardError::Refused(refusal)) => return Err(refusal),
                Err(failed) => failed,
            },
            // The previous placer can be dead; without this, the request would wait until its connection
            // fails.
            () = wait_for_new_placer(cell, known, node) => ForwardError::Broken("another placer has taken over".into()),
            () = sleep_until(deadline) => ForwardError::Broken("does not answer".into()),
        };
        if let Some(node) = node {
            tried.note(cell.name(node), &failed);
            may_be_logged |= matches!(failed, ForwardError::Broken(_));
            let alone = node == cell.me() && cell.ledger.voters().iter().all(|voter| *voter == node);
            if let (ForwardError::Broken(why), true) = (&failed, alone) {
                // This node is the only voter, so no other node can become the placer.
                return Err(agent_control::errors::no_quorum(why.clone()));
            }
        }
        if Instant::now() >= deadline {
            let mut refusal = tried.no_quorum(cell);
            if may_be_logged {
                refusal.message += ". This change may still take effect later";
            }
            return Err(refusal);
        }
        named = redirect(cell, known, node, failed).await;
    }
}

/// Returns the placer to which the node `asked` has redirected us. If it named none, because it is
/// unreachable or not active yet, waits briefly for another placer to appear.
pub(crate) async fn redirect(
    cell: &Cell,
    known: Option<NodeId>,
    asked: Option<NodeId>,
    failed: ForwardError,
) -> Option<NodeId> {
    let named = match failed {
        ForwardError::NotPlacer(named) if named != asked => named,
        _ => None,
    };
    // Follow only the first redirect immediately, because two nodes may point at each other.
    if named.is_some() && asked == known {
        return named;
    }
    let is_replaced = timeout(RETRY_INTERVAL, wait_for_new_placer(cell, known, asked)).await.is_ok();
    named.filter(|_| !is_replaced)
}

/// Returns when a placer is found that is neither `known` nor `asked`, the node that handles the request now.
pub(crate) async fn wait_for_new_placer(cell: &Cell, known: Option<NodeId>, asked: Option<NodeId>) {
    let mut acting = cell.acting();
    let mut role = cell.ledger.role();
    let mut members = cell.peers.watch();
    let mut applied = cell.ledger.applied_index();
    loop {
        // Marked before the check, so that no change between the check and the wait is missed.
        acting.mark_unchanged();
        role.mark_unchanged();
        members.mark_unchanged();
        applied.mark_unchanged();
        let now = cell.placer();
        if now.is_some() && now != known && now != asked {
            return;
        }
        // A closed channel does not change any more: the agent is stopping.
        tokio::select! {
            Ok(()) = acting.changed() => {}
            Ok(()) = role.changed() => {}
            Ok(()) = members.changed() => {}
            Ok(()) = applied.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// The nodes that were tried, with the result of each.
#[derive(Debug, Default)]
pub(crate) struct Tried(BTreeMap<String, String>);

impl Tried {
    pub(crate) fn note(&mut self, node: String, why: &impl fmt::Display) {
        self.0.insert(node, why.to_string());
    }

    pub(crate) fn no_quorum(&self, cell: &Cell) -> Refusal {
        if cell.peers.members().is_empty() && cell.is_left_behind() {
            let message = "the other members use a different certificate authority than this node";
            return Refusal::new(ErrorCode::NoQuorum, message, Some(agent_member::join::MISSED_HINT));
        }
        if let Some(refusal) = minority(&cell.ledger.voters(), &cell.peers.alive(), |node| cell.name(node)) {
            return refusal;
        }
        let tried: Vec<String> = self.0.iter().map(|(node, why)| format!("{node}: {why}")).collect();
        let why = match tried.is_empty() {
            true => "no placer is known".to_string(),
            false => tried.join("; "),
        };
        agent_control::errors::no_quorum(format!(
            "no placer has answered within {} s ({why})",
            CHANGE_TIMEOUT.as_secs()
        ))
    }
}

/// Returns a refusal if this side of the cell cannot reach a majority of the voters.
fn minority(
    voters: &BTreeSet<NodeId>,
    alive: &BTreeSet<NodeId>,
    name: impl Fn(NodeId) -> String,
) -> Option<Refusal> {
    let (here, missing): (Vec<NodeId>, Vec<NodeId>) = voters.iter().partition(|node| alive.contains(node));
    if voters.is_empty() || here.len() * 2 > voters.len() {
        return None;
    }
    let mut missing: Vec<String> = missing.into_iter().map(name).collect();
    missing.sort();
    let message = format!(
        "this side of the cell has no majority: {} of {} voters can be reached from here, not {}. Tasks keep running, but changes need a majority",
        here.len(),
        voters.len(),
        missing.join(", ")
    );
    let hint = "repair the network or start these nodes; if they are one side of a network partition, that side accepts changes; if they have new addresses: covey node reach ADDRESSES; if they are lost: covey cell recover, which can lose the latest changes";
    Some(Refusal::new(ErrorCode::NoQuorum, message, Some(hint)))
}

#[cfg(test)]
mod tests;
