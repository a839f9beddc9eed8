//! Gives each node the secret with the HTTP headers for the receiver of logs (PROTOCOL log-forwarding).

use age::x25519::{Identity, Recipient};
use model::error::{ErrorCode, Refusal};
use wire::peer_request::{PeerResponse, SealedSecret, ask};

use super::{decrypt, encrypt, failed, find, open};
use crate::{cell::Cell, identity::IdentityHandle};

/// Returns the headers for the receiver at `url`. A node without the cell's authority asks the placer.
pub async fn fetch(cell: &Cell, who: &IdentityHandle, url: &str) -> Result<Vec<u8>, Refusal> {
    let local = open_local(cell, who, url);
    let Some(placer) = cell.placer().filter(|placer| local.is_err() && *placer != cell.me()) else {
        return local.map(|(_, value)| value);
    };
    let key = Identity::generate();
    let request = ask::LogHeaders { url: url.to_owned(), recipient: key.to_public().to_string() };
    let secret = cell.peers.ask(placer, &request).await.map_err(failed)?;
    decrypt(&key, &secret.sealed.ok_or_else(|| failed("the placer sent no headers"))?)
}

/// Handles `PeerRequest::LogHeaders`.
pub fn answer(
    cell: &Cell,
    who: &IdentityHandle,
    url: &str,
    recipient: &str,
) -> Result<PeerResponse, Refusal> {
    let (index, value) = open_local(cell, who, url)?;
    let sealed = encrypt(&recipient.parse::<Recipient>().map_err(failed)?, &value)?;
    Ok(PeerResponse::Secret(SealedSecret { index, sealed: Some(sealed) }))
}

/// Returns the secret's ledger index and value. The URL is compared, so that a node whose ledger is behind does
/// not send the new receiver's credentials to the old receiver.
fn open_local(cell: &Cell, who: &IdentityHandle, url: &str) -> Result<(u64, Vec<u8>), Refusal> {
    let ledger = cell.state();
    let forwarding = ledger.settings.log_forwarding.as_ref().filter(|forwarding| forwarding.url == url);
    let Some(key) = forwarding.and_then(|forwarding| forwarding.headers.as_ref()) else {
        return Err(Refusal::new(ErrorCode::NotFound, "the cell has no headers for this receiver", None));
    };
    let record = find(cell, who, key)?;
    Ok((record.index, open(who, &record.sealed)?))
}
