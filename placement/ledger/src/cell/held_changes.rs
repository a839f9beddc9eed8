//! Changes that a node's ledger had, but the copy from which the cell was recovered did not. The node writes them
//! to a file when it gives way (PROTOCOL give-way).
//!
//! The node finds them by a three-way comparison of its own state, the recovered state, and the digests of
//! their common ancestor.
//!
//! covey 2.0.0 *held* these changes in the ledger, until an operator adopted or dropped them. This version proposes
//! neither step. `hold` and `decide` only apply the entries that 2.0.0 has written.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    error::Refusal,
    ids::{JobKey, NodeId, Principal},
    job::Band,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::recovery::Recovery;
use crate::{
    Completion, JobRecord, Ledger, Member, PrincipalRecord, Quota, SecretKey, SecretRecord, Settings,
    TokenRecord, context::Context, jobs::summary::MAX_ENDED_JOBS,
};

/// Maximum number of held changes. Nodes keep any others until there is room.
const MAX_HELD: usize = 1_000;
/// A held job with more completions than this is reported without them, so that it fits in an entry.
const MAX_HELD_COMPLETIONS: usize = 10_000;

/// A change that the recovered ledger lacks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Held {
    pub item: Item,
    pub change: HeldChange,
    /// The node that reported the change.
    pub node: NodeId,
    /// The cell generation and last index of the reporting node's ledger. A later report supersedes an
    /// earlier one.
    pub as_of: (u64, u64),
}

/// What happened to an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HeldChange {
    Created,
    Changed,
    Removed,
}

/// A part of the ledger that is compared, held and adopted as a whole.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Item {
    Job(JobKey, Arc<JobRecord>),
    Node(NodeId, Member),
    User(Principal, PrincipalRecord),
    /// The quotas of an owner.
    Quota(String, BTreeMap<Band, Quota>),
    /// A token, identified by its hash.
    Token(String, TokenRecord),
    Settings(Settings),
    Secret(SecretKey, Arc<SecretRecord>),
}

/// What a node has that the recovered ledger lacks.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Surplus {
    pub held: Vec<Arc<Held>>,
    /// Successes of batch tasks. They are final (PROTOCOL final-success), so they need no decision.
    pub succeeded: Vec<Completion>,
}

impl Item {
    /// Returns the name that identifies the item for an operator.
    pub fn name(&self) -> String {
        match self {
            Item::Job(key, _) => key.to_string(),
            Item::Node(_, member) => format!("node:{}", member.name),
            Item::User(user, _) => format!("user:{}", user.0),
            Item::Quota(owner, _) => format!("quota:{owner}"),
            Item::Token(hash, _) => format!("token:{hash:.12}"),
            Item::Settings(_) => "cell:settings".into(),
            Item::Secret(key, _) => format!("secret:{key}"),
        }
    }

    /// Hashes what users have requested, leaving out any state that changes automatically.
    fn digest(&self) -> u64 {
        let content = match self {
            Item::Job(_, job) if job.stopped => digest(&job.uid),
            Item::Job(_, job) => digest(&(job.uid, &job.document, &job.images, &job.stopped_indexes)),
            Item::Node(id, member) => digest(&(id, &member.labels, member.draining)),
            Item::User(_, user) => digest(user),
            Item::Quota(_, bands) => digest(bands),
            Item::Token(_, token) => digest(&token.expires_ms),
            Item::Settings(settings) => digest(settings),
            Item::Secret(_, secret) => digest(&secret.sealed),
        };
        digest(&(self.name(), content))
    }

    fn shortened(mut self) -> Item {
        if let Item::Job(_, job) = &mut self
            && job.finished.len() > MAX_HELD_COMPLETIONS
        {
            Arc::make_mut(job).finished.clear();
        }
        self
    }

    /// Whether the item no longer has any effect at `now_ms`, in milliseconds since 1970.
    fn has_ended(&self, now_ms: u64) -> bool {
        match self {
            Item::Job(_, job) => job.is_ended(),
            Item::Token(_, token) => token.expires_ms <= now_ms,
            _ => false,
        }
    }
}

impl Held {
    /// Whether the change may have revoked the access of a user, a token or a node.
    pub fn may_revoke(&self) -> bool {
        match self.item {
            Item::User(..) => self.change != HeldChange::Created,
            Item::Token(..) | Item::Node(..) => self.change == HeldChange::Removed,
            _ => false,
        }
    }

    /// What happened, in one word.
    pub fn verb(&self) -> &'static str {
        match (&self.item, self.change) {
            (Item::Job(_, job), HeldChange::Changed) if job.stopped => "stopped",
            (Item::Node(..), HeldChange::Created) => "added",
            (_, HeldChange::Created) => "created",
            (_, HeldChange::Changed) => "changed",
            (_, HeldChange::Removed) => "removed",
        }
    }

    fn digest(&self) -> u64 {
        digest(&(self.item.digest(), self.change == HeldChange::Removed))
    }

    /// Identifies the decision about this change. It includes the generation, because the same change can be
    /// made and lost again in a later recovery.
    fn decision(&self) -> u64 {
        digest(&(self.digest(), self.as_of.0))
    }
}

fn digest(value: &impl Serialize) -> u64 {
    let hash = Sha256::digest(serde_json::to_vec(value).unwrap_or_default());
    hash.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

impl Ledger {
    /// Returns all items to compare. Scheduled runs are left out, because users do not request them
    /// individually.
    fn items(&self) -> impl Iterator<Item = Item> {
        let jobs = self.jobs.iter().filter(|(_, job)| job.run.is_none());
        let jobs = jobs.map(|(key, job)| Item::Job(key.clone(), job.clone()));
        jobs.chain(self.roster.iter().map(|(id, member)| Item::Node(*id, member.clone())))
            .chain(self.principals.iter().map(|(name, user)| Item::User(name.clone(), user.clone())))
            .chain(self.quotas.iter().map(|(owner, bands)| Item::Quota(owner.clone(), bands.clone())))
            .chain(self.tokens.iter().map(|(hash, token)| Item::Token(hash.clone(), token.clone())))
            .chain(self.secrets.iter().map(|(key, secret)| Item::Secret(key, secret.clone())))
            .chain([Item::Settings(self.settings.clone())])
    }

    /// Returns two digests for each item: one of its name and one of its content.
    pub(crate) fn digests(&self) -> impl Iterator<Item = u64> {
        self.items().flat_map(|item| [digest(&item.name()), item.digest()])
    }

    /// Returns the changes that this ledger, which belongs to `node`, has gained since it diverged from
    /// `recovered`, and that `recovered` lacks.
    pub fn surplus(&self, node: NodeId, recovered: &Ledger) -> Surplus {
        let fork = self.recoveries.fork(&recovered.recoveries).filter(|fork| self.applied > fork.index);
        fork.map(|fork| self.surplus_since(fork, node, recovered)).unwrap_or_default()
    }

    /// Like `surplus`, for a ledger that lost committed entries up to `lost_ms` (PROTOCOL lost-commit) and
    /// continued without them. Its index is meaningless, and missing or outdated items do not count as
    /// changes.
    pub fn surplus_after_loss(&self, node: NodeId, recovered: &Ledger, lost_ms: u64) -> Surplus {
        let Some(fork) = self.recoveries.fork(&recovered.recoveries) else { return Surplus::default() };
        let mut surplus = self.surplus_since(fork, node, recovered);
        surplus.held.retain(|held| match &held.item {
            _ if held.change == HeldChange::Removed => false,
            Item::Job(_, job) => job.changed_ms > lost_ms,
            Item::Secret(_, secret) => secret.at_ms > lost_ms,
            _ => true,
        });
        surplus
    }

    fn surplus_since(&self, fork: &Recovery, node: NodeId, recovered: &Ledger) -> Surplus {
        // A ledger that ends among the possibly uncommitted entries has not seen everything that they
        // created.
        let base =
            fork.committed.as_ref().filter(|_| self.applied < fork.last_index).unwrap_or(&fork.digests);
        let now_ms = self.clock_ms;
        let as_of = (self.cell_generation().number, self.applied);
        let mut theirs: BTreeMap<String, Item> = recovered.items().map(|item| (item.name(), item)).collect();
        let mut changes = Vec::new();
        for item in self.items() {
            let other = theirs.remove(&item.name());
            let content = item.digest();
            let change = match (&item, &other) {
                _ if base.contains(&content) || fork.digests.contains(&content) => continue,
                (_, Some(other)) if item.has_ended(now_ms) && other.has_ended(now_ms) => continue,
                // The job has merely finished and shrunk to its summary.
                (Item::Job(_, job), Some(Item::Job(_, other)))
                    if job.uid == other.uid && job.summary.is_some() && !job.stopped =>
                {
                    continue;
                }
                (_, Some(_)) => HeldChange::Changed,
                (_, None) => HeldChange::Created,
            };
            changes.push((item.shortened(), change));
        }
        for (name, item) in theirs {
            if base.contains(&digest(&name)) && !self.may_have_expired(&item) {
                changes.push((item.shortened(), HeldChange::Removed));
            }
        }
        let new = changes.into_iter().map(|(item, change)| Arc::new(Held { item, change, node, as_of }));
        let held = self.recoveries.held.values().cloned().chain(new);
        Surplus {
            held: held.filter(|held| recovered.is_news(held)).collect(),
            succeeded: self.successes(recovered),
        }
    }

    /// Whether this ledger may lack the item although nobody has removed it.
    fn may_have_expired(&self, item: &Item) -> bool {
        let is_full = |owner: &str| self.index().owner(owner).ended.iter().nth(MAX_ENDED_JOBS - 1).is_some();
        item.has_ended(self.clock_ms) && !matches!(item, Item::Job(key, _) if !is_full(&key.owner))
    }

    fn successes(&self, recovered: &Ledger) -> Vec<Completion> {
        let mut all = Vec::new();
        for (key, job) in self.jobs.iter() {
            let Some(other) = recovered.jobs.get(key).filter(|other| other.uid == job.uid) else { continue };
            let is_new = |done: &&Completion| done.success && !other.finished.contains_key(&done.index);
            all.extend(job.finished.values().filter(is_new).cloned());
        }
        all
    }

    /// This ledger's state of the same item.
    fn present(&self, item: &Item) -> Option<Item> {
        Some(match item {
            Item::Job(key, _) => Item::Job(key.clone(), self.jobs.get(key)?.clone()),
            Item::Node(id, _) => Item::Node(*id, self.roster.get(id)?.clone()),
            Item::User(name, _) => Item::User(name.clone(), self.principals.get(name)?.clone()),
            Item::Quota(owner, _) => Item::Quota(owner.clone(), self.quotas.get(owner)?.clone()),
            Item::Token(hash, _) => Item::Token(hash.clone(), self.tokens.get(hash)?.clone()),
            Item::Settings(_) => Item::Settings(self.settings.clone()),
            Item::Secret(key, _) => Item::Secret(key.clone(), self.secrets.get(key)?.clone()),
        })
    }

    /// Whether a reported change is new: it is not in effect, has not been decided, and is not already held
    /// in the same or a later state.
    pub fn is_news(&self, held: &Held) -> bool {
        let wanted = (held.change != HeldChange::Removed).then(|| held.item.digest());
        let is_newer = |known: &Arc<Held>| known.as_of < held.as_of && known.digest() != held.digest();
        self.present(&held.item).map(|item| item.digest()) != wanted
            && !self.recoveries.decided.contains(&held.decision())
            && self.recoveries.held.get(&held.item.name()).is_none_or(is_newer)
    }

    /// Holds a reported change if it is new. Returns whether the ledger changed.
    pub(crate) fn hold(&mut self, held: &Arc<Held>) -> Result<bool, Refusal> {
        if !self.is_news(held) {
            return Ok(false);
        }
        if self.recoveries.held.len() >= MAX_HELD {
            return Err(Refusal::conflict(format_args!("{MAX_HELD} changes are held"), "upgrade all nodes"));
        }
        let held = self.without_retired(held);
        let recoveries = Arc::make_mut(&mut self.recoveries);
        // A node that has joined only the other generation may run tasks, too.
        if let Item::Node(id, _) = &held.item
            && !self.roster.contains_key(id)
        {
            recoveries.unheard.insert(*id);
        }
        recoveries.held.insert(held.item.name(), held);
        Ok(true)
    }

    pub(crate) fn check_decision(&self, name: &str, adopt: bool) -> Result<(), Refusal> {
        let Some(held) = self.recoveries.held.get(name).filter(|_| adopt) else { return Ok(()) };
        // Only a ledger that has lost entries uses an index twice.
        if let Item::Job(key, job) = &held.item
            && self.job_by_uid(job.uid).is_some_and(|(other, _)| other != key)
        {
            return Err(cannot_adopt(name, "another job has its uid, so its file has to be run again"));
        }
        if let Item::Secret(key, secret) = &held.item
            && held.change != HeldChange::Removed
            && self.secrets.get(key).is_some_and(|now| now.sealed.authority != secret.sealed.authority)
        {
            return Err(cannot_adopt(
                name,
                "only an earlier authority can read this value, and the secret was set again",
            ));
        }
        let Item::Node(id, member) = &held.item else { return Ok(()) };
        let is_namesake =
            |(other, known): (&NodeId, &Member)| other != id && known.name.eq_ignore_ascii_case(&member.name);
        let why = match held.change {
            HeldChange::Removed if self.placer == Some(*id) => cannot_adopt(name, "the node is the placer"),
            HeldChange::Removed => return Ok(()),
            _ if self.removed.contains(id) => cannot_adopt(name, "the node was removed from the cell"),
            _ if self.roster.iter().any(is_namesake) => cannot_adopt(name, "another node has this name"),
            _ => return Ok(()),
        };
        Err(why)
    }

    /// Adopts or drops a change, if it is held.
    pub(crate) fn decide(&mut self, at: &Context<'_>, name: &str, adopt: bool) -> Result<(), Refusal> {
        let Some(held) = self.recoveries.held.get(name).cloned() else { return Ok(()) };
        let recoveries = Arc::make_mut(&mut self.recoveries);
        recoveries.held.remove(name);
        recoveries.decided.insert(held.decision());
        if let Item::Job(key, job) = &held.item {
            recoveries.known_jobs.extend(self.jobs.get(key).into_iter().chain([job]).map(|job| job.uid));
        }
        match (adopt, held.change, &held.item) {
            (true, HeldChange::Removed, item) => self.adopt_removal(at, item)?,
            (true, _, item) => self.adopt(at, item.clone())?,
            (false, _, Item::Job(key, job)) => self.supersede(at, key, job),
            (false, ..) => {}
        }
        Ok(())
    }

    /// Rejections that only say that the item is already gone are ignored.
    fn adopt_removal(&mut self, at: &Context<'_>, item: &Item) -> Result<(), Refusal> {
        match item {
            Item::Job(key, _) => drop((self.stop(at, key, None), self.delete(key))),
            Item::Node(id, _) => drop(self.remove(*id, None)),
            Item::User(user, _) => drop(self.remove_user(user, None)),
            Item::Quota(owner, _) => drop(self.quotas.remove(owner)),
            Item::Token(hash, _) => drop(self.tokens.remove(hash)),
            Item::Settings(_) => {}
            Item::Secret(key, _) if self.secrets.get(key).is_none() => {}
            Item::Secret(key, _) => drop(self.remove_secret(key)?),
        }
        Ok(())
    }

    fn adopt(&mut self, at: &Context<'_>, item: Item) -> Result<(), Refusal> {
        match item {
            Item::Job(key, job) => self.adopt_job(at, key, Arc::unwrap_or_clone(job)),
            Item::Node(id, member) => {
                let admitted = self.roster.get(&id).map_or(member.admitted, |known| known.admitted);
                self.roster.insert(id, Member { admitted, ..member });
            }
            Item::User(name, user) => {
                self.removed_users.remove(&name);
                self.principals.insert(name, user);
            }
            Item::Quota(owner, bands) => drop(self.quotas.insert(owner, bands)),
            Item::Token(hash, token) => drop(self.tokens.insert(hash, token)),
            Item::Settings(settings) => self.settings = settings,
            Item::Secret(key, new) => drop(self.set_secret(at, &key, &new.sealed, new.bytes, false)?),
        }
        Ok(())
    }

    /// Adopts a job with its uid and version intact, so that its tasks keep running.
    fn adopt_job(&mut self, at: &Context<'_>, key: JobKey, mut job: JobRecord) {
        let present = self.jobs.get(&key).cloned();
        let is_free = |address: &u16| self.jobs.values().all(|other| other.service_address != Some(*address));
        job.service_address = match job.service_address.filter(is_free) {
            Some(address) if present.is_none() => Some(address),
            _ => self.assign_service_address(&key),
        };
        if let Some(present) = present.filter(|present| present.uid == job.uid) {
            // Merge the versions, because the placer keeps copies whose version is newer than the ledger's
            // (PROTOCOL held-tasks).
            job.versions.extend(present.versions.iter().cloned());
            job.versions.sort_by_key(|known| known.version);
            job.versions.dedup_by_key(|known| known.version);
            let successes = present.finished.values().filter(|done| done.success);
            job.finished.extend(successes.map(|done| (done.index, done.clone())));
            job.restarts.extend(present.restarts.iter().map(|(index, entry)| (*index, *entry)));
            job.revision = job.revision.max(present.revision) + 1;
        }
        if let Some(update) = &mut job.update {
            update.progress_ms = at.ms;
        }
        job.changed_ms = at.ms;
        self.enroll_team(at, &key.owner);
        self.jobs.insert(key, Arc::new(job));
    }

    /// Creates a new version from the current document. Copies of the dropped version would otherwise be
    /// kept, because they are newer than the ledger's version (PROTOCOL held-tasks).
    fn supersede(&mut self, at: &Context<'_>, key: &JobKey, dropped: &JobRecord) {
        let is_behind = |job: &&Arc<JobRecord>| {
            job.uid == dropped.uid
                && !job.is_ended()
                && job.versions.iter().all(|old| old.version < dropped.version)
        };
        let Some(present) = self.jobs.get(key).filter(is_behind).cloned() else { return };
        let mut job = JobRecord::clone(&present);
        job.change(at, present.document.clone(), present.images.clone());
        job.revision += 1;
        if let Some(update) = job.update.as_mut().filter(|update| update.state.is_open()) {
            update.given_up.insert(update.to);
            update.to = job.version;
        }
        self.jobs.insert(key.clone(), Arc::new(job));
    }
}

fn cannot_adopt(name: &str, why: &str) -> Refusal {
    Refusal::conflict(format_args!("{name} cannot be adopted: {why}"), "repeat the change instead")
}
