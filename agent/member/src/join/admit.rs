//! The cell's side of a join: it admits nodes and users, and issues their certificates.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use gossip::{
    tls::{Authority, Verify},
    token::Token,
};
use host::clock;
use ledger::{Access, Answer, Command, Entry, Ledger, Role};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use raft::{LedgerHandle, ProposeError};
use tokio::time::timeout;
use wire::{
    PublicKey,
    join::{CertificateRequest, JoinCredentials, JoinResponse, NewNode, NewPrincipal},
    peer_request::ask,
};

use crate::{
    cell::{Cell, peers::AskError},
    identity::IdentityHandle,
};

/// Timeout for a majority to commit the entry. The joining node waits longer.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of addresses that a new member receives. One reachable address is enough, because
/// membership provides the rest.
const MAX_MEMBER_ADDRESSES: usize = 32;

/// Decides on a join request that this node has received, or forwards it to a node that can decide.
pub async fn decide(cell: &Cell, held: &IdentityHandle, wanted: CertificateRequest) -> JoinResponse {
    let authority = held.authority();
    let returning = wanted.credentials == JoinCredentials::Returning;
    let placer = cell.placer();
    if placer == Some(cell.me()) || (returning && authority.is_some()) {
        let admitted =
            admit(&cell.ledger, authority.as_deref(), &wanted, members(cell), clock::system_time());
        return admitted.await.unwrap_or_else(JoinResponse::Refused);
    }
    let mut others: Vec<NodeId> = placer.into_iter().filter(|node| *node != cell.me()).collect();
    if returning {
        others.extend(cell.ledger.voters().into_iter().filter(|node| cell.peers.is_alive(*node)));
    }
    let mut why = "it has no leader".to_string();
    let question = ask::Join(Box::new(wanted));
    for node in others {
        match cell.peers.ask(node, &question).await {
            Ok(joined) => return *joined,
            Err(AskError::Refused { refusal, .. }) => return JoinResponse::Refused(refusal),
            Err(error) => why = format!("{}: {}", cell.name(node), error.without_node_name()),
        }
    }
    JoinResponse::Refused(temporary_refusal(why))
}

/// Admits a node or user. Only the placer can do this, but any voter can renew a returning member's
/// certificate. `members` lists the addresses to give to the newcomer.
pub async fn admit(
    ledger: &LedgerHandle,
    authority: Option<&Authority>,
    wanted: &CertificateRequest,
    members: Vec<SocketAddr>,
    now: SystemTime,
) -> Result<JoinResponse, Refusal> {
    let key = &wanted.public_key;
    // Check this first, so that a use of the token is not wasted.
    let authority =
        authority.ok_or_else(|| temporary_refusal("its placer does not hold the authority yet"))?;
    let Some(cell) = ledger.state().cell.clone() else {
        return Err(temporary_refusal("it has not been created yet"));
    };
    let new_node = |certificate, promise| {
        let authority = authority.certificate().into();
        let cell = cell.name.clone();
        let members = members.clone();
        JoinResponse::Node(Box::new(NewNode { certificate, authority, cell, promise, members }))
    };
    match &wanted.credentials {
        JoinCredentials::Returning => {
            if let Some(proof) = removal(&ledger.state(), Some(authority), key.node()) {
                return Ok(JoinResponse::Removed { proof });
            }
            if ledger.state().missed_rotation().contains(&key.node()) {
                let message =
                    "this node has missed a rotation of the cell's authority, and needs a new token";
                return Err(Refusal::denied(message, super::MISSED_HINT));
            }
            let certificate = renew(&ledger.state(), authority, key, now)?;
            Ok(JoinResponse::Renewed { certificate, authority: Some(authority.certificate().to_string()) })
        }
        JoinCredentials::Rejoining { secret } => {
            // Issue the certificate first, so that only a member can use up the token.
            let certificate = renew(&ledger.state(), authority, key, now)?;
            let name =
                ledger.state().roster.get(&key.node()).map(|member| member.name.clone()).unwrap_or_default();
            let command =
                Command::Join { node: key.node(), name, token_hash: Token::hash(secret), addr: None };
            let Access::Node { promise, .. } = propose(ledger, command).await? else {
                return Err(unexpected_response());
            };
            Ok(new_node(certificate, promise))
        }
        JoinCredentials::Node { secret, name, cell: insists } => {
            if let Some(other) = insists.as_ref().filter(|name| **name != cell.name) {
                let message = format_args!("this is the cell `{}`, not `{other}`", cell.name);
                let hint = "leave out --cell, or join another cell";
                return Err(Refusal::conflict(message, hint));
            }
            // Check the key before proposing the entry, which would rename the existing member.
            check_key(&ledger.state(), key)?;
            let token_hash = Token::hash(secret);
            let command = Command::Join { node: key.node(), name: name.clone(), token_hash, addr: None };
            let Access::Node { promise, .. } = propose(ledger, command).await? else {
                return Err(unexpected_response());
            };
            // The certificate gets the role that the roster lists for the node.
            Ok(new_node(renew(&ledger.state(), authority, key, now)?, promise))
        }
        JoinCredentials::Principal { secret } | JoinCredentials::ApiToken { secret } => {
            let token_hash = Token::hash(secret);
            let is_api_token = matches!(wanted.credentials, JoinCredentials::ApiToken { .. })
                || ledger.state().api_principal(&token_hash).is_some();
            let access = match is_api_token {
                true => api_access(ledger, &token_hash)?,
                false => propose(ledger, Command::Login { key_hash: key.hash(), token_hash }).await?,
            };
            let Access::Principal { principal, role } = access else {
                return Err(unexpected_response());
            };
            Ok(JoinResponse::Principal(Box::new(NewPrincipal {
                certificate: authority.issue_principal(key, &principal, now).map_err(not_issued)?,
                principal,
                role,
                authority: authority.certificate().to_string(),
                cell: cell.name,
                nodes: members,
            })))
        }
    }
}

/// Admits the holder of an API token without writing to the ledger (PROTOCOL api-token).
fn api_access(ledger: &LedgerHandle, token_hash: &str) -> Result<Access, Refusal> {
    let is_up_to_date = ledger.is_up_to_date();
    let state = ledger.state();
    let Some(principal) = state.api_principal(token_hash) else {
        if !is_up_to_date {
            return Err(temporary_refusal("its ledger is not up to date"));
        }
        let message = "the cell has no such API token: it was revoked, has expired, or has another role";
        return Err(Refusal::denied(
            message,
            "its owner can create a new one: covey cell token --role api --name NAME",
        ));
    };
    state.check_api_token(&principal, clock::now().wall_ms)?;
    Ok(Access::Principal { principal, role: Role::User })
}

/// Returns the proof of removal to present to a removed node. If the placer lacked the authority's key at the
/// time, the ledger has no proof, and one is created here.
pub fn removal(ledger: &Ledger, authority: Option<&Authority>, node: NodeId) -> Option<String> {
    let made = || authority?.prove_removal(node).ok();
    ledger.removed.contains(&node).then(|| ledger.removals.get(&node).cloned().or_else(made)).flatten()
}

/// Issues a new certificate for a node in the roster, under its name in the roster. `key` is the node's own
/// key, proven by its certificate or by a signature.
pub fn renew(
    ledger: &Ledger,
    authority: &Authority,
    key: &PublicKey,
    now: SystemTime,
) -> Result<String, Refusal> {
    let node = key.node();
    let again =
        "join it again, with an empty data directory and a new token (`covey cell token` on a member)";
    let denied = |why: String| Refusal::denied(why, again);
    if ledger.removed.contains(&node) {
        return Err(denied(format!("the node {node} was removed from this cell")));
    }
    let member = ledger.roster.get(&node).ok_or_else(|| denied(format!("this cell has no node {node}")))?;
    check_key(ledger, key)?;
    let made = match member.worker {
        Some(_) => authority.issue_worker(key, &member.name, now),
        None => authority.issue(key, &member.name, now),
    };
    made.map_err(not_issued)
}

fn not_issued(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(ErrorCode::Internal, format_args!("cannot issue a certificate: {why}"), None)
}

/// Refuses a key that has the id of a member, and is not that member's key.
fn check_key(ledger: &Ledger, key: &PublicKey) -> Result<(), Refusal> {
    let known = ledger.roster.get(&key.node()).and_then(|member| member.key_hash.as_ref());
    if known.is_none_or(|known| *known == key.hash()) {
        return Ok(());
    }
    let hint = "join with an empty data directory, which gives this node a new key";
    Err(Refusal::denied(format_args!("the node {} has another key", key.node()), hint))
}

async fn propose(ledger: &LedgerHandle, command: Command) -> Result<Access, Refusal> {
    // Reject unknown tokens up front. All voters write even a refused entry, and a stranger must not be able
    // to cause that.
    if let Command::Join { token_hash, .. } | Command::Login { token_hash, .. } = &command
        && ledger.is_up_to_date()
        && !ledger.state().tokens.contains_key(token_hash)
    {
        let verb = if matches!(command, Command::Login { .. }) { "user add NAME" } else { "cell token" };
        let hint = format!("`covey {verb}` on a member prints a new one");
        return Err(Refusal::denied("the cell does not know this token", &hint));
    }
    let entry = Entry::new(None, clock::now().wall_ms, command);
    let allowance = agent_core::cell::allowance::for_write(Duration::ZERO, ledger.commit_time());
    match timeout(COMMIT_TIMEOUT + allowance, ledger.propose(&entry)).await {
        Err(_) => Err(temporary_refusal("no majority of its voters answers")),
        Ok(Err(error @ (ProposeError::TooLarge { .. } | ProposeError::Encode(_)))) => {
            Err(Refusal::invalid(error))
        }
        Ok(Err(error)) => Err(temporary_refusal(error)),
        Ok(Ok(Answer::Refused(rejection))) => Err(rejection.refusal()),
        Ok(Ok(Answer::Done { access: Some(access), .. })) => Ok(access),
        Ok(Ok(Answer::Done { access: None, .. })) => Err(unexpected_response()),
    }
}

/// Addresses of some full nodes that are alive. Open nodes come first, because anybody can reach them.
pub(super) fn members(cell: &Cell) -> Vec<SocketAddr> {
    let ledger = cell.state();
    let mut full: Vec<_> =
        cell.peers.members().values().copied().filter(|peer| !cell.peers.is_worker(peer.id)).collect();
    full.sort_by_key(|peer| ledger.is_closed(peer.id));
    full.iter().map(|peer| peer.addr).take(MAX_MEMBER_ADDRESSES).collect()
}

pub(super) fn temporary_refusal(why: impl std::fmt::Display) -> Refusal {
    let message = format_args!("the cell cannot commit changes now: {why}");
    Refusal::new(ErrorCode::NoQuorum, message, Some("nothing is lost: try again in a moment"))
}

fn unexpected_response() -> Refusal {
    Refusal::new(ErrorCode::Internal, "unexpected response from the ledger", None)
}
