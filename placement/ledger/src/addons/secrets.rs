//! Secrets. The ledger stores only their ciphertext (PROTOCOL sealed-secrets).

use std::{collections::BTreeMap, sync::Arc};

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
    job::{
        Job, Template,
        domain::Route,
        files::{SECRET_NAME_RULE, is_secret_name},
        name::is_label,
    },
};
use serde::{Deserialize, Serialize};

use crate::{
    Answer, CurrentDocument, EarlierValue, JobRecord, Ledger, Sealed,
    answer::{CHANGED, UNCHANGED},
    context::Context,
};

/// Maximum size of a secret's value, in bytes.
pub const MAX_SECRET_BYTES: usize = 1 << 20;
/// Maximum number of secrets per owner.
const MAX_SECRETS: usize = 1000;
/// Maximum total size of an owner's secret values, in bytes.
const MAX_OWNER_BYTES: u64 = 16 << 20;

/// Secrets are named like jobs: by an owner and a name.
pub type SecretKey = JobKey;

/// The present version of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRecord {
    /// The version number, starting at 1.
    pub version: u64,
    /// The index of the entry that set the value. Unlike a version number, an index is never reused.
    pub index: u64,
    /// Wall time, milliseconds since 1970.
    pub at_ms: u64,
    /// Who set the value, or `None` if covey itself did.
    pub by: Option<Principal>,
    /// The size of the value.
    pub bytes: u64,
    pub sealed: Sealed,
    /// Whether the value comes from a Compose file, which `covey run` can read again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_run: bool,
    /// The values that a rollback can restore, oldest first. `covey secret set` deletes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<EarlierValue>,
}

impl SecretRecord {
    /// The present value and the earlier ones.
    pub(crate) fn all_sealed(&self) -> impl Iterator<Item = &Sealed> {
        self.earlier.iter().map(|value| &value.sealed).chain([&self.sealed])
    }
}

/// All secrets. Clones share the data, so comparing them takes constant time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets(Arc<BTreeMap<String, BTreeMap<String, Arc<SecretRecord>>>>);

impl Secrets {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, key: &SecretKey) -> Option<&Arc<SecretRecord>> {
        self.0.get(&key.owner)?.get(&key.name)
    }

    /// Iterates over all secrets, ordered by owner and name.
    pub fn iter(&self) -> impl Iterator<Item = (SecretKey, &Arc<SecretRecord>)> {
        self.0.keys().flat_map(|owner| self.of(owner))
    }

    /// Iterates over one owner's secrets.
    pub fn of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = (SecretKey, &'a Arc<SecretRecord>)> {
        let key = |name: &String| SecretKey { owner: owner.into(), name: name.clone() };
        self.0.get(owner).into_iter().flatten().map(move |(name, record)| (key(name), record))
    }

    pub(crate) fn replace_sealed(&mut self, replace: Replace<'_>) {
        let records = Arc::make_mut(&mut self.0).values_mut().flat_map(|own| own.values_mut());
        records.for_each(|record| replace_in_secret(record, replace));
    }

    pub fn insert(&mut self, key: &SecretKey, record: SecretRecord) {
        Arc::make_mut(&mut self.0)
            .entry(key.owner.clone())
            .or_default()
            .insert(key.name.clone(), Arc::new(record));
    }

    pub(crate) fn remove(&mut self, key: &SecretKey) {
        let all = Arc::make_mut(&mut self.0);
        all.get_mut(&key.owner).and_then(|own| own.remove(&key.name));
        all.retain(|_, own| !own.is_empty());
    }
}

/// Returns a job's distinct task templates.
fn templates(job: &Job) -> impl Iterator<Item = &Template> {
    let overrides: BTreeMap<_, _> = job.overrides.values().map(|task| (Arc::as_ptr(task), &**task)).collect();
    overrides.into_values().chain([&job.task])
}

/// The names of the secrets that a job's document needs.
fn secrets_in(document: &CurrentDocument) -> Vec<String> {
    let job = document.stored().has_files().then(|| document.job().ok()).flatten();
    let names =
        job.as_deref().into_iter().flat_map(templates).flat_map(|task| task.container.files.secret_names());
    names.map(ToString::to_string).collect()
}

impl JobRecord {
    /// Whether any stored version needs the secret. A task of any version may still be running.
    pub fn has_needed_secret(&self, name: &str) -> bool {
        let needs = |document: &CurrentDocument| secrets_in(document).iter().any(|needed| needed == name);
        needs(&self.document) || self.versions.iter().rev().any(|old| needs(&old.document.load()))
    }

    /// Returns the names of the secrets that the job needs now or would need after a rollback. The list may
    /// contain duplicates.
    pub fn needed_secrets(&self) -> Vec<String> {
        if self.is_ended() {
            return Vec::new();
        }
        let old = self.rollback_target().into_iter();
        let of_tasks = old.flat_map(|old| secrets_in(&old.document.load())).chain(secrets_in(&self.document));
        of_tasks.chain(self.route_secrets()).collect()
    }

    /// Returns the names of the secrets that the proxy needs for the job's routes. The job's tasks do not get them.
    pub(crate) fn route_secrets(&self) -> Vec<String> {
        let mut names = Vec::new();
        for route in Route::all_in(&self.document) {
            names.extend(route.secret_names().map(String::from));
        }
        names
    }

    /// The indexes that a new value of the secret restarts (PROTOCOL fresh-secrets).
    fn restarted_by(&self, secret: &str) -> Vec<u32> {
        let job = (!self.is_batch() && self.stored().has_files()).then(|| self.job().ok()).flatten();
        let Some(job) = job else { return Vec::new() };
        let restarting: Vec<_> = templates(&job).filter(|t| t.container.files.restarts_for(secret)).collect();
        let restarts = |index: &u32| restarting.iter().any(|task| core::ptr::eq(*task, job.template(*index)));
        self.desired_indexes().filter(restarts).collect()
    }
}

impl Ledger {
    pub(crate) fn set_secret(
        &mut self,
        at: &Context<'_>,
        key: &SecretKey,
        sealed: &Sealed,
        bytes: u64,
        by_run: bool,
    ) -> Result<Answer, Refusal> {
        let owner = &key.owner;
        if !is_label(owner) || !is_secret_name(&key.name) {
            let message = format!("a secret cannot be named `{}`", key.to_string().escape_debug());
            return Err(Refusal::invalid(message).with_hint(SECRET_NAME_RULE));
        }
        if let Some(old) = self.secrets.get(key).filter(|old| old.sealed == *sealed) {
            // A user who sets the present value confirms it, so no rollback may replace it.
            let earlier = if by_run { old.earlier.clone() } else { Vec::new() };
            let confirmed = SecretRecord { by_run, earlier, ..SecretRecord::clone(old) };
            if confirmed != **old {
                self.secrets.insert(key, confirmed);
            }
            return Ok(UNCHANGED);
        }
        let others = self.secrets.of(owner).filter(|(other, _)| other != key);
        let (count, sum) =
            others.fold((1, bytes), |(n, sum), (_, other)| (n + 1, sum.saturating_add(other.bytes)));
        if count > MAX_SECRETS || sum > MAX_OWNER_BYTES {
            let most = MAX_OWNER_BYTES >> 20;
            let message =
                format!("`{owner}` may have at most {MAX_SECRETS} secrets, with {most} MiB together");
            return Err(Refusal::over_quota(message, "`covey secret rm NAME` deletes one"));
        }
        let version = self.secrets.get(key).map_or(0, |old| old.version) + 1;
        let by = at.by.cloned();
        let sealed = sealed.clone();
        let earlier = if by_run { self.earlier_values_after_run(key) } else { Vec::new() };
        let record =
            SecretRecord { version, index: at.index, at_ms: at.ms, by, bytes, sealed, by_run, earlier };
        self.secrets.insert(key, record);
        // Tasks wait for a secret's first version, so that version restarts nothing.
        if version > 1 {
            self.restart_for(at, key);
        }
        Ok(CHANGED)
    }

    pub(crate) fn restart_for(&mut self, at: &Context<'_>, secret: &SecretKey) {
        let jobs =
            self.jobs_of(&secret.owner).map(|(job, record)| (job.clone(), record.restarted_by(&secret.name)));
        for (job, indexes) in jobs.filter(|(_, indexes)| !indexes.is_empty()).collect::<Vec<_>>() {
            let Some(record) = self.job_mut(&job) else { continue };
            indexes.into_iter().for_each(|index| record.restart(index, at.index));
            record.changed_ms = at.ms;
        }
    }

    pub(crate) fn remove_secret(&mut self, key: &SecretKey) -> Result<Answer, Refusal> {
        if self.secrets.get(key).is_none() {
            return Err(Refusal::no_secret(key).with_hint("`covey secret ls` lists them"));
        }
        if let Some((job, _)) =
            self.jobs_of(&key.owner).find(|(_, job)| job.needed_secrets().contains(&key.name))
        {
            let hint = format!("first remove it from that job, or: covey stop {job}");
            return Err(Refusal::conflict(format_args!("the job {job} needs the secret {key}"), &hint));
        }
        self.secrets.remove(key);
        Ok(CHANGED)
    }
}

/// Returns the replacement of a value, if it has one.
pub(crate) type Replace<'a> = &'a dyn Fn(&Sealed) -> Option<Sealed>;

pub(crate) fn replace_in_secret(record: &mut Arc<SecretRecord>, replace: Replace<'_>) {
    if record.all_sealed().all(|sealed| replace(sealed).is_none()) {
        return;
    }
    let SecretRecord { sealed, earlier, .. } = Arc::make_mut(record);
    for sealed in earlier.iter_mut().map(|value| &mut value.sealed).chain([sealed]) {
        if let Some(new) = replace(sealed) {
            *sealed = new;
        }
    }
}
