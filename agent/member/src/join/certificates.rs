//! Manages certificates while the agent runs. The node's certificate is renewed long before it expires, or
//! after expiry if the node was down. The certificate authority's key is sent to each node that is about to
//! become a voter.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use gossip::{
    tls::{Key, TlsError},
    transport::BindError,
};
use host::clock;
use model::{
    error::Refusal,
    ids::{CellId, NodeId},
};
use wire::peer_request::ask;

use crate::{
    cell::{Cell, peers::AskError},
    identity::{Identity, IdentityError, IdentityHandle},
    join::{self, JoinError},
    journal::Journal,
    retry::Retry,
};

/// Longest interval between checks: clocks can be changed, and machines can be suspended.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The longest delay between renewal attempts while the certificate is still valid. Half of its lifetime is available
/// for these attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// A node without a valid certificate is cut off from its cell, so this delay does not grow.
const EXPIRED_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of nodes contacted in one attempt.
const MAX_ASKED_NODES: usize = 8;

/// A certificate could not be renewed, or the authority's key could not be sent.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Use(#[from] BindError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("no other node is reachable")]
    Alone,
    #[error(
        "the clock of this machine is probably wrong: it says {now}, and the certificate is valid from {from} on. Set the clock \
         (timedatectl set-ntp true, or chrony); the agent then continues by itself"
    )]
    ClockBehind { now: String, from: String },
    #[error("the other members use a different certificate authority; {}", join::MISSED_HINT)]
    OtherAuthority,
    #[error("this node does not hold the authority")]
    NotHeld,
}

/// The next step for a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    In(Duration),
    /// Other nodes still accept the certificate: any voter can renew it.
    Renewal,
    /// No node accepts the certificate: the node gets a new one by a join request.
    Return,
}

/// Returns the next step at the time `now` for a certificate that is valid between `from` and `until`, and
/// should be replaced at `renew`.
pub fn due(from: SystemTime, renew: SystemTime, until: SystemTime, now: SystemTime) -> Due {
    if now < from || now >= until {
        Due::Return
    } else {
        match renew.duration_since(now) {
            Ok(left) if !left.is_zero() => Due::In(left),
            _ => Due::Renewal,
        }
    }
}

/// Renews this node's certificate as long as the agent runs. It logs each new reason for a failure
/// once. `removed` receives the proof if the cell has removed the node.
pub async fn renew_certificates(cell: Cell, held: IdentityHandle, journal: Journal, removed: impl Fn(&str)) {
    let what = "cannot renew this node's certificate";
    let mut retry = Retry::urgent(&journal, what, EXPIRED_RETRY_INTERVAL).up_to(RETRY_INTERVAL);
    let mut told = String::new();
    let mut time_jumps = cell.time_jumps.subscribe();
    loop {
        let wait = match renew_if_due(&cell, &held).await {
            Ok(wait) => {
                told.clear();
                retry.reset();
                wait
            }
            Err((error, wait)) => {
                if let CertificateError::Join(JoinError::Removed { proof }) = &error {
                    removed(proof);
                }
                let why = format!("{what}: {error}");
                if why != told {
                    tracing::warn!("{why}");
                    told = why;
                }
                retry.failed(error).min(wait)
            }
        };
        // A jump ends the wait early, because it may have made the certificate invalid.
        let _ = tokio::time::timeout(wait, time_jumps.changed()).await;
    }
}

/// Checks the certificate once, and renews it if that is due. Both the success and the error value include
/// the time until the next check.
#[expect(clippy::result_large_err, reason = "this runs too rarely for the size to matter")]
pub async fn renew_if_due(
    cell: &Cell,
    held: &IdentityHandle,
) -> Result<Duration, (CertificateError, Duration)> {
    let identity = held.identity();
    let look = || -> Result<Due, CertificateError> {
        let credentials = identity.credentials()?;
        let (from, until) = credentials.validity()?;
        Ok(due(from, credentials.renew_at()?, until, clock::system_time()))
    };
    let due = look().map_err(|error| (error, RETRY_INTERVAL))?;
    let again = if due == Due::Return { EXPIRED_RETRY_INTERVAL } else { RETRY_INTERVAL };
    let new = match due {
        Due::In(left) => return Ok(left.min(MAX_CHECK_INTERVAL)),
        Due::Return if held.authority_of(&identity.cell).is_none() => {
            renew_by_rejoining(cell, &identity).await
        }
        Due::Renewal | Due::Return => issued_by(cell, held, &identity.cell).await,
    };
    let take = |certificate| -> Result<(), CertificateError> {
        Ok(cell.peers.transport().renew(&held.store_certificate(certificate)?)?)
    };
    // Always wait before the next check. If the clock is far off, the new certificate is invalid too, and we
    // would renew it in a tight loop.
    new.and_then(take).map(|()| again).map_err(|error| (clock_behind(&identity).unwrap_or(error), again))
}

/// Returns an error if the certificate is not yet valid according to this machine's clock.
fn clock_behind(identity: &Identity) -> Option<CertificateError> {
    let (from, _) = identity.credentials().ok()?.validity().ok()?;
    let now = clock::system_time();
    let shown = |time| clock::rfc3339(clock::wall_ms(time));
    (now < from).then(|| CertificateError::ClockBehind { now: shown(now), from: shown(from) })
}

/// Obtains a new certificate from `authority` for a node whose current certificate is still valid. A voter
/// issues its own; other nodes request one from a voter.
pub async fn issued_by(
    cell: &Cell,
    held: &IdentityHandle,
    authority: &CellId,
) -> Result<String, CertificateError> {
    let key = Key::from_pem(&held.identity().key)?;
    if let Some(own) = held.authority_of(authority) {
        return join::renew(&cell.state(), &own, key.public(), clock::system_time())
            .map_err(CertificateError::Refused);
    }
    from_others(cell, &key, authority).await
}

/// Requests a new certificate from other nodes.
pub async fn from_others(cell: &Cell, key: &Key, authority: &CellId) -> Result<String, CertificateError> {
    let question = ask::Renew { public_key: key.public().clone(), authority: Some(authority.clone()) };
    let voters = cell.ledger.voters();
    let mut alive = cell.full_nodes_alive();
    alive.remove(&cell.me());
    // Known voters are asked first. A copy of the ledger may not contain the voters, so other nodes are asked
    // too.
    let others = cell.placer().into_iter().chain(voters).filter(|node| alive.contains(node));
    let mut asked = BTreeSet::from([cell.me()]);
    let mut failed = CertificateError::Alone;
    for node in others.chain(alive.iter().copied()) {
        if asked.len() > MAX_ASKED_NODES || !asked.insert(node) {
            continue;
        }
        match cell.peers.ask(node, &question).await {
            Ok(certificate) => return Ok(certificate),
            // An outdated copy of the ledger may not contain this node yet, so other nodes are asked too.
            Err(AskError::Refused { refusal, .. }) => failed = CertificateError::Refused(refusal),
            Err(error) => failed = error.into(),
        }
    }
    Err(failed)
}

async fn renew_by_rejoining(cell: &Cell, identity: &Identity) -> Result<String, CertificateError> {
    let state = cell.state();
    let known = state.full_nodes().filter(|(node, _)| **node != cell.me());
    let known = known.filter_map(|(node, member)| {
        cell.peers.address(*node).or_else(|| member.addr.as_deref()?.parse().ok())
    });
    let addresses: BTreeSet<SocketAddr> = known.chain(identity.members.iter().copied()).collect();
    let addresses: Vec<String> = addresses.iter().take(MAX_ASKED_NODES).map(ToString::to_string).collect();
    drop(state);
    match join::come_back(identity, &addresses).await {
        Err(JoinError::OtherCell(_)) => Err(CertificateError::OtherAuthority),
        renewed => Ok(renewed?.0),
    }
}

/// Sends the authority's key to `node`, which is about to become a voter. During a rotation, both keys are
/// sent. This is idempotent.
pub async fn hand_authority(
    cell: &Cell,
    held: &IdentityHandle,
    node: NodeId,
) -> Result<(), CertificateError> {
    let wanted: Vec<CellId> = match cell.state().running_rotation() {
        Some(rotation) => [&rotation.old].into_iter().chain(rotation.new_fingerprint()).cloned().collect(),
        None => vec![held.identity().cell],
    };
    for authority in &wanted {
        let key = held.key_of(authority)?.ok_or(CertificateError::NotHeld)?;
        cell.peers.ask(node, &ask::StoreAuthority(Box::new(key))).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_before_it_expires_and_fetched_after() {
        let at = |days: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(days * 24 * 3600);
        let from = at(10);
        let renew = at(14);
        let until = at(17);
        let due = |now| due(from, renew, until, now);
        assert_eq!(due(at(11)), Due::In(Duration::from_secs(3 * 24 * 3600)));
        assert_eq!((due(renew), due(at(16))), (Due::Renewal, Due::Renewal));
        // The node was off for a long time, or its clock is far from the issuer's.
        assert_eq!((due(until), due(at(400)), due(at(9))), (Due::Return, Due::Return, Due::Return));
    }
}
