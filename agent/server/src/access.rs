//! Requests about users, tokens, quota and the audit log. Rights are checked in
//! `request::authorization`.

mod audit_log;
pub(crate) mod node_limits;
mod quota;
mod sign_in;
mod tokens;

use agent_member::{audit::Audit, cell::Cell, journal::of_cell};
use api::{
    calls,
    documents::{
        Single,
        cell::{Quotas, Removed, Rights, User},
    },
    http::{KeysEnded, Link, NewKey},
    observe::audit::AuditEntry,
};
use gossip::tls::PRINCIPAL_CERTIFICATE_LIFETIME;
use host::clock;
use ledger::{Command, Ledger, PrincipalRecord};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use web::Caller;

use self::tokens::check_volumes;
use crate::{
    https::Site,
    request::{
        audit,
        change::ChangeHandler,
        connection::{Answered, Decided},
        context::Context,
        handler::{Client, DirectHandler, Responded, StreamHandler},
        read::{Query, ReadHandler, list},
        sink::Sink,
    },
};

impl ReadHandler for calls::ListUsers {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_ledger(|seen, coverage| Ok(list(seen, coverage, list_users(&seen.ledger))))
    }
}

impl ReadHandler for calls::ListTokens {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let reader = cx.stamp.principal.clone();
        Query::from_ledger(move |seen, coverage| {
            Ok(list(seen, coverage, tokens::tokens(&seen.ledger, &reader)))
        })
    }
}

impl ReadHandler for calls::ListQuotas {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_state(|core| {
            let capacity = core.view().map(|(_, view)| view.capacity()).unwrap_or_default();
            Box::new(move |seen, coverage| {
                let document = Quotas {
                    as_of: clock::rfc3339(seen.now.wall_ms),
                    items: quota::list(&seen.ledger),
                    capacity,
                    promised: seen.ledger.promised(),
                    bounds: quota::all_bounds(&seen.ledger),
                };
                Ok(Single { coverage, document })
            })
        })
    }
}

impl DirectHandler for calls::CreateHttpKey {
    type State = Option<Site>;

    async fn respond(self, cx: &Context<'_>, https: &Option<Site>, client: Client<'_>) -> Responded<Self> {
        Ok(new_key(cx.cell, https, client.caller, self.options)?)
    }
}

impl DirectHandler for calls::EndHttpKeys {
    type State = Option<Site>;

    async fn respond(self, _: &Context<'_>, https: &Option<Site>, client: Client<'_>) -> Responded<Self> {
        Ok(end_keys(https, client.caller)?)
    }
}

impl StreamHandler<AuditEntry> for calls::ReadAudit {
    type State = Audit;

    async fn stream(
        self,
        cx: &Context<'_>,
        audit: &Audit,
        out: &mut Sink<'_, Self::Response, AuditEntry>,
    ) -> Answered {
        audit_log::show(cx.cell, audit, self.filter, self.follow, out).await
    }
}

// Creates and revokes the keys of the HTTP API.

/// Creates an API key with the rights of the client's login.
pub(crate) fn new_key(
    cell: &Cell,
    https: &Option<Site>,
    client: &Caller,
    options: NewKey,
) -> Result<Link, Refusal> {
    let Some(site) = https else {
        let message = format!("the node {} does not serve HTTPS", cell.own_name());
        let hint =
            "start its agent with --http 0.0.0.0:7412, ask another one with --node, or leave out --on-node";
        return Err(Refusal::conflict(message, hint));
    };
    check_lifetime(cell, client, options.ttl_ms)?;
    let secret = site.keys.create(client.clone(), options)?;
    Ok(Link::new(&format!("https://{}", site.address), options, secret))
}

/// Checks that a key expires before the client's login, so that users cannot extend their access with a key.
fn check_lifetime(cell: &Cell, client: &Caller, ttl_ms: u64) -> Result<(), Refusal> {
    let ledger = cell.state();
    let mut logins = ledger.principals.get(&client.user).into_iter().flat_map(|user| &user.logins);
    let Some(login) = logins.find(|login| Some(&login.key) == client.login.as_ref()) else { return Ok(()) };
    let end_ms = login.at_ms.saturating_add(PRINCIPAL_CERTIFICATE_LIFETIME.as_millis() as u64);
    if clock::now().wall_ms.saturating_add(ttl_ms) < end_ms {
        return Ok(());
    }
    let message = format!("a key must end before your login, which expires at {}", clock::rfc3339(end_ms));
    Err(Refusal::new(ErrorCode::Invalid, message, Some("give a shorter --ttl, or log in again")))
}

pub(crate) fn end_keys(https: &Option<Site>, client: &Caller) -> Result<KeysEnded, Refusal> {
    let keys = https.as_ref().map_or(Ok(0), |site| site.keys.end_all(&client.user))?;
    Ok(KeysEnded { keys })
}

// `covey user` and `covey user grant`.

/// The users and admins, with their rights.
pub(crate) fn list_users(ledger: &Ledger) -> Vec<User> {
    let user = |(name, record): (&Principal, &PrincipalRecord)| User {
        name: name.0.clone(),
        rights: Some(rights(record)),
        changed: None,
    };
    ledger.principals.iter().map(user).collect()
}

fn rights(record: &PrincipalRecord) -> Rights {
    let created = clock::rfc3339(record.created_ms);
    let current = record.logins.iter().filter(|login| !login.has_expired(clock::now().wall_ms));
    let logins = current.map(|login| audit::short_hash(&login.key)).collect();
    Rights {
        role: record.role.into(),
        grants: record.grants.clone(),
        read_only: record.read_only,
        created,
        logins,
    }
}

impl ChangeHandler for calls::Grant {
    type State = ();

    /// `covey user grant NAME RIGHT…`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::Grant { principal: whom, give, take } = self;
        let mut reused_names = cx.ledger().idle_owners(give);
        reused_names.retain(|name| cx.ledger().removed_users.contains(&Principal(name.to_string())));
        for name in reused_names {
            check_volumes(cx.cell, cx.placer, name).await?;
        }
        let command = Command::Grant { principal: whom.clone(), give: give.clone(), take: take.clone() };
        let given = give.iter().map(|right| format!("+{right}"));
        let signed: Vec<String> = given.chain(take.iter().map(|right| format!("-{right}"))).collect();
        let text = format!("{} changed the rights of {}: {}", cx.by(), whom.0, signed.join(" "));
        let changed = cx.commit(command, of_cell("granted", text)).await?;
        let ledger = cx.ledger();
        let rights = ledger.principals.get(whom).map(rights);
        Ok(User { name: whom.0.clone(), rights, changed: Some(changed) })
    }
}

impl ChangeHandler for calls::RemoveUser {
    type State = ();

    /// Revokes a user's access, or just one of their logins, or removes a team.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::RemoveUser { principal: whom, login } = self;
        if *whom == cx.stamp.principal && login.is_none() {
            let message = format!("`{}` cannot remove their own account", whom.0);
            let hint =
                "another admin can remove a user, and so can root on any node, which always stays an admin";
            return Err(Refusal::conflict(message, hint).into());
        }
        let is_team = cx.ledger().teams.contains_key(&whom.0);
        if is_team {
            check_volumes(cx.cell, cx.placer, &whom.0).await?;
        }
        let owner = if is_team { "the team" } else { "the user" };
        let what = login.as_ref().map_or(owner.to_string(), |login| format!("the login {login} of"));
        let command = Command::RemoveUser { principal: whom.clone(), login: login.clone() };
        let (_, changed) = cx.propose(command).await?;
        cx.record(of_cell("user_removed", format!("{} removed {what} {}", cx.by(), whom.0)));
        Ok(Removed { name: whom.0.clone(), changed, nodes: Vec::new() })
    }
}
