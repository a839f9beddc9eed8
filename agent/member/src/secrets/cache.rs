//! Caches the secret values that this node's tasks need. A value is kept only in memory, and only while a
//! task on this node needs it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use age::x25519::Identity;
use host::sync::locked;
use ledger::{CellGeneration, SecretKey};
use model::{
    error::{ErrorCode, Refusal},
    ids::TaskKey,
};
use tokio::time::{sleep, timeout};
use wire::peer_request::{SealedSecret, ask};

use super::{decrypt, failed, find, is_value_lost, not_built, open};
use crate::{
    cell::{
        Cell,
        large_secret::{digest_of, may_have_parts, parse_manifest},
        peers::AskError,
    },
    identity::IdentityHandle,
};

/// How long a node keeps querying the placer before it falls back to what it has.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// The initial retry delay, which doubles each time. The placer may not have read the node's report of the
/// task yet.
const FIRST_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The value of a secret.
pub type Value = Arc<[u8]>;

struct Cached {
    /// The index of the ledger entry that set the value.
    index: u64,
    /// The cell generation of this node's ledger when the value was cached. After a recovery, the same index
    /// may refer to a different entry.
    generation: CellGeneration,
    value: Value,
    tasks: BTreeSet<TaskKey>,
}

/// A value that was put together from the parts that its manifest lists.
#[derive(Clone)]
struct Assembled {
    manifest: Value,
    value: Value,
}

/// What to do if the placer does not know the task that a secret is requested for.
#[derive(PartialEq)]
enum Refused {
    AskAgain,
    /// Give up, because the task may be ending and other tasks are waiting for their turn.
    GiveUp,
}

pub struct SecretCache {
    cell: Cell,
    who: IdentityHandle,
    /// The key to which the placer seals values. The agent generates a new one at each start.
    key: Identity,
    values: Mutex<BTreeMap<SecretKey, Cached>>,
    assembled: Mutex<Option<Assembled>>,
    /// Serializes fetches, so that one task fetches a new value for all the others.
    turn: tokio::sync::Mutex<()>,
}

impl SecretCache {
    pub fn new(cell: Cell, who: IdentityHandle) -> SecretCache {
        SecretCache {
            cell,
            who,
            key: Identity::generate(),
            values: Mutex::default(),
            assembled: Mutex::default(),
            turn: Default::default(),
        }
    }

    /// Returns the newest value for a starting task. The placer is queried first, because this node's ledger
    /// may be behind (PROTOCOL fresh-secrets).
    pub async fn newest(&self, task: TaskKey, key: &SecretKey) -> Result<Value, Refusal> {
        let stored = match self.ask(task, key, Refused::AskAgain).await {
            Some(answer) => answer?,
            None => self.own(task, key).unwrap_or_else(|| Err(unanswered(key)))?,
        };
        let assembled = self.assemble(task, key, stored).await;
        // The proxy starts with its previous configuration rather than not at all, and reloads later.
        assembled.or_else(|refusal| self.last_assembled(key).map(|last| last.value).ok_or(refusal))
    }

    /// The value that this node's ledger has, or a newer one.
    pub async fn current(&self, task: TaskKey, key: &SecretKey) -> Result<Value, Refusal> {
        let stored = self.stored(task, key).await?;
        self.assemble(task, key, stored).await
    }

    /// Replaces a manifest by the value that it describes. Any other value is returned unchanged.
    async fn assemble(&self, task: TaskKey, key: &SecretKey, stored: Value) -> Result<Value, Refusal> {
        if !may_have_parts(key) {
            return Ok(stored);
        }
        let Some(parts) = parse_manifest(&stored) else {
            *locked(&self.assembled) = None;
            return Ok(stored.clone());
        };
        if let Some(last) = self.last_assembled(key).filter(|last| last.manifest == stored) {
            return Ok(last.value);
        }
        let mut whole: Vec<u8> = Vec::new();
        for part in parts {
            whole.extend(self.fetch_part(task, key, part).await?);
        }
        let value = Value::from(whole);
        *locked(&self.assembled) = Some(Assembled { manifest: stored.clone(), value: value.clone() });
        Ok(value)
    }

    fn last_assembled(&self, key: &SecretKey) -> Option<Assembled> {
        locked(&self.assembled).clone().filter(|_| may_have_parts(key))
    }

    async fn fetch_part(&self, task: TaskKey, key: &SecretKey, digest: &str) -> Result<Vec<u8>, Refusal> {
        let peers = &self.cell.peers;
        let placer = self.cell.placer().ok_or_else(|| unanswered(key))?;
        if placer == peers.me() {
            return self
                .cell
                .large_secret
                .part(digest)
                .map(|part| part.to_vec())
                .ok_or_else(|| not_built(key));
        }
        let recipient = self.key.to_public().to_string();
        let part = Some(digest.to_owned());
        let question = ask::Secret { task, name: key.name.clone(), recipient, have: 0, part };
        let bytes = match peers.ask(placer, &question).await {
            Ok(SealedSecret { sealed: Some(text), .. }) => decrypt(&self.key, &text)?,
            Err(AskError::Refused { refusal, .. }) => return Err(refusal),
            _ => return Err(unanswered(key)),
        };
        if digest_of(&bytes) != digest {
            return Err(failed("a part from the placer does not match its digest"));
        }
        Ok(bytes)
    }

    /// Like `current`, but returns a manifest as it is.
    async fn stored(&self, task: TaskKey, key: &SecretKey) -> Result<Value, Refusal> {
        if let Some(value) = self.cached(task, key) {
            return Ok(value);
        }
        let _turn = self.turn.lock().await;
        match self.own(task, key) {
            Some(value) => value,
            None => self.ask(task, key, Refused::GiveUp).await.unwrap_or_else(|| Err(unanswered(key))),
        }
    }

    pub fn is_empty(&self) -> bool {
        locked(&self.values).is_empty()
    }

    /// Forgets the values that none of these tasks has needed.
    pub fn keep_for(&self, tasks: &BTreeSet<TaskKey>) {
        let mut values = locked(&self.values);
        values.retain(|_, cached| {
            cached.tasks.retain(|task| tasks.contains(task));
            !cached.tasks.is_empty()
        });
        if !values.keys().any(may_have_parts) {
            *locked(&self.assembled) = None;
        }
    }

    fn cached(&self, task: TaskKey, key: &SecretKey) -> Option<Value> {
        let ledger = self.cell.state();
        let mut values = locked(&self.values);
        let cached = values.get_mut(key)?;
        let record = ledger.secrets.get(key).filter(|record| record.index == cached.index);
        let is_current = match cached.generation == ledger.cell_generation() {
            // A worker's part of the ledger may not include the task yet.
            true if self.cell.peers.is_worker_here() && ledger.secrets.get(key).is_none() => true,
            true => record.is_some() || cached.index > ledger.applied,
            // Keep using a lost value, because no node can supply it again.
            false => record.is_some_and(|record| is_value_lost(&self.who, &record.sealed)),
        };
        is_current.then(|| {
            cached.tasks.insert(task);
            cached.value.clone()
        })
    }

    /// Looks up a value without contacting other nodes. Returns `None` if the placer is needed.
    fn own(&self, task: TaskKey, key: &SecretKey) -> Option<Result<Value, Refusal>> {
        if let Some(value) = self.cached(task, key) {
            return Some(Ok(value));
        }
        let generation = self.cell.state().cell_generation();
        match find(&self.cell, &self.who, key) {
            _ if self.cell.peers.is_worker_here() => None,
            // Query the placer even if the value seems lost, because this node's ledger may predate a
            // rotation.
            _ if self.who.authority().is_none() && self.cell.state().secrets.get(key).is_some() => None,
            Ok(record) => {
                let value = open(&self.who, &record.sealed);
                Some(value.map(|value| self.insert_newer(task, key, generation, record.index, value.into())))
            }
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// Requests a value from the placer. Returns `None` if no other node responded as the placer.
    async fn ask(&self, task: TaskKey, key: &SecretKey, refused: Refused) -> Option<Result<Value, Refusal>> {
        let generation = self.cell.state().cell_generation();
        let usable = |cached: &&Cached| cached.generation == generation;
        let had =
            locked(&self.values).get(key).filter(usable).map(|cached| (cached.index, cached.value.clone()));
        let (have, old) = had.unwrap_or_default();
        let recipient = self.key.to_public().to_string();
        let question = ask::Secret { task, name: key.name.clone(), recipient, have, part: None };
        let asked = async {
            let mut pause = FIRST_RETRY_INTERVAL;
            loop {
                let peers = &self.cell.peers;
                let placer =
                    self.cell.placer().filter(|node| *node != peers.me() && peers.is_alive(*node))?;
                match peers.ask(placer, &question).await {
                    Ok(SealedSecret { index, sealed }) => return Some(Ok((index, sealed))),
                    Err(AskError::Refused { refusal, .. }) if refusal.code != ErrorCode::UnknownTask => {
                        return Some(Err(refusal));
                    }
                    Err(AskError::Refused { .. }) if refused == Refused::GiveUp => return None,
                    Err(_) => sleep(pause).await,
                }
                pause *= 2;
            }
        };
        Some(timeout(ASK_TIMEOUT + self.cell.read_allowance(), asked).await.ok()??.and_then(
            |(index, sealed)| {
                let new = sealed.map(|text| decrypt(&self.key, &text)).transpose()?;
                Ok(self.insert_newer(task, key, generation, index, new.map_or(old, Value::from)))
            },
        ))
    }

    /// Caches the value unless a newer one is already cached, and returns the newer of the two. Responses may
    /// arrive in any order.
    fn insert_newer(
        &self,
        task: TaskKey,
        key: &SecretKey,
        generation: CellGeneration,
        index: u64,
        value: Value,
    ) -> Value {
        let mut values = locked(&self.values);
        let new = || Cached { index, generation, value: value.clone(), tasks: BTreeSet::new() };
        let cached = values.entry(key.clone()).or_insert_with(new);
        if cached.generation != generation || cached.index < index {
            *cached = Cached { tasks: std::mem::take(&mut cached.tasks), ..new() };
        }
        cached.tasks.insert(task);
        cached.value.clone()
    }
}

fn unanswered(key: &SecretKey) -> Refusal {
    Refusal::new(ErrorCode::NoQuorum, format_args!("no placer has given this node the secret {key}"), None)
}
