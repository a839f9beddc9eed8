//! The secrets in a snapshot. They are sealed to a key of the user, or to a new key that the snapshot has under a passphrase. So no
//! node sees the passphrase.

use age::{
    DecryptError, scrypt,
    secrecy::{ExposeSecret as _, SecretString},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use placement::ledger::{Refusal, SecretKey, SecretRecord};
use wire::{
    Secret,
    backup::BackupResponse,
    snapshot::{SavedSecret, SavedSecrets},
};

use super::{Identity, Recipient, decrypt, encrypt, failed};
use crate::identity::IdentityHandle;

/// The logarithm of scrypt's N: 64 MiB and a fifth of a second for each guess. A file may ask for 16 times as much.
const WORK_FACTOR: u8 = 16;
const MAX_WORK_FACTOR: u8 = 20;
/// A part ends after so many bytes. With one more secret, and twice in base64, it fits into a frame.
const PART_BYTES: usize = 2 << 20;

/// What opens the secrets of a snapshot.
pub enum Opener {
    Passphrase(String),
    /// The text of a file of `age-keygen`.
    Key(String),
}

/// Makes a key. Returns its public part, and its private part under the passphrase. Blocks.
///
/// # Errors
/// age has failed.
pub fn new_key(passphrase: &str) -> Result<(String, String), Refusal> {
    let (key, mut lock) = (Identity::generate(), scrypt::Recipient::new(SecretString::from(passphrase)));
    lock.set_work_factor(WORK_FACTOR);
    let locked = age::encrypt(&lock, key.to_string().expose_secret().as_bytes()).map_err(failed)?;
    Ok((key.to_public().to_string(), STANDARD.encode(locked)))
}

/// Seals the first of these secrets, as many as fit into a part. Blocks.
pub(crate) fn seal_part<'a>(
    who: &IdentityHandle,
    recipient: &str,
    secrets: impl Iterator<Item = (SecretKey, &'a SecretRecord)>,
) -> Result<BackupResponse, Refusal> {
    let recipient = parse_recipient(recipient)?;
    let (mut part, mut bytes, mut last) = (Vec::new(), 0, None);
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
    Ok(BackupResponse::Secrets { sealed, count: part.len(), last })
}

/// # Errors
/// It is not a public key.
pub(crate) fn parse_recipient(text: &str) -> Result<Recipient, Refusal> {
    let hint = "`age-keygen -o key.txt` makes a key, and prints its public part: age1…";
    text.parse().map_err(|_| Refusal::new("invalid", "the key is not a public key of age", Some(hint)))
}

/// The values. Blocks.
///
/// # Errors
/// The passphrase or the key is wrong, or they are damaged.
pub fn open(saved: &SavedSecrets, opener: &Opener) -> Result<Vec<SavedSecret>, Refusal> {
    let wrong = |why: &str| Refusal::new("invalid", why, Some("--without-secrets restores all the rest"));
    let key = match (&saved.key, opener) {
        (Some(locked), Opener::Passphrase(passphrase)) => {
            let mut lock = scrypt::Identity::new(SecretString::from(passphrase.as_str()));
            lock.set_max_work_factor(MAX_WORK_FACTOR);
            match age::decrypt(&lock, &STANDARD.decode(locked).map_err(failed)?) {
                Err(DecryptError::DecryptionFailed) => return Err(wrong("the passphrase is wrong")),
                key => String::from_utf8(key.map_err(failed)?).map_err(failed)?,
            }
        }
        (None, Opener::Key(text)) => text.clone(),
        (Some(_), Opener::Key(_)) => {
            return Err(wrong("its secrets are sealed to a passphrase: use --passphrase-file"));
        }
        (None, Opener::Passphrase(_)) => {
            return Err(wrong("its secrets are sealed to a key: use --key-file"));
        }
    };
    let keys: Vec<Identity> = key.lines().filter_map(|line| line.trim().parse().ok()).collect();
    let mut all = Vec::new();
    for part in &saved.parts {
        let json = keys.iter().find_map(|key| decrypt(key, part).ok());
        let json = json.ok_or_else(|| wrong("its secrets are sealed to another key"))?;
        all.extend(
            serde_json::from_slice::<Vec<SavedSecret>>(&json)
                .map_err(|_| wrong("its secrets are damaged"))?,
        );
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_key_opens_what_was_sealed_to_it() {
        let (key, other) = (Identity::generate(), Identity::generate());
        let recipient = parse_recipient(&key.to_public().to_string()).unwrap();
        let part = encrypt(&recipient, br#"[{"owner": "ann", "name": "pw", "value": "aGk="}]"#).unwrap();
        let saved = SavedSecrets { count: 1, key: None, parts: vec![part] };
        let file =
            |key: &Identity| Opener::Key(format!("# a comment\n{}\n", key.to_string().expose_secret()));
        assert_eq!(open(&saved, &file(&key)).unwrap()[0].value, Secret::encode(b"hi"));
        assert!(open(&saved, &file(&other)).unwrap_err().message.contains("another key"));
        assert!(open(&saved, &Opener::Passphrase("pw".into())).unwrap_err().message.contains("--key-file"));
    }
}
