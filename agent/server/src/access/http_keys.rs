//! Creates and revokes the keys of the HTTP API.

use agent_member::cell::Cell;
use api::http::{KeysEnded, Link, NewKey};
use gossip::tls::PRINCIPAL_CERTIFICATE_LIFETIME;
use host::clock;
use model::error::{ErrorCode, Refusal};
use web::Caller;

use crate::https::Site;

/// Creates an API key with the rights of the client's login.
pub(crate) fn new_key(
    cell: &Cell,
    https: &Option<Site>,
    client: &Caller,
    options: NewKey,
) -> Result<Link, Refusal> {
    let Some(site) = https else {
        let message = format!("the node {} does not serve HTTPS", cell.own_name());
        let hint =
            "start its agent with --http 0.0.0.0:7412, ask another one with --node, or leave out --on-node";
        return Err(Refusal::conflict(message, hint));
    };
    check_lifetime(cell, client, options.ttl_ms)?;
    let secret = site.keys.create(client.clone(), options)?;
    Ok(Link::new(&format!("https://{}", site.address), options, secret))
}

/// Checks that a key expires before the client's login, so that users cannot extend their access with a key.
fn check_lifetime(cell: &Cell, client: &Caller, ttl_ms: u64) -> Result<(), Refusal> {
    let ledger = cell.state();
    let mut logins = ledger.principals.get(&client.user).into_iter().flat_map(|user| &user.logins);
    let Some(login) = logins.find(|login| Some(&login.key) == client.login.as_ref()) else { return Ok(()) };
    let end_ms = login.at_ms.saturating_add(PRINCIPAL_CERTIFICATE_LIFETIME.as_millis() as u64);
    if clock::now().wall_ms.saturating_add(ttl_ms) < end_ms {
        return Ok(());
    }
    let message = format!("a key must end before your login, which expires at {}", clock::rfc3339(end_ms));
    Err(Refusal::new(ErrorCode::Invalid, message, Some("give a shorter --ttl, or log in again")))
}

pub(crate) fn end_keys(https: &Option<Site>, client: &Caller) -> Result<KeysEnded, Refusal> {
    let keys = https.as_ref().map_or(Ok(0), |site| site.keys.end_all(&client.user))?;
    Ok(KeysEnded { keys })
}
