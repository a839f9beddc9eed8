//! `covey user add`, sign-in links, and the browsers that have used them.

use agent_member::journal::of_admins;
use api::{
    calls,
    documents::{
        cell::Removed,
        sign_in::{Browser, CallerRights, LinkCreated},
    },
};
use host::clock;
use ledger::{BROWSER_TTL_MS, Command, LINK_TTL_MS, Ledger, Login, Role, SignInStep};
use model::{error::Refusal, ids::Principal, node::HTTPS};
use placement::view::NodeStatus;

use super::{
    quota,
    tokens::{check_volumes, token_expiry},
};
use crate::request::{
    audit::short_hash,
    change::ChangeHandler,
    connection::Decided,
    context::Context,
    handler::{Client, DirectHandler, Responded},
    read::{Query, ReadHandler, list},
};

impl ChangeHandler for calls::AddUser {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::AddUser { name, admin, read_only, link_hash } = self.clone();
        if quota::is_team(&cx.ledger(), &name) && !cx.ledger().is_former_owner(&name) {
            let message =
                format!("`{name}` is a team, so a user of that name would own its jobs and volumes");
            let hint =
                format!("choose another name; if you mean that: covey cell token --role user --name {name}");
            return Err(Refusal::conflict(message, &hint).into());
        }
        check_volumes(cx.cell, cx.placer, &name).await?;
        let step = SignInStep::AddUser { admin, read_only, link_hash };
        create_link(cx, Principal(name), step, &self.link_hash).await
    }
}

impl ChangeHandler for calls::CreateLink {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let step = SignInStep::Link { link_hash: self.link_hash.clone() };
        create_link(cx, cx.stamp.principal.clone(), step, &self.link_hash).await
    }
}

async fn create_link(
    cx: &Context<'_>,
    user: Principal,
    step: SignInStep,
    hash: &str,
) -> Decided<LinkCreated> {
    let text = format!("{} made a sign-in link for {}", cx.by(), user.0);
    cx.commit(Command::SignIn { user, step }, of_admins("token_made", text)).await?;
    let expires = token_expiry(&cx.ledger(), hash, LINK_TTL_MS);
    Ok(LinkCreated { origin: page_origin(cx).await, expires })
}

/// Returns the page's domain, or else the HTTPS address of a node. A worker's page could steal the link's code.
async fn page_origin(cx: &Context<'_>) -> Option<String> {
    let ledger = cx.ledger();
    if let Some(origin) = ledger.page_origin() {
        return Some(origin);
    }
    let origin = cx.placer.read(move |core| {
        let (_, view) = core.view()?;
        let live = view.nodes.iter().filter(|(_, node)| node.status == NodeStatus::Live);
        let mut full_nodes = live.filter(|(id, _)| !ledger.is_worker(**id));
        let address = full_nodes.find_map(|(_, node)| node.label(HTTPS))?;
        Some(format!("https://{address}"))
    });
    origin.await.flatten()
}

impl ChangeHandler for calls::SignIn {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::SignIn { link_hash, key_hash, label } = self.clone();
        let step = SignInStep::Redeem { link_hash, key_hash, label };
        cx.propose(Command::SignIn { user: cx.stamp.principal.clone(), step }).await?;
        Ok(caller_rights(cx))
    }
}

impl ChangeHandler for calls::SignOut {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let ledger = cx.ledger();
        let browsers = visible_browsers(&ledger, &cx.stamp.principal);
        let Some((user, login)) = browsers.into_iter().find(|(_, login)| short_hash(&login.key) == self.id)
        else {
            return Err(Refusal::not_found("there is no such browser", "it may be signed out already").into());
        };
        let step = SignInStep::SignOut { login: login.key.clone() };
        let (_, changed) = cx.propose(Command::SignIn { user: user.clone(), step }).await?;
        Ok(Removed { name: self.id.clone(), changed, nodes: Vec::new() })
    }
}

impl ReadHandler for calls::ListBrowsers {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let reader = cx.stamp.principal.clone();
        let wanted = self.user;
        Query::from_ledger(move |seen, coverage| {
            let mut browsers = visible_browsers(&seen.ledger, &reader);
            browsers.retain(|(user, _)| wanted.as_ref().is_none_or(|wanted| *wanted == user.0));
            let items: Vec<Browser> =
                browsers.into_iter().map(|(user, login)| browser(user, login)).collect();
            Ok(list(seen, coverage, items))
        })
    }
}

/// A user sees their own browsers, and an admin sees all.
fn visible_browsers<'a>(ledger: &'a Ledger, reader: &Principal) -> Vec<(&'a Principal, &'a Login)> {
    let is_admin = ledger.role(reader) == Some(Role::Admin);
    ledger.browsers(clock::now().wall_ms).filter(|(user, _)| is_admin || *user == reader).collect()
}

fn browser(user: &Principal, login: &Login) -> Browser {
    Browser {
        id: short_hash(&login.key),
        user: user.0.clone(),
        label: login.browser.clone().unwrap_or_default(),
        signed_in: clock::rfc3339(login.at_ms),
        expires: clock::rfc3339(login.at_ms.saturating_add(BROWSER_TTL_MS)),
    }
}

impl DirectHandler for calls::ShowCaller {
    type State = ();

    async fn respond(self, cx: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        Ok(caller_rights(cx))
    }
}

fn caller_rights(cx: &Context<'_>) -> CallerRights {
    let ledger = cx.ledger();
    let caller = &cx.stamp.principal;
    CallerRights {
        user: caller.name().into(),
        is_admin: ledger.role(caller) == Some(Role::Admin),
        read_only: ledger.is_read_only(caller),
    }
}
