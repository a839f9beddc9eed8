//! Seals the cell's secrets for a snapshot. [`artifacts::secrets`] opens them.

use api::Secret;
use artifacts::secrets::{encrypt, failed, parse_recipient};
use ledger::{Receiver, SecretKey, SecretRecord};
use model::error::Refusal;
use serde_json::json;
use wire::{backups::BackupResponse, snapshot::SavedSecret};

use crate::identity::IdentityHandle;

/// A part ends once it exceeds this many bytes. Even with the last secret and two rounds of base64, it still
/// fits into a frame.
const PART_BYTES: usize = 2 << 20;

/// Seals as many of `secrets` as fit into one part, and all the alert `receivers`. Blocks.
pub fn seal_part<'a>(
    who: &IdentityHandle,
    recipient: &str,
    secrets: impl Iterator<Item = (SecretKey, &'a SecretRecord)>,
    receivers: impl Iterator<Item = (&'a String, &'a Receiver)>,
) -> Result<BackupResponse, Refusal> {
    let recipient = parse_recipient(recipient)?;
    let mut part = Vec::new();
    let mut bytes = 0;
    let mut last = None;
    for (key, record) in secrets {
        let value = Secret::encode(&super::open(who, &record.sealed)?);
        bytes += value.0.len() + key.owner.len() + key.name.len();
        let SecretKey { owner, name } = last.insert(key).clone();
        part.push(SavedSecret { owner, name, value });
        if bytes > PART_BYTES {
            break;
        }
    }
    let sealed = encrypt(&recipient, &serde_json::to_vec(&part).map_err(failed)?)?;
    let mut tables = Vec::new();
    // Skip receivers whose URLs were lost with an earlier authority.
    for (name, it) in receivers.filter(|(_, it)| !super::is_value_lost(who, &it.url)) {
        let url = String::from_utf8(super::open(who, &it.url)?).map_err(failed)?;
        let kind = json!(it.kind);
        tables.push(json!({"name": name, kind.as_str().unwrap_or_default(): url, "owners": it.owners}));
    }
    let document = (!tables.is_empty()).then(|| json!({"receiver": tables}).to_string());
    let receivers = document.map(|document| encrypt(&recipient, document.as_bytes())).transpose()?;
    Ok(BackupResponse::Secrets { sealed, count: part.len(), last, receivers })
}
