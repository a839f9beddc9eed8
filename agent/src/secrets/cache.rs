//! The values of the secrets that the tasks of this node need. They are only in memory, and only as long as such a task is here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use age::x25519::Identity;
use placement::{
    ids::TaskKey,
    ledger::{Refusal, SecretKey},
};
use tokio::time::{sleep, timeout};
use wire::peer_request::{PeerRequest, PeerResponse};

use super::{NOT_YET, decrypt, failed, find, open};
use crate::{cell::Cell, identity::IdentityHandle, peers::AskError};

/// How long a node asks the placer before it uses what it has.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// The first pause before the placer is asked again: it may not have read the node's report of the task yet. It doubles.
const FIRST_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The value of a secret.
pub(crate) type Value = Arc<[u8]>;

struct Cached {
    /// The ledger entry that has set it.
    index: u64,
    value: Value,
    tasks: BTreeSet<TaskKey>,
}

pub(crate) struct SecretCache {
    cell: Cell,
    who: IdentityHandle,
    /// The placer seals values for this key. Each start of the agent has another one.
    key: Identity,
    values: Mutex<BTreeMap<SecretKey, Cached>>,
    /// Lets one task fetch a new value for all.
    turn: tokio::sync::Mutex<()>,
}

impl SecretCache {
    pub(crate) fn new(cell: Cell, who: IdentityHandle) -> SecretCache {
        SecretCache {
            cell,
            who,
            key: Identity::generate(),
            values: Mutex::default(),
            turn: Default::default(),
        }
    }

    /// The value for a task that starts. The placer is asked first, since this node's ledger may be behind (PROTOCOL 162).
    pub(crate) async fn newest(&self, task: TaskKey, key: &SecretKey) -> Result<Value, Refusal> {
        match self.ask(task, key).await {
            Some(answer) => answer,
            None => self.own(task, key).unwrap_or_else(|| Err(unanswered(key))),
        }
    }

    /// The value that this node's ledger has, or a newer one.
    pub(crate) async fn current(&self, task: TaskKey, key: &SecretKey) -> Result<Value, Refusal> {
        if let Some(value) = self.cached(task, key) {
            return Ok(value);
        }
        let _turn = self.turn.lock().await;
        match self.own(task, key) {
            Some(value) => value,
            None => self.ask(task, key).await.unwrap_or_else(|| Err(unanswered(key))),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values().is_empty()
    }

    /// Forgets the values that none of these tasks has needed.
    pub(crate) fn keep_for(&self, tasks: &BTreeSet<TaskKey>) {
        self.values().retain(|_, cached| {
            cached.tasks.retain(|task| tasks.contains(task));
            !cached.tasks.is_empty()
        });
    }

    fn cached(&self, task: TaskKey, key: &SecretKey) -> Option<Value> {
        let (ledger, mut values) = (self.cell.state(), self.values());
        let cached = values.get_mut(key)?;
        let is_present = ledger.secrets.get(key).is_some_and(|record| record.index == cached.index);
        (is_present || cached.index > ledger.applied).then(|| {
            cached.tasks.insert(task);
            cached.value.clone()
        })
    }

    /// What this node knows by itself. None: it needs the placer.
    fn own(&self, task: TaskKey, key: &SecretKey) -> Option<Result<Value, Refusal>> {
        if let Some(value) = self.cached(task, key) {
            return Some(Ok(value));
        }
        match find(&self.cell, &self.who, key) {
            Ok(_) if self.who.authority().is_none() => None,
            Ok(record) => {
                let value = open(&self.who, &record.sealed);
                Some(value.map(|value| self.keep(task, key, record.index, value.into())))
            }
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// None: no other node has answered as the placer.
    async fn ask(&self, task: TaskKey, key: &SecretKey) -> Option<Result<Value, Refusal>> {
        let had = self.values().get(key).map(|cached| (cached.index, cached.value.clone()));
        let (have, old) = had.unwrap_or_default();
        let recipient = self.key.to_public().to_string();
        let question = PeerRequest::Secret { task, name: key.name.clone(), recipient, have };
        let asked = async {
            let mut pause = FIRST_RETRY_INTERVAL;
            loop {
                let peers = &self.cell.peers;
                let placer =
                    self.cell.placer().filter(|node| *node != peers.me() && peers.is_alive(*node))?;
                match peers.ask(placer, &question).await {
                    Ok(PeerResponse::Secret { index, sealed }) => return Some(Ok((index, sealed))),
                    Ok(_) => return Some(Err(failed("the placer has answered another question"))),
                    Err(AskError::Refused { refusal, .. }) if refusal.code != NOT_YET => {
                        return Some(Err(refusal));
                    }
                    Err(_) => sleep(pause).await,
                }
                pause *= 2;
            }
        };
        Some(timeout(ASK_TIMEOUT, asked).await.ok()??.and_then(|(index, sealed)| {
            let new = sealed.map(|text| decrypt(&self.key, &text)).transpose()?;
            Ok(self.keep(task, key, index, new.map_or(old, Value::from)))
        }))
    }

    fn keep(&self, task: TaskKey, key: &SecretKey, index: u64, value: Value) -> Value {
        let mut values = self.values();
        let mut tasks = values.remove(key).map(|old| old.tasks).unwrap_or_default();
        tasks.insert(task);
        values.insert(key.clone(), Cached { index, value: value.clone(), tasks });
        value
    }

    fn values(&self) -> MutexGuard<'_, BTreeMap<SecretKey, Cached>> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unanswered(key: &SecretKey) -> Refusal {
    Refusal::new("no_quorum", format_args!("no placer has given this node the secret {key}"), None)
}
