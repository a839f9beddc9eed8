//! Tells an owner from an earlier user or team of the same name, so that a name carries no ownership by accident.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::ids::{JobKey, Principal, Uid};
use serde::{Deserialize, Serialize};

use super::grants::JOBS;
use crate::{Ledger, Role, context::Context};

/// The moment at which a name was freed for a new owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reissue {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// Jobs with a lower uid belonged to an earlier owner.
    pub first_uid: Uid,
}

/// Returns the id of the owner whom this entry creates. The generation and the index make it unique in the cell,
/// and the time distinguishes cells that use the same backup store.
pub(super) fn new_owner_id(at: &Context<'_>) -> String {
    format!("{:x}-{:x}-{:x}", at.ms, at.cell, at.index)
}

impl Ledger {
    /// Returns the id of the user or team that has this name now. Root has none.
    pub fn owner_id(&self, owner: &str) -> Option<String> {
        match self.principals.get(&Principal(owner.into())) {
            Some(user) => user.id.clone(),
            None => self.teams.get(owner)?.id.clone(),
        }
    }

    /// Whether a principal with access to the jobs of `owner` may use a backup that is tagged with `owner_id`.
    /// An admin may use every backup, which a new cell without a snapshot depends on.
    pub fn may_use_backup(&self, principal: &Principal, owner: &str, owner_id: Option<&str>) -> bool {
        // A new team has no id before its first job, and must not match an earlier owner's untagged backups.
        let is_ambiguous = owner_id.is_none() && self.reissued_names.contains_key(owner);
        self.role(principal) == Some(Role::Admin)
            || (!is_ambiguous && self.owner_id(owner).as_deref() == owner_id)
    }

    /// Returns, for each reissued name whose jobs `reader` may see, the time before which its events are hidden.
    /// Nothing is hidden from a reader who may see the jobs of all owners.
    pub fn events_hidden_before(&self, reader: &Principal) -> BTreeMap<String, u64> {
        let owners = self.readable_owners(reader).unwrap_or_default();
        let reissued = self.reissued_names.iter().filter(|(name, _)| owners.contains(name.as_str()));
        reissued.map(|(name, reissue)| (name.clone(), reissue.at_ms)).collect()
    }

    /// Whether the logs and files of a job are hidden from `reader`, because it belonged to an earlier owner.
    pub fn hides_earlier_job(&self, reader: &Principal, owner: &str, job: Uid) -> bool {
        self.reissued_names.get(owner).is_some_and(|reissue| job < reissue.first_uid)
            && self.readable_owners(reader).is_some()
    }

    /// Removes from a snapshot the owners whose names belong to somebody else in `present`, and returns their names.
    pub fn omit_earlier_owners(&mut self, present: &Ledger) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (name, reissue) in &present.reissued_names {
            if self.reissued_names.get(name) != Some(reissue) {
                names.insert(name.clone());
            }
        }
        for removed in &self.removed_users {
            if present.is_name_of_user(&removed.0) || present.teams.contains_key(&removed.0) {
                names.insert(removed.0.clone());
            }
        }
        names.retain(|name| self.owner_id(name).is_none() || self.owner_id(name) != present.owner_id(name));
        for name in &names {
            let jobs: Vec<JobKey> = self.jobs_of(name).map(|(job, _)| job.clone()).collect();
            for job in &jobs {
                self.jobs.remove(job);
            }
            self.principals.remove(&Principal(name.clone()));
            self.quotas.remove(name);
            self.forget_owner(name);
        }
        names
    }

    /// Whether a user has this name, or a token to log in with it.
    pub(super) fn is_name_of_user(&self, name: &str) -> bool {
        self.role(&Principal(name.into())).is_some()
            || self.tokens.values().any(|token| token.name.as_deref() == Some(name))
    }

    /// Whether this is the name of a removed user, or of a team whose jobs have all ended.
    pub fn is_former_owner(&self, name: &str) -> bool {
        let had_jobs = self.teams.contains_key(name) || self.jobs_of(name).next().is_some();
        self.removed_users.contains(&Principal(name.into()))
            || (had_jobs && !self.is_name_of_user(name) && !self.has_live_jobs(name))
    }

    /// Frees the name of a former owner for a new user or team.
    pub(super) fn reissue_name(&mut self, at: &Context<'_>, name: &str) {
        if self.is_former_owner(name) {
            let first_uid = Uid { cell: at.cell, index: at.index, part: 0 };
            self.reissued_names.insert(name.into(), Reissue { at_ms: at.ms, first_uid });
            self.forget_owner(name);
        }
    }

    /// Deletes the settings that were meant for a former owner.
    fn forget_owner(&mut self, name: &str) {
        self.removed_users.remove(&Principal(name.into()));
        self.forget_in_teams(&Principal(name.into()));
        self.revoke_api_tokens_of(name);
        self.bounds.remove(name);
        self.ceilings.remove(name);
        Arc::make_mut(&mut self.settings.alerts).rules.remove(name);
        let membership = format!("{JOBS}{name}");
        for user in self.principals.values_mut() {
            user.grants.remove(&membership);
        }
    }
}
