//! The rights of tasks with an identity (PROTOCOL task-principal).

use std::collections::BTreeSet;

use model::{
    error::{ErrorCode, Refusal},
    ids::{Principal, fingerprint},
    job::document::identity_in,
};

use super::{
    api_tokens::revoked,
    grants::{covered, is_right, known_rights},
};
use crate::{Command, JobRecord, Ledger};

impl Ledger {
    /// Returns the task's job if that job currently has an identity.
    pub(crate) fn job_with_identity(&self, principal: &Principal) -> Option<&JobRecord> {
        let task = principal.task()?;
        let record = self.jobs.get(&task.job).filter(|record| record.uid == task.uid)?;
        let has_identity = record.stored().has_identity();
        let is_removed = self.removed_users.contains(&Principal(task.job.owner));
        (has_identity && !is_removed).then_some(&**record)
    }

    /// Returns the rights that the task's job lists, or `None` if the task has no identity or was started
    /// with a different list.
    pub fn listed_rights(&self, principal: &Principal) -> Option<BTreeSet<String>> {
        let listed = identity_in(&self.job_with_identity(principal)?.document)?;
        (fingerprint(&listed) == principal.task()?.rights).then_some(listed)
    }

    /// A task has a right while its job lists it and its owner has it.
    pub(crate) fn task_has_right(&self, principal: &Principal, right: &str) -> bool {
        self.has_right(&Principal(principal.owner().into()), right)
            && self.listed_rights(principal).is_some_and(|listed| covered(&listed, right))
    }

    /// The rights of a user, a task or an API token beyond those of the role.
    pub fn granted_rights(&self, principal: &Principal) -> BTreeSet<String> {
        if let Some(token) = self.api_token(principal) {
            return token.rights.iter().filter(|right| self.token_has_right(token, right)).cloned().collect();
        }
        let Some(mut listed) = self.listed_rights(principal) else {
            return self.principals.get(principal).map(|record| record.grants.clone()).unwrap_or_default();
        };
        let owner = Principal(principal.owner().into());
        listed.retain(|right| self.has_right(&owner, right));
        listed
    }

    /// Returns a refusal that explains why the principal has no role.
    pub fn unknown_principal(&self, principal: &Principal) -> Refusal {
        if principal.is_api_token() {
            return revoked(principal);
        }
        let who = principal.name();
        if !principal.is_task() {
            let hint = "log in again with a new token: `covey user add NAME` on a member";
            return Refusal::denied(format_args!("this cell has no user `{who}`"), hint);
        }
        let why = match self.removed_users.contains(&Principal(principal.owner().into())) {
            true => "its owner was removed",
            false => "its job was removed, or has no `identity` any more",
        };
        Refusal::new(ErrorCode::Denied, format_args!("the identity of the task {who} has ended: {why}"), None)
    }

    /// Returns the refusal for a task that lacks the `rights` that `what` needs.
    pub fn task_lacks(&self, principal: &Principal, what: &str, rights: &[String]) -> Refusal {
        let who = principal.name();
        let names = rights.join(" ");
        let hint =
            format!("its job must list them in `identity`, and `{}` must have them", principal.owner());
        Refusal::denied(format_args!("the task {who} lacks rights that {what} needs: {names}"), &hint)
    }

    /// Checks that both the job's owner and its submitter have the rights that its `identity` lists.
    pub(crate) fn authorize_identity(
        &self,
        principal: &Principal,
        owner: &str,
        name: &str,
        listed: &BTreeSet<String>,
    ) -> Result<(), Refusal> {
        if let Some(bad) = listed.iter().find(|right| !is_right(right)) {
            let message =
                format_args!("`{}` in the identity of the job {name} is not a right", bad.escape_debug());
            return Err(Refusal::invalid(message).with_hint(&format!("rights are {}", known_rights())));
        }
        let what = format!("the identity of the job {name}");
        for who in [&Principal(owner.into()), principal] {
            let missing = self.missing_rights(who, listed.iter().cloned());
            if missing.is_empty() {
                continue;
            }
            if self.role(who).is_none() {
                let message =
                    format_args!("{what} lists rights, but its owner `{owner}` is not a user and has none");
                return Err(Refusal::denied(message, "write identity = true, or let a user own the job"));
            }
            return Err(self.lacks(who, &what, &missing));
        }
        Ok(())
    }

    /// Checks the `identity` of each job that a command submits.
    pub(crate) fn authorize_identities(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), Refusal> {
        for (key, document) in command.documents() {
            if let Some(listed) = identity_in(document) {
                self.authorize_identity(principal, &key.owner, &key.name, &listed)?;
            }
        }
        Ok(())
    }

    fn missing_rights(&self, principal: &Principal, rights: impl IntoIterator<Item = String>) -> Vec<String> {
        rights.into_iter().filter(|right| !self.has_right(principal, right)).collect()
    }

    pub(super) fn require(
        &self,
        principal: &Principal,
        what: &str,
        rights: impl IntoIterator<Item = String>,
    ) -> Result<(), Refusal> {
        let missing = self.missing_rights(principal, rights);
        if missing.is_empty() { Ok(()) } else { Err(self.lacks(principal, what, &missing)) }
    }

    pub(super) fn lacks(&self, principal: &Principal, what: &str, rights: &[String]) -> Refusal {
        if principal.is_task() {
            return self.task_lacks(principal, what, rights);
        }
        let who = principal.name();
        let hint = match principal.is_api_token() {
            true => format!("an admin can create a token with --grant {}", rights.join(" --grant ")),
            false => format!("an admin can grant it: covey user grant {who} {}", rights.join(" ")),
        };
        let rights = rights.join(" ");
        Refusal::denied(format_args!("`{who}` lacks rights that {what} needs: {rights}"), &hint)
    }
}
