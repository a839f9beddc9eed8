//! `covey user` and `covey user grant`.

use agent_member::journal::of_cell;
use api::{
    calls,
    documents::cell::{Removed, Rights, User},
};
use host::clock;
use ledger::{Command, Ledger, PrincipalRecord};
use model::{error::Refusal, ids::Principal};

use super::tokens::check_volumes;
use crate::request::{audit, change::ChangeHandler, connection::Decided, context::Context};

/// The principals that have logged in, with their rights.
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
    let logins = record.logins.iter().map(|login| audit::short_hash(&login.key)).collect();
    Rights { role: record.role.into(), grants: record.grants.clone(), created, logins }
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
