//! Signing in to the web page. A link is a token that only a browser can use, and a browser is a login of its user.

use model::{error::Refusal, ids::Principal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    grants::{READ_JOBS, unknown_user},
    principals::{NewToken, is_hash},
};
use crate::{
    Answer, Ledger, Login, ROOT, Role,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    wording::excerpt,
};

/// How long a link works: a day.
pub const LINK_TTL_MS: u64 = 24 * 3_600_000;
/// How long a browser stays signed in: 30 days.
pub const BROWSER_TTL_MS: u64 = 30 * 24 * 3_600_000;
/// Maximum number of browsers per user. Beyond it, the oldest one is signed out.
const MAX_BROWSERS: usize = 20;

/// A change to how a user signs in. Codes and keys appear as their SHA-256, in 64 hex digits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SignInStep {
    /// Creates the user unless they exist, and a link for them.
    AddUser { admin: bool, read_only: bool, link_hash: String },
    /// Creates a link for an existing user.
    Link { link_hash: String },
    /// Uses up a link, and signs in the browser that has this key.
    Redeem { link_hash: String, key_hash: String, label: String },
    /// Signs out the browser with this [`Login::key`].
    SignOut { login: String },
}

/// Returns the [`Login::key`] of a browser. The suffix keeps it from matching the key of any certificate.
fn login_key(key_hash: &str) -> String {
    format!("{key_hash}:browser")
}

impl Login {
    /// Whether this is a browser whose time is over. A sign-in far in the future was recorded by a wrong clock.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.browser.is_some() && now_ms.abs_diff(self.at_ms) >= BROWSER_TTL_MS
    }
}

impl Ledger {
    pub(crate) fn step_sign_in(
        &mut self,
        at: &Context<'_>,
        user: &Principal,
        step: &SignInStep,
    ) -> Result<Answer, Refusal> {
        match step {
            SignInStep::AddUser { admin, read_only, link_hash } => {
                let role = if *admin { Role::Admin } else { Role::User };
                self.add_user(at, user, role, *read_only, link_hash)
            }
            SignInStep::Link { .. } if user.0 == ROOT => Err(Refusal::conflict(
                "root exists only on a node's own socket, so a browser cannot sign in as root",
                "add an admin for yourself, which prints a link: covey user add NAME --admin",
            )),
            SignInStep::Link { link_hash } => {
                let record = self.principals.get(user).ok_or_else(|| unknown_user(&excerpt(&user.0)))?;
                self.add_link(at, user, record.role, link_hash)
            }
            SignInStep::Redeem { link_hash, key_hash, label } => {
                self.redeem(at, user, link_hash, key_hash, label)
            }
            SignInStep::SignOut { login } => {
                let Some(record) = self.principals.get_mut(user) else { return Ok(UNCHANGED) };
                let count = record.logins.len();
                record.logins.retain(|known| known.browser.is_none() || known.key != *login);
                if record.logins.len() == count {
                    return Ok(UNCHANGED);
                }
                self.cancel_own_link(user);
                Ok(CHANGED)
            }
        }
    }

    /// An existing user keeps their role and their rights.
    fn add_user(
        &mut self,
        at: &Context<'_>,
        user: &Principal,
        role: Role,
        read_only: bool,
        link_hash: &str,
    ) -> Result<Answer, Refusal> {
        if read_only && role == Role::Admin {
            return Err(Refusal::invalid("an admin cannot be read-only"));
        }
        if read_only && self.principals.get(user).is_some_and(|record| !record.read_only) {
            let message = format!("the user `{}` already exists, and is not read-only", user.0);
            return Err(Refusal::conflict(message, "choose another name, or remove the user first"));
        }
        self.check_room_for_user(user)?;
        self.add_link(at, user, role, link_hash)?;
        let record = self.enroll_user(at, user, role, at.by.cloned());
        if read_only {
            record.read_only = true;
            record.grants.insert(READ_JOBS.into());
        }
        Ok(CHANGED)
    }

    /// Replaces the user's unused link, so that nobody can fill the cell's tokens with links.
    fn add_link(
        &mut self,
        at: &Context<'_>,
        user: &Principal,
        role: Role,
        hash: &str,
    ) -> Result<Answer, Refusal> {
        self.token(at, &NewToken { hash, role, name: Some(&user.0), uses: 1, ttl_ms: LINK_TTL_MS })?;
        self.tokens.retain(|_, token| !token.is_link || token.name.as_ref() != Some(&user.0));
        if let Some(token) = self.tokens.get_mut(hash) {
            token.is_link = true;
        }
        Ok(CHANGED)
    }

    fn redeem(
        &mut self,
        at: &Context<'_>,
        user: &Principal,
        link_hash: &str,
        key_hash: &str,
        label: &str,
    ) -> Result<Answer, Refusal> {
        if !is_hash(key_hash) {
            return Err(Refusal::invalid("a browser's key is stored as its SHA-256, in 64 hex digits"));
        }
        let is_valid = self.user_of_link(link_hash, at.ms).as_ref() == Some(user);
        let Some(record) = self.principals.get_mut(user).filter(|_| is_valid) else {
            let hint = "`covey ui --link` prints a new one";
            return Err(Refusal::not_found("this link was used before, or has expired", hint));
        };
        let is_browser = |login: &Login| login.browser.is_some();
        if record.logins.iter().filter(|login| is_browser(login)).count() >= MAX_BROWSERS
            && let Some(oldest) = record.logins.iter().position(is_browser)
        {
            record.logins.remove(oldest);
        }
        record.logins.push(Login { key: login_key(key_hash), at_ms: at.ms, browser: Some(label.into()) });
        self.tokens.remove(link_hash);
        Ok(CHANGED)
    }

    /// Cancels the unused link that a user has made for themselves. Whoever has stolen one of their logins could
    /// otherwise keep a link ready, and return after that login is revoked.
    pub(super) fn cancel_own_link(&mut self, user: &Principal) {
        self.tokens.retain(|_, token| {
            let is_own = token.by.as_ref() == Some(user) && token.name.as_ref() == Some(&user.0);
            !(token.is_link && is_own)
        });
    }

    /// Signs out every browser, and cancels the unused links.
    pub(crate) fn sign_out_all_browsers(&mut self) {
        self.tokens.retain(|_, token| !token.is_link);
        for record in self.principals.values_mut() {
            record.logins.retain(|login| login.browser.is_none());
        }
    }

    /// Returns whom the link with this hash signs in, if it works at `now_ms`.
    pub fn user_of_link(&self, link_hash: &str, now_ms: u64) -> Option<Principal> {
        let link = self.tokens.get(link_hash).filter(|token| token.is_link && now_ms < token.expires_ms)?;
        link.name.clone().map(Principal)
    }

    /// Returns the browsers that are signed in at `now_ms`, with their users.
    pub fn browsers(&self, now_ms: u64) -> impl Iterator<Item = (&Principal, &Login)> {
        let users = self.principals.iter();
        let logins = users.flat_map(|(user, record)| record.logins.iter().map(move |login| (user, login)));
        logins.filter(move |(_, login)| login.browser.is_some() && !login.has_expired(now_ms))
    }

    /// Returns the browser whose key has this hash, if it is signed in at `now_ms`.
    pub fn browser(&self, key_hash: &str, now_ms: u64) -> Option<(&Principal, &Login)> {
        let key = login_key(key_hash);
        self.browsers(now_ms).find(|(_, login)| login.key == key)
    }

    /// Whether the principal is a user who may only look, or a token or a task of such a user.
    pub fn is_read_only(&self, principal: &Principal) -> bool {
        self.principals.get(&Principal(principal.owner().into())).is_some_and(|record| record.read_only)
    }
}
