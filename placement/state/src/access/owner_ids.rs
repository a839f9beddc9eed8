//! Tells a user from an earlier user of the same name, so that a name carries no ownership by accident.

use alloc::{format, string::String, sync::Arc};

use model::ids::Principal;

use super::grants::JOBS;
use crate::{Ledger, Role, context::Context};

/// Returns the id of the user whom this entry creates. The generation and the index make it unique in the cell,
/// and the time distinguishes cells that use the same backup store.
pub(super) fn new_owner_id(at: &Context<'_>) -> String {
    format!("{:x}-{:x}-{:x}", at.ms, at.cell, at.index)
}

impl Ledger {
    /// Returns the id of the user who has this name now. Root and teams have none.
    pub fn owner_id(&self, owner: &str) -> Option<String> {
        self.principals.get(&Principal(owner.into()))?.id.clone()
    }

    /// Whether a principal with access to the jobs of `owner` may use a backup that is tagged with `owner_id`.
    /// An admin may use every backup, which a new cell without a snapshot depends on.
    pub fn may_use_backup(&self, principal: &Principal, owner: &str, owner_id: Option<&str>) -> bool {
        self.role(principal) == Some(Role::Admin) || self.owner_id(owner).as_deref() == owner_id
    }

    /// Frees the name of a removed user for a new user, and deletes the settings that were meant for the old one.
    pub(super) fn reissue_name(&mut self, at: &Context<'_>, name: &str) {
        if !self.removed_users.remove(&Principal(name.into())) {
            return;
        }
        self.reissued_names.insert(name.into(), at.ms);
        self.bounds.remove(name);
        self.ceilings.remove(name);
        Arc::make_mut(&mut self.settings.alerts).rules.remove(name);
        let membership = format!("{JOBS}{name}");
        for user in self.principals.values_mut() {
            user.grants.remove(&membership);
        }
    }
}
