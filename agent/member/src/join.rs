//! The node's side of joining a cell, and of returning after its certificate has expired. `admit` is the
//! cell's side, and `requests` handles the related requests between nodes.

pub mod admit;
pub mod certificates;
pub mod logins;
pub mod removed;

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::{Duration, Instant},
};

use gossip::{
    frame::FrameError,
    join::{RequestJoinError, SET_CLOCK, answer, request_join_from},
    tls::{Binding, Key, Verify},
    token::Token,
    transport::{ConnectError, Invitation, JoinError as NoWay, Stream},
};
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    ids::{CellId, NodeId},
};
use wire::{
    AuthorityKey,
    join::{CertificateRequest, JoinCredentials, JoinResponse, NewNode},
    peer_request::{PeerRequest, PeerResponse},
};

use self::admit::{members, temporary_refusal};
use crate::{
    cell::Cell,
    dir::DataDir,
    identity::{Identity, IdentityError, IdentityHandle, host_name, valid_name},
};

pub use self::admit::removal;
pub use self::admit::{admit, decide, renew};

/// Timeout for all attempts together: members may still be starting, or electing a placer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two rounds. Members accept one join request a second from an address.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What to do on a node that the cell has left behind.
pub const MISSED_HINT: &str = "if this node has missed `covey cell rotate`: make a token on a node that works, and run here \
     `covey cell recover trust HOST:PORT --token TOKEN`; it keeps its volumes and tasks";

/// Why a node could not join the cell.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the cell refuses this node: {}", with_hint(.0))]
    Refused(Refusal),
    #[error(
        "{0}. Take the token and the address from the same cell (`covey cell token` on one of its nodes)"
    )]
    OtherCell(String),
    #[error("no node has admitted this one within {after} s: {why}")]
    NoAnswer { why: String, after: u64 },
    #[error(
        "{0}: open it there, or use join --wait. One of the two machines needs an open port, so if both are behind routers, \
         forward the port on one router. If the port is open, check that the agent runs there, and that both networks allow \
         UDP in both directions"
    )]
    Silent(String),
    #[error(
        "the clock of this machine says {now}, and the certificate of {to} is not valid at that time: {SET_CLOCK}. If this \
         clock is right, that of the other machine is wrong"
    )]
    Clock { to: SocketAddr, now: String },
    #[error("the cell has removed this node")]
    Removed { proof: String },
    #[error("no address to join was given (--join HOST:PORT)")]
    NoAddress,
    #[error("unexpected response from {0}")]
    Confused(SocketAddr),
}

/// Joins the cell of `token` through the first of `addresses` (`HOST:PORT`) that admits the node, and writes
/// the identity that the cell has issued.
///
/// `name` defaults to the host name. If `cell` is set, the cell must have that name. `setback` receives the
/// reason for a failure before the next attempt.
///
/// An interrupted join can be retried, because the node keeps its key and therefore its ID.
pub async fn join(
    dir: &DataDir,
    addresses: &[String],
    token: &Token,
    name: Option<&str>,
    cell: Option<&str>,
    setback: impl FnMut(&str),
) -> Result<Identity, JoinError> {
    join_from(None, dir, addresses, token, name, cell, setback).await
}

/// Like [`join`]. With an `invitation`, `addresses` must name only the member that has sent it.
pub async fn join_from(
    invitation: Option<&Invitation>,
    dir: &DataDir,
    addresses: &[String],
    token: &Token,
    name: Option<&str>,
    cell: Option<&str>,
    setback: impl FnMut(&str),
) -> Result<Identity, JoinError> {
    let name = name.map_or_else(|| Ok(host_name()), valid_name)?;
    let key = Identity::joining_key(dir)?;
    let secret = token.secret().to_string();
    let wanted = cell.map(Into::into);
    let whom = JoinCredentials::Node { secret, name: name.clone(), cell: wanted };
    match enter(invitation, addresses, &token.cell, &key, &whom, setback).await? {
        (asked, JoinResponse::Node(new)) => {
            let mut members = vec![asked];
            members.extend(new.members.iter().filter(|member| **member != asked));
            Ok(Identity::joined(dir, &key, &name, &token.cell, NewNode { members, ..*new })?)
        }
        (asked, _) => Err(JoinError::Confused(asked)),
    }
}

/// Gets a new certificate for a member whose certificate expired while it was off. The member keeps its key.
/// Returns it with the authority's certificate.
pub async fn come_back(
    identity: &Identity,
    addresses: &[String],
) -> Result<(String, Option<String>), JoinError> {
    let key = Key::from_pem(&identity.key).map_err(IdentityError::Make)?;
    match enter(None, addresses, &identity.cell, &key, &JoinCredentials::Returning, |_| {}).await? {
        (_, JoinResponse::Renewed { certificate, authority }) => Ok((certificate, authority)),
        (_, JoinResponse::Removed { proof }) => Err(JoinError::Removed { proof }),
        (asked, _) => Err(JoinError::Confused(asked)),
    }
}

/// Gets a new certificate for a member that has missed a rotation. `identity.cell` and `secret` must come
/// from a new token.
pub async fn rejoin(identity: &Identity, addresses: &[String], secret: String) -> Result<NewNode, JoinError> {
    let key = Key::from_pem(&identity.key).map_err(IdentityError::Make)?;
    match enter(None, addresses, &identity.cell, &key, &JoinCredentials::Rejoining { secret }, |_| {}).await?
    {
        (_, JoinResponse::Node(new)) => Ok(*new),
        (asked, _) => Err(JoinError::Confused(asked)),
    }
}

/// Sends the request to each address in turn until a member decides, or until the timeout.
async fn enter(
    invitation: Option<&Invitation>,
    addresses: &[String],
    cell: &CellId,
    key: &Key,
    whom: &JoinCredentials,
    mut setback: impl FnMut(&str),
) -> Result<(SocketAddr, JoinResponse), JoinError> {
    let begun = Instant::now();
    let mut told = String::new();
    let could_be_invited = invitation.is_none() && matches!(whom, JoinCredentials::Node { .. });
    loop {
        let mut why = Vec::new();
        let mut hopeless = !addresses.is_empty();
        let mut other_clock = None;
        let mut silent = 0;
        for address in addresses {
            match try_address(invitation, address, cell, key, whom).await {
                Ok((_, JoinResponse::Refused(refusal))) if refusal.code == ErrorCode::NoQuorum => {
                    hopeless = false;
                    why.push(format!("{address}: {}", with_hint(&refusal)));
                }
                Ok((_, JoinResponse::Refused(refusal))) => return Err(JoinError::Refused(refusal)),
                Ok(joined) => return Ok(joined),
                Err(Failed::OtherCell(text)) => why.push(text),
                Err(Failed::Clock(to)) => {
                    other_clock = Some(to);
                    why.push(format!("the certificate of {to} is not valid by this machine's clock"));
                }
                Err(Failed::Silent(to)) => {
                    hopeless = false;
                    silent += 1;
                    why.push(format!("no answer from {} on UDP {}", to.ip(), to.port()));
                }
                Err(Failed::Now(text)) => {
                    hopeless = false;
                    why.push(text);
                }
            }
        }
        if let Some(to) = other_clock.filter(|_| hopeless) {
            return Err(JoinError::Clock { to, now: clock::rfc3339(clock::now().wall_ms) });
        }
        let why = why.join("; ");
        match (addresses.is_empty(), hopeless, begun.elapsed() + RETRY_INTERVAL > JOIN_TIMEOUT) {
            (true, ..) => return Err(JoinError::NoAddress),
            (_, true, _) => return Err(JoinError::OtherCell(why)),
            (_, _, true) if could_be_invited && silent == addresses.len() => {
                return Err(JoinError::Silent(why));
            }
            (_, _, true) => return Err(JoinError::NoAnswer { why, after: JOIN_TIMEOUT.as_secs() }),
            _ => {}
        }
        if why != told {
            setback(&why);
            told = why;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Formats a refusal together with its hint.
fn with_hint(refusal: &Refusal) -> String {
    match &refusal.hint {
        Some(hint) => format!("{refusal} ({hint})"),
        None => refusal.to_string(),
    }
}

enum Failed {
    /// The address belongs to another cell, so a retry cannot succeed.
    OtherCell(String),
    /// The member's certificate is expired, or not valid yet.
    Clock(SocketAddr),
    Silent(SocketAddr),
    Now(String),
}

/// Whether the kernel has no route to this address. Sends no packet.
fn lacks_route(to: SocketAddr) -> bool {
    let socket = match to {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    };
    socket
        .and_then(|socket| socket.connect(to))
        .is_err_and(|error| error.kind() == io::ErrorKind::NetworkUnreachable)
}

fn no_route(to: SocketAddr) -> String {
    let other = if to.is_ipv4() { "IPv6" } else { "IPv4" };
    format!(
        "this machine has no route to {} (if it has only {other}, use the node's {other} address)",
        to.ip()
    )
}

async fn try_address(
    invitation: Option<&Invitation>,
    address: &str,
    cell: &CellId,
    key: &Key,
    whom: &JoinCredentials,
) -> Result<(SocketAddr, JoinResponse), Failed> {
    let resolved = tokio::net::lookup_host(address).await;
    let resolved = resolved.map_err(|e| Failed::Now(format!("cannot resolve {address} (HOST:PORT): {e}")))?;
    let mut resolved: Vec<SocketAddr> = resolved.collect();
    let mut failed = Failed::Now(match resolved.first() {
        Some(to) => no_route(*to),
        None => format!("{address} does not resolve to an IP address"),
    });
    resolved.retain(|to| !lacks_route(*to));
    for to in resolved {
        match request_join_from(invitation, to, cell, key, whom.clone()).await {
            Ok(joined) => return Ok((to, joined)),
            Err(RequestJoinError::Connect(NoWay::Connect(ConnectError::Silent { .. }))) => {
                failed = Failed::Silent(to)
            }
            Err(RequestJoinError::Connect(NoWay::Connect(error))) if error.is_clock_conflict() => {
                failed = Failed::Clock(to);
            }
            Err(error) => {
                let text = error.to_string();
                let other =
                    matches!(error, RequestJoinError::Connect(NoWay::Connect(ConnectError::Subject { .. })));
                failed = if other { Failed::OtherCell(text) } else { Failed::Now(text) };
            }
        }
    }
    Err(failed)
}

// Join requests from outside the cell, and requests of other nodes about certificates.

/// Handles a join request (`Event::Joining`) and sends the response. `record` is called with the decision.
pub async fn handle_join(
    cell: &Cell,
    held: &IdentityHandle,
    stream: Stream,
    binding: Binding,
    record: impl FnOnce(&CertificateRequest, &JoinResponse),
) -> Result<(), FrameError> {
    answer(stream, binding, |wanted| async move {
        let response = decide(cell, held, wanted.clone()).await;
        record(&wanted, &response);
        response
    })
    .await
}

/// Handles a request from the node `from`. Returns `None` if the request is not about joins or certificates.
pub async fn asked(
    cell: &Cell,
    held: &IdentityHandle,
    from: NodeId,
    question: &PeerRequest,
) -> Option<PeerResponse> {
    let now = clock::system_time();
    let authority = held.authority();
    let renewed = |certificate| PeerResponse::Renewed { certificate };
    let answer = match question {
        // The request was already forwarded once, so a node that is not the leader rejects it instead of
        // forwarding it again.
        PeerRequest::Join(wanted) => {
            let joined = admit(&cell.ledger, authority.as_deref(), wanted, members(cell), now).await;
            Ok(PeerResponse::Joined(Box::new(joined.unwrap_or_else(JoinResponse::Refused))))
        }
        PeerRequest::Renew { public_key, .. } if public_key.node() != from => {
            let message = format_args!("the node {from} asks for a certificate of {}", public_key.node());
            Err(Refusal::new(ErrorCode::Denied, message, None))
        }
        PeerRequest::Renew { public_key, authority: wanted } => {
            match wanted.as_ref().map_or(authority, |it| held.authority_of(it)) {
                None => Err(temporary_refusal(format_args!("{} is not a voter", cell.name(cell.me())))),
                Some(authority) => renew(&cell.state(), &authority, public_key, now).map(renewed),
            }
        }
        PeerRequest::RenewLogin { principal, public_key } => {
            logins::issue(&cell.state(), held, principal, public_key).map(renewed)
        }
        PeerRequest::Authorities => Ok(PeerResponse::Authorities(held.authorities())),
        PeerRequest::StoreAuthority(key) => match keep_key(cell, held, key) {
            // The placer sends the key to a node that it is about to make a learner.
            Ok(()) => {
                cell.ledger.admit();
                Ok(PeerResponse::Done)
            }
            Err(error) => Err(Refusal::invalid(error)),
        },
        _ => return None,
    };
    Some(answer.unwrap_or_else(PeerResponse::Refused))
}

/// Stores the key of this node's authority, or of one that its ledger names for a rotation.
fn keep_key(cell: &Cell, held: &IdentityHandle, key: &AuthorityKey) -> Result<(), IdentityError> {
    match (held.keep_authority(key), cell.state().running_rotation()) {
        (Err(IdentityError::OtherAuthority), Some(rotation)) => {
            held.keep_rotation_key(rotation, key, false).map(drop)
        }
        (kept, _) => kept,
    }
}
