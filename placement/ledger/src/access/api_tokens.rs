//! API tokens: reusable credentials with which a program acts for one owner (PROTOCOL api-token).

use std::collections::BTreeSet;

use model::util::text::shell_word;
use model::{
    ceilings::NodeCeilings,
    error::Refusal,
    ids::{JobKey, Principal, TokenPrincipal, Version},
    job::name::is_label,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::grants::{too_many_rights, unknown_right, unknown_user};
use super::{
    grants::{BAND, MAX_RIGHTS, covered, is_right, reaches_other_owners},
    principals::{MAX_TOKENS, NewToken},
};
use crate::{Answer, Ledger, Role, TokenRecord, context::Context, level::LEVEL_2_1, wording::excerpt};

/// The length of a token's id, as `covey cell token ls` shows it.
const ID_DIGITS: usize = 12;
/// Each token has its own limits on requests, so a user cannot have many.
const MAX_TOKENS_PER_USER: usize = 20;
const NEW_TOKEN_HINT: &str = "its owner can create a new one: covey cell token --role api --name NAME";

/// The name and the limits of an API token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApiToken {
    pub name: String,
    /// The user or team whose jobs the token may change.
    pub owner: String,
    /// If set, the token may use only this stack of the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// Whether the token may change nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// The rights that the token's jobs may use.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub rights: BTreeSet<String>,
}

impl ApiToken {
    fn principal<'a>(&'a self, hash: &'a str) -> TokenPrincipal<'a> {
        TokenPrincipal { name: &self.name, owner: &self.owner, id: hash.get(..ID_DIGITS).unwrap_or(hash) }
    }
}

/// Whether the recorded author of a change is an API token. Records have `NAME@OWNER`, without the token's id.
pub(super) fn names_api_token(author: &Principal) -> bool {
    author.0.contains('@')
}

impl Ledger {
    pub(crate) fn create_api_token(
        &mut self,
        at: &Context<'_>,
        hash: &str,
        token: &ApiToken,
        ttl_ms: u64,
    ) -> Result<Answer, Refusal> {
        // Nodes still accept the old key, whose thief could forge a certificate for the new token.
        if self.running_rotation().is_some() {
            return Err(Refusal::conflict(
                "the cell is rotating its authority",
                "create the API token when the rotation has finished",
            ));
        }
        let mut names = [&token.name, &token.owner].into_iter().chain(&token.stack);
        if let Some(name) = names.find(|name| !is_label(name)) {
            let name = excerpt(name);
            return Err(Refusal::invalid(format!("`{name}` is not a valid name"))
                .with_hint("a lower-case letter, then lower-case letters, digits or `-`, at most 63"));
        }
        if self.removed_users.contains(&Principal(token.owner.clone())) {
            return Err(unknown_user(&token.owner));
        }
        self.check_token_rights(token)?;
        self.check_token_count(at)?;
        // Without a name and without uses, the record admits neither a user nor a node.
        let answer = self.token(at, &NewToken { hash, role: Role::Node, name: None, uses: 1, ttl_ms })?;
        if let Some(record) = self.tokens.get_mut(hash) {
            record.role = Role::User;
            record.uses = 0;
            record.api = Some(token.clone().into());
        }
        Ok(answer)
    }

    /// Keeps half of the cell's tokens for admins, who need them to add nodes and users.
    fn check_token_count(&self, at: &Context<'_>) -> Result<(), Refusal> {
        let is_limited = |by: &&Principal| self.level >= LEVEL_2_1 && self.role(by) == Some(Role::User);
        let Some(user) = at.by.filter(is_limited) else { return Ok(()) };
        let valid = || self.tokens.values().filter(|record| record.expires_ms > at.ms);
        if valid().filter(|record| record.by.as_ref() == Some(user)).count() >= MAX_TOKENS_PER_USER {
            let message = format!("you have {MAX_TOKENS_PER_USER} API tokens, which is the maximum");
            return Err(Refusal::over_quota(message, "revoke one: covey cell token rm ID"));
        }
        if valid().count() >= MAX_TOKENS / 2 {
            let message = "the cell has so many tokens that only admins may create more";
            return Err(Refusal::over_quota(message, "ask an admin to create the token"));
        }
        Ok(())
    }

    /// Checks that someone who is not an admin may create this token. It must act for its creator, so that it loses
    /// each right when they do.
    pub(super) fn authorize_new_token(&self, user: &Principal, token: &ApiToken) -> Result<(), Refusal> {
        if self.level >= LEVEL_2_1 && user.0 == token.owner && self.principals.contains_key(user) {
            return Ok(());
        }
        let owner = excerpt(&token.owner);
        let message = format!("`{}` may not create an API token for `{owner}`", user.name());
        let hint = format!("an admin can: covey cell token --role api --name NAME --owner {owner}");
        Err(Refusal::denied(message, &hint))
    }

    /// Whether a principal may list and revoke the token with this hash. A user may do so for the API tokens that
    /// act for them.
    pub fn may_manage_token(&self, principal: &Principal, hash: &str) -> bool {
        let api = self.tokens.get(hash).and_then(|record| record.api.as_ref());
        self.role(principal) == Some(Role::Admin) || api.is_some_and(|api| api.owner == principal.0)
    }

    /// Returns the limits for a version of an admin's job, if an API token or a limited task submitted it. The nodes
    /// enforce all of them except the one for the disk (PROTOCOL api-token).
    pub fn token_ceilings(&self, job: &JobKey, version: Version) -> Option<NodeCeilings> {
        // An older worker would move the job's volumes into a tenant's pool.
        if self.level < LEVEL_2_1 || self.ceilings_of(&job.owner).is_some() {
            return None;
        }
        let base = job.base();
        let record = self.jobs.get(&base)?;
        let exact = record.version_record(version).filter(|_| base == *job);
        let known = exact.or_else(|| record.versions.last())?;
        let is_limited = known.by_limited_task || names_api_token(known.by.as_ref()?);
        is_limited.then(|| self.ceilings.get(&job.owner).copied().unwrap_or_default().node)
    }

    fn check_token_rights(&self, token: &ApiToken) -> Result<(), Refusal> {
        if token.rights.len() > MAX_RIGHTS {
            return Err(too_many_rights());
        }
        for right in &token.rights {
            if !is_right(right) {
                return Err(unknown_right(&excerpt(right)));
            }
            if reaches_other_owners(right) {
                let right = excerpt(right);
                return Err(Refusal::invalid(format!(
                    "an API token acts for one owner, so it cannot have `{right}`"
                ))
                .with_hint("create a token for each owner with --owner"));
            }
            if !self.owner_passes_on(&token.owner, right) {
                let owner = token.owner.clone();
                let right = excerpt(right);
                return Err(Refusal::conflict(
                    format!("the token cannot have `{right}`, because its owner `{owner}` lacks that right"),
                    &format!("grant it first: covey user grant {owner} {}", shell_word(&right)),
                ));
            }
        }
        Ok(())
    }

    /// A user's token has only rights that the user has. A team has no rights, so its token is like a member.
    fn owner_passes_on(&self, owner: &str, right: &str) -> bool {
        let owner = Principal(owner.into());
        self.role(&owner).is_none() || self.has_right(&owner, right)
    }

    /// Returns the principal of the API token with this hash.
    pub fn api_principal(&self, hash: &str) -> Option<Principal> {
        Some(self.tokens.get(hash)?.api.as_ref()?.principal(hash).into())
    }

    fn api_record(&self, principal: &Principal) -> Option<&TokenRecord> {
        let wanted = principal.api_token()?;
        let later = self.tokens.range(String::from(wanted.id)..);
        later
            .take_while(|(hash, _)| hash.starts_with(wanted.id))
            .find(|(hash, record)| record.api.as_ref().is_some_and(|api| api.principal(hash) == wanted))
            .map(|(_, record)| record)
    }

    /// Returns the principal's API token, or `None` if it is revoked or the principal is not a token.
    pub fn api_token(&self, principal: &Principal) -> Option<&ApiToken> {
        self.api_record(principal)?.api.as_deref()
    }

    /// Checks that an API token is valid at `now_ms`, in milliseconds since 1970.
    ///
    /// # Errors
    /// Returns `denied` if the token is revoked or has expired.
    pub fn check_api_token(&self, principal: &Principal, now_ms: u64) -> Result<(), Refusal> {
        let record = self.api_record(principal).ok_or_else(|| revoked(principal))?;
        if now_ms < record.expires_ms {
            return Ok(());
        }
        Err(Refusal::denied(format!("the API token `{}` has expired", principal.name()), NEW_TOKEN_HINT))
    }

    /// A token has the rights that it lists, and may use its owner's bands as a team member may.
    pub(super) fn token_has_right(&self, token: &ApiToken, right: &str) -> bool {
        if covered(&token.rights, right) {
            return self.owner_passes_on(&token.owner, right);
        }
        right.starts_with(BAND) && self.has_right(&Principal(token.owner.clone()), right)
    }

    /// Revokes the API tokens that act for this user or team, and those that this user has created.
    pub(super) fn revoke_api_tokens_of(&mut self, name: &str) {
        self.tokens.retain(|_, record| {
            let is_creator = record.by.as_ref().is_some_and(|by| by.0 == name);
            record.api.as_ref().is_none_or(|api| api.owner != name && !is_creator)
        });
    }
}

pub(super) fn revoked(principal: &Principal) -> Refusal {
    Refusal::denied(format!("the API token `{}` was revoked", principal.name()), NEW_TOKEN_HINT)
}
