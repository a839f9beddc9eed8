//! The keys that authenticate requests, and the one-time codes that a browser exchanges for a key.

use std::{collections::BTreeMap, time::Duration};

use api::{hex, http::NewKey};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use ring::{
    digest::{SHA256, digest},
    rand::{SecureRandom, SystemRandom},
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{error::internal, now_ms};

const CODE_TTL_MS: u64 = 10 * 60_000;
/// The maximum lifetime of a key, which equals that of a login.
const MAX_TTL_MS: u64 = 90 * 86_400_000;
const MAX_KEYS_PER_USER: usize = 256;

/// The identity whose rights apply to a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Caller {
    pub user: Principal,
    /// The hash of the key in the user's certificate or, for a task, its run. `None` for root on the node, or
    /// if the backend has its own credentials.
    pub login: Option<String>,
}

/// The record behind a key or one-time code.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) caller: Caller,
    pub(crate) options: NewKey,
    is_code: bool,
    pub(crate) expires_ms: u64,
}

impl Key {
    /// Returns the key that this code stands for. Its lifetime counts from the creation of the code, because that
    /// is when it was checked against the login's.
    fn redeemed(&self) -> Key {
        let created_ms = self.expires_ms.saturating_sub(CODE_TTL_MS);
        Key { is_code: false, expires_ms: created_ms + self.options.ttl_ms, ..self.clone() }
    }

    /// A key that has more than its lifetime left was created by a wrong clock.
    fn is_valid(&self, now_ms: u64) -> bool {
        (1..=self.options.ttl_ms.saturating_add(CODE_TTL_MS))
            .contains(&self.expires_ms.saturating_sub(now_ms))
    }

    /// Returns when the key, or the code for it, was created.
    pub(crate) fn created_ms(&self) -> u64 {
        self.expires_ms.saturating_sub(self.options.ttl_ms)
    }
}

/// Keys and codes by their SHA-256.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StoredKeys(BTreeMap<String, Key>);

type Save = Box<dyn Fn(&StoredKeys) -> Result<(), Refusal> + Send + Sync>;

/// The keys of one server.
pub struct Keys {
    stored: watch::Sender<StoredKeys>,
    save: Save,
    /// Returns the time in milliseconds since 1970.
    pub(crate) now_ms: fn() -> u64,
}

/// By default, keys are kept only in memory.
impl Default for Keys {
    fn default() -> Keys {
        Keys::new(StoredKeys::default(), Box::new(|_| Ok(())))
    }
}

impl Keys {
    /// Creates a key store that calls `save` after each change. If `save` fails, the caller gets the error,
    /// but the change stays in effect until the process exits.
    pub fn new(stored: StoredKeys, save: Save) -> Keys {
        Keys { stored: watch::Sender::new(stored), save, now_ms }
    }

    /// Makes the keys expire by this clock instead of the machine's.
    pub fn with_clock(self, now_ms: fn() -> u64) -> Keys {
        Keys { now_ms, ..self }
    }

    /// Returns a new key, or a one-time code if it is meant for the page.
    ///
    /// # Errors
    /// Returns `invalid` if the lifetime is too long, and `over_quota` if the user has too many keys.
    pub fn create(&self, caller: Caller, options: NewKey) -> Result<String, Refusal> {
        if options.ttl_ms > MAX_TTL_MS {
            return Err(
                Refusal::invalid("a key can be valid for at most 90 days").with_hint("give a shorter --ttl")
            );
        }
        let secret = random()?;
        let is_code = options.for_page;
        let expires_ms = (self.now_ms)() + if is_code { CODE_TTL_MS } else { options.ttl_ms };
        self.change(|keys| {
            if keys.values().filter(|key| key.caller.user == caller.user).count() >= MAX_KEYS_PER_USER {
                let message = format!("you have {MAX_KEYS_PER_USER} keys here, the maximum");
                return Err(Refusal::over_quota(message, "`covey ui --end` revokes them"));
            }
            keys.insert(hash(&secret), Key { caller, options, is_code, expires_ms });
            Ok(secret)
        })
    }

    /// Revokes all of a user's keys and codes, and returns how many there were.
    ///
    /// # Errors
    /// Fails if the change cannot be saved.
    pub fn end_all(&self, user: &Principal) -> Result<usize, Refusal> {
        self.change(|keys| {
            let ended = keys.extract_if(.., |_, key| key.caller.user == *user);
            Ok(ended.filter(|(_, key)| key.is_valid((self.now_ms)())).count())
        })
    }

    pub(crate) fn end(&self, secret: &str) -> Result<bool, Refusal> {
        self.change(|keys| Ok(keys.remove(&hash(secret)).is_some()))
    }

    /// Exchanges a one-time code for a key.
    pub(crate) fn exchange(&self, code: &str) -> Result<(String, Key), Refusal> {
        let secret = random()?;
        let code = hash(code);
        self.change(|keys| {
            let found = keys.get(&code).filter(|key| key.is_code).map(Key::redeemed);
            let found = found.filter(|key| key.is_valid((self.now_ms)()));
            let key = found.ok_or_else(|| unauthenticated("this link was used before, or has expired"))?;
            keys.remove(&code);
            keys.insert(hash(&secret), key.clone());
            Ok((secret, key))
        })
    }

    pub(crate) fn find(&self, secret: &str) -> Result<Key, Refusal> {
        let found = self.stored.borrow().0.get(&hash(secret)).cloned();
        let found = found.filter(|key| !key.is_code && key.is_valid((self.now_ms)()));
        found.ok_or_else(|| unauthenticated("the key is not known here, was revoked, or has expired"))
    }

    /// Waits until the key expires or is revoked.
    pub(crate) async fn ended(&self, secret: &str) -> Refusal {
        let mut changes = self.stored.subscribe();
        loop {
            let left_ms = match self.find(secret) {
                Ok(key) => key.expires_ms.saturating_sub((self.now_ms)()),
                Err(refusal) => return refusal,
            };
            // The key is checked again after either a change or a timeout.
            let _ = tokio::time::timeout(Duration::from_millis(left_ms), changes.changed()).await;
        }
    }

    fn change<T>(
        &self,
        how: impl FnOnce(&mut BTreeMap<String, Key>) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let now = (self.now_ms)();
        let mut result = Err(internal("the keys were not changed"));
        self.stored.send_if_modified(|stored| {
            // The clock may be wrong, so expired keys stay while there is room.
            if stored.0.len() >= MAX_KEYS_PER_USER {
                stored.0.retain(|_, key| key.is_valid(now));
            }
            let changed = how(&mut stored.0);
            let is_changed = changed.is_ok();
            result = changed.and_then(|value| (self.save)(stored).map(|()| value));
            is_changed
        });
        result
    }
}

pub(crate) fn unauthenticated(message: &str) -> Refusal {
    let hint =
        "`covey ui` prints a new link, and `covey ui --key` a key; add --on-node for a node's own address";
    Refusal::new(ErrorCode::Unauthenticated, message, Some(hint))
}

/// 128 unpredictable bits, in hex.
pub(crate) fn random() -> Result<String, Refusal> {
    let mut bits = [0; 16];
    SystemRandom::new().fill(&mut bits).map_err(|_| internal("cannot get random numbers from the kernel"))?;
    Ok(hex(&bits))
}

/// SHA-256, in hex.
pub(crate) fn hash(secret: &str) -> String {
    hex(digest(&SHA256, secret.as_bytes()).as_ref())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_late_exchange_does_not_extend_a_key() {
        let created_ms = now_ms() - 60_000;
        let exchange = |ttl_ms: u64| {
            let code = Key {
                caller: Caller { user: Principal("ann".into()), login: None },
                options: NewKey { for_page: true, read_only: false, ttl_ms },
                is_code: true,
                expires_ms: created_ms + CODE_TTL_MS,
            };
            Keys::new(StoredKeys([(hash("code"), code)].into()), Box::new(|_| Ok(()))).exchange("code")
        };
        assert_eq!(exchange(3_600_000).unwrap().1.expires_ms, created_ms + 3_600_000);
        assert!(exchange(1_000).is_err());
    }
}
