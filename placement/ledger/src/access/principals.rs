//! Access control: tokens, and the nodes and principals that used them.
//!
//! A token is a secret that a member generates. The ledger stores only its hash. A single entry checks the
//! token, counts its use and records the new node or principal, so a join whose response was lost can be
//! retried and counts once.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    error::Refusal,
    ids::{NodeId, Principal},
    job::name,
};
use serde::{Deserialize, Serialize};

use super::owner_ids::new_owner_id;
use crate::{
    Access, Answer, ApiToken, Ledger, UnknownFields,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    level::LEVEL_2_1,
    role::Role,
    wording::excerpt,
};

/// Maximum number of stored tokens: usable ones, and used-up ones until they expire.
pub(super) const MAX_TOKENS: usize = 1000;
/// Maximum number of uses of a token. The ledger records every use.
const MAX_TOKEN_USES: u32 = 10_000;
/// Maximum lifetime of a token: a year.
pub const MAX_TOKEN_TTL_MS: u64 = 365 * 24 * 3_600_000;
/// Maximum number of principals in a cell.
const MAX_PRINCIPALS: usize = 10_000;
/// Maximum number of logins per principal. Beyond it, the oldest login is revoked.
const MAX_LOGINS: usize = 100;
/// The principal of root on the local socket: an admin without a record.
pub const ROOT: &str = "root";

/// A token, stored by the SHA-256 of its secret (64 hex digits).
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    pub role: Role,
    /// The principal's name, for users and admins.
    pub name: Option<String>,
    /// How many nodes or principals may use it.
    pub uses: u32,
    /// The node ids or principal key hashes that have used the token. Each counts as one use, however often
    /// it retries.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub used_by: BTreeSet<String>,
    /// Wall time, milliseconds since 1970.
    pub created_ms: u64,
    pub expires_ms: u64,
    /// Set while the cell's time is before the token's creation. These dates apply again if the time returns.
    pub original: Option<TokenDates>,
    /// The principal who created the token.
    pub by: Option<Principal>,
    /// Whether the token only grants access to metrics. Such a token has zero `uses`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_metrics: bool,
    /// Whether the token is a sign-in link, which only a browser can use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_link: bool,
    /// Set for an API token, which also has zero `uses`.
    pub api: Option<Box<ApiToken>>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// The dates that a token had before the cell's time was set back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenDates {
    pub created_ms: u64,
    pub expires_ms: u64,
}

impl TokenRecord {
    fn is_used_up(&self) -> bool {
        self.used_by.len() >= self.uses as usize
    }
}

/// A user or an admin.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrincipalRecord {
    /// Distinguishes the user from all others who have had or will have the same name.
    pub id: Option<String>,
    pub role: Role,
    /// When the user was added or first logged in, milliseconds since 1970.
    pub created_ms: u64,
    /// Who created the token.
    pub by: Option<Principal>,
    /// The keys with which the principal has logged in, oldest first. Requests with other keys are rejected.
    /// Snapshots omit logins, so a restored principal has none until they log in again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<Login>,
    /// Granted rights beyond those of the role: see `grants`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub grants: BTreeSet<String>,
    /// Whether the user may change nothing, whatever their grants are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl PrincipalRecord {
    /// Creates a record without logins or grants.
    pub(crate) fn new(role: Role, created_ms: u64, by: Option<Principal>) -> PrincipalRecord {
        let (logins, grants, unknown_fields) = Default::default();
        PrincipalRecord { id: None, role, created_ms, by, logins, grants, read_only: false, unknown_fields }
    }
}

/// A login of a principal, on one machine or in one browser.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The SHA-256 of the public key in 64 hex digits, or that of a browser's key with a suffix.
    pub key: String,
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The label of a browser, or `None` for a login of the command line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub browser: Option<String>,
}

/// The properties of a new token.
pub(crate) struct NewToken<'a> {
    pub(crate) hash: &'a str,
    pub(crate) role: Role,
    pub(crate) name: Option<&'a str>,
    pub(crate) uses: u32,
    pub(crate) ttl_ms: u64,
}

impl Ledger {
    /// Creates a token. If there are too many, expired ones are deleted, then used-up ones.
    pub(crate) fn token(&mut self, at: &Context<'_>, new: &NewToken<'_>) -> Result<Answer, Refusal> {
        if !is_hash(new.hash) {
            return Err(Refusal::invalid("a token is stored as the SHA-256 of its secret, in 64 hex digits"));
        }
        match (new.role, new.name) {
            (Role::Node | Role::Worker, None) => {}
            (Role::Node | Role::Worker, Some(_)) => {
                let hint = "leave out --name: a node sets its own name when it joins";
                return Err(Refusal::invalid("a token for nodes has no name").with_hint(hint));
            }
            (role, None) => {
                let message = format_args!("a token of role {role} needs a name");
                return Err(Refusal::invalid(message).with_hint("covey user add NAME"));
            }
            (role, Some(name)) => {
                self.check_principal(name, role)?;
                self.check_removed(name)?;
            }
        }
        if !(1..=MAX_TOKEN_USES).contains(&new.uses) {
            return Err(Refusal::invalid(format_args!(
                "a token has 1 to {MAX_TOKEN_USES} uses, not {}",
                new.uses
            )));
        }
        if !(1..=MAX_TOKEN_TTL_MS).contains(&new.ttl_ms) {
            return Err(Refusal::invalid("a token's lifetime must be from 1 ms to a year"));
        }
        let record = TokenRecord {
            role: new.role,
            name: new.name.map(Into::into),
            uses: new.uses,
            used_by: BTreeSet::new(),
            created_ms: at.ms,
            expires_ms: at.ms.saturating_add(new.ttl_ms),
            original: None,
            by: at.by.cloned(),
            is_for_metrics: false,
            is_link: false,
            api: None,
            unknown_fields: UnknownFields::new(),
        };
        match self.tokens.get(new.hash) {
            Some(known) if *known == record => return Ok(UNCHANGED),
            Some(_) => {
                return Err(Refusal::conflict("this token already exists", "generate another secret"));
            }
            None => {}
        }
        // The entry's time may be wrong, so expired tokens stay while there is room (PROTOCOL running-time).
        if self.level < LEVEL_2_1 || self.tokens.len() >= MAX_TOKENS {
            self.tokens.retain(|_, token| token.expires_ms > at.ms);
        }
        if self.tokens.len() >= MAX_TOKENS {
            self.tokens.retain(|_, token| token.is_for_metrics || token.api.is_some() || !token.is_used_up());
        }
        if self.tokens.len() >= MAX_TOKENS {
            let hint = "one token may have many uses: covey cell token --uses N";
            let message = format_args!("{MAX_TOKENS} tokens are unused, which is the maximum");
            return Err(Refusal::conflict(message, hint));
        }
        if let Some(name) = new.name {
            self.reissue_name(at, name);
        }
        self.tokens.insert(new.hash.into(), record);
        Ok(CHANGED)
    }

    /// Admits a node by its token. Without a valid token the caller learns only that the token is not valid.
    pub fn join(
        &mut self,
        at: &Context<'_>,
        node: NodeId,
        name: &str,
        addr: Option<&str>,
        token_hash: &str,
    ) -> Result<Answer, Refusal> {
        let who = node.to_string();
        let role = self.usable_token(at, token_hash, &who, false)?.role;
        let known = self.roster.get(&node);
        // A worker must not rename itself, because jobs can select nodes by name.
        if let Some(known) = known.filter(|it| it.worker.is_some() && it.name != name) {
            let message = format_args!("this machine has joined as the worker `{}`", known.name);
            return Err(Refusal::conflict(message, "a worker keeps its name: give it with --name"));
        }
        // Otherwise, the disk of a full node that missed a rotation could rejoin with only a less trusted
        // worker token.
        if let Some(known) = known.filter(|it| role == Role::Worker && it.worker.is_none()) {
            let message = format_args!("the token is for workers, and `{}` is a full node", known.name);
            return Err(Refusal::denied(message, "create a token with `covey cell token`, without --role"));
        }
        // A worker remains a worker, whatever token it presents later.
        let is_new_worker = role == Role::Worker && known.is_none();
        let (admitted, mut changed) = self.add_member(at, node, name, addr)?;
        if is_new_worker && let Some(member) = self.roster.get_mut(&node) {
            member.set_worker(Some(Default::default()));
        }
        changed |= self.count_use(token_hash, who);
        if let Some(member) = self.roster.get_mut(&node) {
            member.token.get_or_insert_with(|| token_hash.into());
        }
        let access = Some(Access::Node { admitted, promise: self.activation });
        Ok(Answer::Done { job: None, access, changed })
    }

    /// Logs in the holder of the key with this hash (64 hex digits) as the principal of the token.
    pub(crate) fn login(&mut self, at: &Context<'_>, key: &str, token_hash: &str) -> Result<Answer, Refusal> {
        if !is_hash(key) {
            return Err(Refusal::invalid("a login needs the SHA-256 of its public key, in 64 hex digits"));
        }
        let token = self.usable_token(at, token_hash, key, true)?;
        let role = token.role;
        let by = token.by.clone();
        let name = token.name.clone().unwrap_or_default();
        self.check_principal(&name, role)?;
        let principal = Principal(name);
        let is_new = !self.principals.contains_key(&principal);
        self.check_room_for_user(&principal)?;
        let mut changed = self.count_use(token_hash, key.into()) || is_new;
        let record = self.enroll_user(at, &principal, role, by);
        if !record.logins.iter().any(|login| login.key == key) {
            record.logins.push(Login { key: key.into(), at_ms: at.ms, browser: None });
            let old = record.logins.len().saturating_sub(MAX_LOGINS);
            record.logins.drain(..old);
            changed = true;
        }
        Ok(Answer::Done { job: None, access: Some(Access::Principal { principal, role }), changed })
    }

    pub(super) fn check_room_for_user(&self, principal: &Principal) -> Result<(), Refusal> {
        if self.principals.len() >= MAX_PRINCIPALS && !self.principals.contains_key(principal) {
            return Err(Refusal::invalid(format_args!("a cell can have at most {MAX_PRINCIPALS} users")));
        }
        Ok(())
    }

    /// Returns the record of a user, and creates it if they are new.
    pub(super) fn enroll_user(
        &mut self,
        at: &Context<'_>,
        principal: &Principal,
        role: Role,
        by: Option<Principal>,
    ) -> &mut PrincipalRecord {
        // A user who takes over a running team keeps access to its backups.
        let team = Arc::make_mut(&mut self.teams).remove(&principal.0);
        self.principals.entry(principal.clone()).or_insert_with(|| PrincipalRecord {
            id: team.map_or_else(|| Some(new_owner_id(at)), |team| team.id),
            ..PrincipalRecord::new(role, at.ms, by)
        })
    }

    /// Returns the token if `who` may use it now or has used it before. If `login` is true, the token must be
    /// for a principal rather than a node.
    fn usable_token(
        &self,
        at: &Context<'_>,
        hash: &str,
        who: &str,
        login: bool,
    ) -> Result<&TokenRecord, Refusal> {
        let Some(token) = self.tokens.get(hash) else {
            return Err(Refusal::denied("the cell does not know this token", new_token_hint(login)));
        };
        if token.is_for_metrics {
            return Err(Refusal::denied("the token may only read metrics", new_token_hint(login)));
        }
        if token.is_link {
            let message = "the token is the code of a sign-in link, which works only in a browser";
            return Err(Refusal::denied(message, new_token_hint(login)));
        }
        match (login, token.role) {
            (false, Role::Node | Role::Worker) | (true, Role::User | Role::Admin) => {}
            (false, role) => {
                let message = format_args!("the token is for `covey login` (role {role}), not for a node");
                return Err(Refusal::denied(message, new_token_hint(false)));
            }
            (true, Role::Node | Role::Worker) => {
                return Err(Refusal::denied(
                    "the token is for nodes, not for `covey login`",
                    new_token_hint(true),
                ));
            }
        }
        if token.used_by.contains(who) {
            if !login {
                return Ok(token);
            }
            // A client retries a login if the response was lost. The retry must not undo `user rm --login` or
            // renew a certificate indefinitely.
            if !self.has_login(&Principal(token.name.clone().unwrap_or_default()), who) {
                return Err(Refusal::denied("the login with this token was ended", new_token_hint(true)));
            }
            if at.ms < token.expires_ms {
                return Ok(token);
            }
        }
        if token.expires_ms <= at.ms {
            let ago = ago((at.ms - token.expires_ms) / 1000);
            return Err(Refusal::denied(format_args!("the token expired {ago}"), new_token_hint(login)));
        }
        if token.is_used_up() {
            let uses = token.uses;
            let many = if uses == 1 { "" } else { "s" };
            let message = format_args!("the token is used up: it was for {uses} use{many}");
            return Err(Refusal::denied(message, new_token_hint(login)));
        }
        Ok(token)
    }

    /// Returns true if this is the first use by `who`.
    fn count_use(&mut self, hash: &str, who: String) -> bool {
        self.tokens.get_mut(hash).is_some_and(|token| token.used_by.insert(who))
    }

    /// Checks that a principal of this name and role exists or may be created.
    pub(crate) fn check_principal(&self, name: &str, role: Role) -> Result<(), Refusal> {
        if !name::is_label(name) {
            let name = excerpt(name);
            let message = format_args!("`{name}` cannot be the name of a user");
            let hint = "a lower-case letter, then lower-case letters, digits or `-`, at most 63";
            return Err(Refusal::invalid(message).with_hint(hint));
        }
        if name == ROOT {
            let message = format_args!("`{ROOT}` is reserved for root on a node's own socket");
            return Err(Refusal::conflict(message, "choose another name"));
        }
        match self.principals.get(&Principal(name.into())) {
            Some(known) if known.role != role => {
                let name = excerpt(name);
                let message = format_args!("`{name}` has the role {} already", known.role);
                Err(Refusal::conflict(message, "choose another name for the other role"))
            }
            _ => Ok(()),
        }
    }

    /// Whether the holder of a key has logged in as this principal, and may still make requests.
    pub fn has_login(&self, principal: &Principal, key: &str) -> bool {
        let record = self.principals.get(principal);
        record.is_some_and(|record| record.logins.iter().any(|login| login.key == key))
    }
}

pub(super) fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
}

/// An age in seconds, shown in the largest suitable unit.
fn ago(seconds: u64) -> String {
    match seconds {
        0 => "just now".into(),
        1..60 => format!("{seconds} s ago"),
        60..3600 => format!("{} min ago", seconds / 60),
        3600..86_400 => format!("{} h ago", seconds / 3600),
        _ => format!("{} days ago", seconds / 86_400),
    }
}

/// Tells the user how to get a new token, for a login or for a node.
fn new_token_hint(login: bool) -> &'static str {
    if login {
        "`covey user add NAME` on a member prints a new one"
    } else {
        "`covey cell token` on a member prints a new one"
    }
}
