//! Seals and opens secrets with age (PROTOCOL sealed-secrets). The cell's key is derived from the key of its
//! certificate authority, so the same nodes have it. `cache` gets values for the tasks of a node.
#![expect(deprecated, reason = "age prefers its post-quantum keys; ledgers and `age-keygen` have X25519")]

mod cache;
pub mod log_headers;
pub mod saved;

use std::sync::Arc;

use age::x25519::{Identity, Recipient};
use artifacts::secrets::{decrypt, encrypt, failed};
use bech32::{Bech32, Hrp};
use ledger::{Command, MAX_SECRET_BYTES, Sealed, SecretKey, SecretRecord};
use model::{
    error::{ErrorCode, Refusal},
    ids::{CellId, NodeId, TaskKey},
    job::document::MAX_ARGUMENT_BYTES,
};
use placement::view::NodeStatus;
use ring::hmac;
use rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject as _};
use wire::{
    AuthorityKey,
    peer_request::{PeerResponse, SealedSecret},
};

use crate::{
    cell::{Cell, large_secret::may_have_parts},
    handles::placer_handle::PlacerHandle,
    identity::IdentityHandle,
};

pub use self::cache::{SecretCache, Value};

/// Separates the key for secrets from other uses of the authority's key. Changing this string would make all
/// secrets unreadable.
const KEY_PURPOSE: &[u8] = b"covey secrets 1";
/// The maximum number of values resealed in one ledger entry. An entry also ends once it exceeds
/// `MAX_RESEALED_BYTES` of ciphertext, which keeps it below 3 MiB.
const MAX_RESEALED: usize = 200;
const MAX_RESEALED_BYTES: usize = 1 << 20;

/// Seals a value for the holders of the cell's authority.
///
/// # Errors
/// This node does not have the authority.
pub fn seal(who: &IdentityHandle, value: &[u8]) -> Result<Sealed, Refusal> {
    let authority = who.identity().cell;
    let text = encrypt(&cell_key(who, &authority)?.to_public(), value)?;
    Ok(Sealed { authority, text })
}

/// Reseals as many of `values` as fit into one entry from the authority `old` to `new`. Returns them with
/// their old IDs. Blocks.
///
/// # Errors
/// Fails if this node does not have both authorities.
pub fn reseal<'a>(
    who: &IdentityHandle,
    old: &CellId,
    new: &CellId,
    values: impl Iterator<Item = &'a Sealed>,
) -> Result<Vec<(String, Sealed)>, Refusal> {
    let from = cell_key(who, old)?;
    let to = cell_key(who, new)?.to_public();
    let mut resealed = Vec::new();
    let mut bytes = 0;
    for sealed in values.take(MAX_RESEALED) {
        let again = match decrypt(&from, &sealed.text) {
            Ok(value) => Sealed { authority: new.clone(), text: encrypt(&to, &value)? },
            // Mark a damaged value as lost, so that it cannot block the retirement of the old authority.
            Err(_) => Sealed::lost(),
        };
        bytes += again.text.len();
        resealed.push((sealed.id().to_owned(), again));
        if bytes > MAX_RESEALED_BYTES {
            break;
        }
    }
    Ok(resealed)
}

/// Decrypts a sealed value.
///
/// # Errors
/// Fails if this node does not have the authority that the value was sealed for.
pub fn open(who: &IdentityHandle, sealed: &Sealed) -> Result<Vec<u8>, Refusal> {
    decrypt(&cell_key(who, &sealed.authority)?, &sealed.text)
}

/// Builds the command that sets a secret. An unchanged value keeps its ciphertext, so that the ledger sees no
/// change.
pub fn change(
    cell: &Cell,
    who: &IdentityHandle,
    secret: SecretKey,
    value: &[u8],
    by_run: bool,
) -> Result<Command, Refusal> {
    let sealed = seal_if_changed(cell, who, &secret, value)?;
    Ok(Command::SetSecret { secret, sealed, bytes: value.len() as u64, by_run })
}

/// Seals a secret's value, or returns its present ciphertext if the value is unchanged.
///
/// # Errors
/// Fails if the value is too large, or if this node does not have the authority.
pub fn seal_if_changed(
    cell: &Cell,
    who: &IdentityHandle,
    secret: &SecretKey,
    value: &[u8],
) -> Result<Sealed, Refusal> {
    if value.len() > MAX_SECRET_BYTES {
        let message = format!("the secret {secret} has more than {} MiB", MAX_SECRET_BYTES >> 20);
        return Err(Refusal::invalid(message));
    }
    let old = find(cell, who, secret).ok().filter(|old| open(who, &old.sealed).is_ok_and(|old| old == value));
    old.map_or_else(|| seal(who, value), |old| Ok(old.sealed.clone()))
}

/// Strips the trailing line break that `echo` and editors add.
pub fn one_line(value: &[u8]) -> &[u8] {
    value.strip_suffix(b"\r\n").or(value.strip_suffix(b"\n")).unwrap_or(value)
}

/// Formats a secret as an environment variable, `NAME=value`.
///
/// # Errors
/// Fails if the value is not text or is too long.
pub fn as_variable(name: &str, value: &[u8]) -> Result<Vec<u8>, &'static str> {
    let pair = [name.as_bytes(), b"=", one_line(value)].concat();
    if pair.contains(&0) || pair.len() > MAX_ARGUMENT_BYTES || str::from_utf8(&pair).is_err() {
        return Err("it is not text, or is 128 KiB or larger");
    }
    Ok(pair)
}

/// Whether the value was sealed for an authority that the cell has replaced.
pub fn is_value_lost(who: &IdentityHandle, sealed: &Sealed) -> bool {
    !who.identity().accepts(&sealed.authority) && who.authority_of(&sealed.authority).is_none()
}

/// The record of a secret that can be opened.
fn find(cell: &Cell, who: &IdentityHandle, key: &SecretKey) -> Result<Arc<SecretRecord>, Refusal> {
    let record = cell.state().secrets.get(key).cloned().ok_or_else(|| Refusal::no_secret(key))?;
    if is_value_lost(who, &record.sealed) {
        let message = format!("the secret {key} was lost with the cell's earlier authority");
        return Err(Refusal::not_found(message, &format!("set it again: covey secret set {key} < FILE")));
    }
    Ok(record)
}

/// A node's request for a secret that one of its tasks needs.
pub struct SecretRequest<'a> {
    pub node: NodeId,
    pub task: TaskKey,
    pub name: String,
    /// The public key to which the value is sealed.
    pub recipient: &'a str,
    /// The version of the secret that the node already has.
    pub have: u64,
    /// The digest of a part that the secret's manifest lists.
    pub part: Option<String>,
}

/// Handles a node's request for a secret on the placer. The secret is sealed to the node's key, and is given
/// out only for a task on that node (PROTOCOL sealed-secrets).
pub async fn answer(
    cell: &Cell,
    who: &IdentityHandle,
    placer: &PlacerHandle,
    request: SecretRequest<'_>,
) -> Result<PeerResponse, Refusal> {
    let SecretRequest { node, task, name, recipient, have, part } = request;
    let is_worker = cell.peers.is_worker(node);
    let has_task = placer.read(move |core| {
        let view = core.view()?.1.nodes.get(&node)?;
        let copy = view.tasks.get(&task)?;
        // A worker must not keep access to a task by ignoring its stop command or by closing its session.
        let has_lost = view.status != NodeStatus::Live
            || view.stops.get(&task).is_some_and(|stop| *stop >= copy.generation);
        (!is_worker || !has_lost).then_some(())
    });
    let unknown = || Refusal::new(ErrorCode::UnknownTask, "it does not know of this task on this node", None);
    has_task.await.flatten().ok_or_else(unknown)?;
    let ledger = cell.state();
    if is_worker
        && !ledger.entrusted_to(node).tasks.get(&task).is_some_and(|task| task.secrets.contains(&name))
    {
        return Err(unknown());
    }
    let (job, _) =
        ledger.job_by_uid(task.uid).filter(|(_, job)| job.has_needed_secret(&name)).ok_or_else(unknown)?;
    let key = SecretKey { owner: job.owner.clone(), name };
    let record = find(cell, who, &key)?;
    if record.index == have {
        return Ok(PeerResponse::Secret(SealedSecret { index: have, sealed: None }));
    }
    let value = match part {
        None => open(who, &record.sealed)?,
        Some(_) if !may_have_parts(&key) => return Err(unknown()),
        Some(part) => cell.large_secret.part(&part).ok_or_else(|| not_built(&key))?.to_vec(),
    };
    let sealed = encrypt(&recipient.parse::<Recipient>().map_err(failed)?, &value)?;
    Ok(PeerResponse::Secret(SealedSecret { index: record.index, sealed: Some(sealed) }))
}

fn not_built(key: &SecretKey) -> Refusal {
    Refusal::failed(format_args!("the placer is still building the secret {key}"))
}

fn cell_key(who: &IdentityHandle, authority: &CellId) -> Result<Identity, Refusal> {
    let held = who.key_of(authority).map_err(failed)?;
    derive(&held.ok_or_else(|| failed("this node does not have the cell's authority"))?)
}

fn derive(authority: &AuthorityKey) -> Result<Identity, Refusal> {
    let key = PrivatePkcs8KeyDer::from_pem_slice(authority.key.as_bytes());
    let key = key.map_err(|_| failed("the key of the cell's authority is damaged"))?;
    // HKDF-Extract (RFC 5869).
    let bytes = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY_PURPOSE), key.secret_pkcs8_der());
    let text = bech32::encode_upper::<Bech32>(Hrp::parse_unchecked("AGE-SECRET-KEY-"), bytes.as_ref())
        .map_err(failed)?;
    text.parse().map_err(failed)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use base64::{Engine as _, engine::general_purpose::STANDARD};
    use gossip::tls::Authority;

    use super::*;

    #[test]
    fn only_the_same_authority_opens_a_secret() {
        let ours = Authority::create("a").unwrap();
        let other = Authority::create("a").unwrap();
        let text = encrypt(&derive(&ours).unwrap().to_public(), b"hunter2").unwrap();
        assert!(STANDARD.decode(&text).unwrap().starts_with(b"age-encryption.org/v1\n"));
        assert_eq!(decrypt(&derive(&ours).unwrap(), &text).unwrap(), b"hunter2");
        assert!(decrypt(&derive(&other).unwrap(), &text).is_err());
    }

    /// Stored secrets depend on this key derivation.
    #[test]
    fn the_key_is_derived_as_before() {
        let key = "-----BEGIN PRIVATE KEY-----\nY292ZXk=\n-----END PRIVATE KEY-----\n".into();
        let derived = derive(&AuthorityKey { version: 1, key, certificate: String::new() }).unwrap();
        assert_eq!(
            derived.to_public().to_string(),
            "age1purnmdnvh75g6jrswfd6dw4w9j2lhn9544lk32dfrdkgun9y6gesrknyqh"
        );
    }
}
