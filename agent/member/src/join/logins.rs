//! New certificates for users who are connected during a rotation (PROTOCOL old-credentials).

use std::time::{Duration, UNIX_EPOCH};

use api::rotation::RenewedLogin;
use gossip::tls::Verify;
use ledger::{Ledger, Login};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use wire::{PublicKey, peer_request::ask};

use crate::{cell::Cell, identity::IdentityHandle};

/// How long to wait for a voter before trying the next one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Obtains a new certificate for a user who is connected to this node. Returns `None` if they are not
/// entitled to one, or if no voter issued it.
pub async fn renew(
    cell: &Cell,
    who: &IdentityHandle,
    principal: Principal,
    public_key: PublicKey,
) -> Option<RenewedLogin> {
    let ledger = cell.state();
    let new = ledger.rotation.as_ref()?.new.clone().filter(|new| new.fingerprint == who.identity().cell)?;
    login(&ledger, &principal, &public_key)?;
    let renewed = |certificate| RenewedLogin { certificate, authority: new.certificate.clone() };
    if let Ok(certificate) = issue(&ledger, who, &principal, &public_key) {
        return Some(renewed(certificate));
    }
    let request = ask::RenewLogin { principal, public_key };
    for node in
        cell.placer().into_iter().chain(cell.ledger.voters()).filter(|node| cell.peers.is_alive(*node))
    {
        if let Ok(certificate) = cell.peers.ask_within(node, &request, ANSWER_TIMEOUT).await {
            return Some(renewed(certificate));
        }
    }
    None
}

/// Issues a user certificate from the new authority, whose key this node must have.
///
/// The certificate expires together with the login's first one. It is useless without the private key, so any
/// member may request it.
///
/// # Errors
/// Returns `denied` if the ledger has no login with this key, and `no_quorum` if this node cannot issue the
/// certificate.
pub(crate) fn issue(
    ledger: &Ledger,
    who: &IdentityHandle,
    principal: &Principal,
    key: &PublicKey,
) -> Result<String, Refusal> {
    let denied = || Refusal::new(ErrorCode::Denied, "the cell has no login of this user with this key", None);
    let at = UNIX_EPOCH + Duration::from_millis(login(ledger, principal, key).ok_or_else(denied)?.at_ms);
    let authority = ledger.rotation.as_ref().and_then(|it| who.authority_of(it.new_fingerprint()?));
    let authority =
        authority.ok_or_else(|| Refusal::new(ErrorCode::NoQuorum, "it lacks the new authority", None))?;
    authority
        .issue_principal(key, principal, at)
        .map_err(|error| Refusal::new(ErrorCode::Internal, error, None))
}

/// Finds the login with this key.
fn login<'a>(ledger: &'a Ledger, principal: &Principal, key: &PublicKey) -> Option<&'a Login> {
    let hash = key.hash();
    ledger.principals.get(principal)?.logins.iter().find(|login| login.key == hash)
}
