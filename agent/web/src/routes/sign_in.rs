//! Adds users, creates and redeems sign-in links, and manages the browsers that have signed in.

use api::{
    calls,
    documents::sign_in::{NewLink, contact_address},
};
use ledger::{LINK_TTL_MS, Role};
use model::error::Refusal;
use schemars::JsonSchema;
use serde::Serialize;
use wire::join::token_text;

use super::session::Session;
use crate::{
    backend::{BROWSER_KEY_PREFIX, Client},
    keys::{hash, random},
    route::{Context, Document, Route, route},
};

/// The two ways in for a user: a link for a browser, and a token for the command line. Each works once.
#[derive(Serialize, JsonSchema)]
struct NewUser {
    name: String,
    token: String,
    /// The command with which the user logs in on their machine.
    login_command: String,
    #[serde(flatten)]
    link: NewLink,
}

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(POST "/v1/users", "Adds a user, or gives an existing user a new link and a new login token", (
            name: String,
            /// Must be set for an existing admin too.
            admin: bool = false,
            /// The user sees every job and log, and can change nothing.
            read_only: bool = false,
        ) -> NewUser, |c| Document(add_user(c, name, admin, read_only).await?))
        .for_page()
        .makes_secrets(),
        route!(POST "/v1/sign-in/links", "Creates a link that signs in another browser of the caller",
            () -> NewLink, |c| Document(own_link(c).await?))
        .for_page()
        .makes_secrets(),
        route!(POST "/v1/sign-in", "Exchanges the code of a sign-in link for a browser's key", (
            /// Only names the link's user, and leaves the link unused.
            check: bool = false,
            /// Describes the browser, such as "Firefox on Linux".
            browser: Option<String>,
        ) -> Session, |c| Document(sign_in(c, check, browser.unwrap_or_default()).await?))
        .with_link()
        .makes_secrets(),
        Route::get::<calls::ListBrowsers>("/v1/browsers"),
        Route::delete::<calls::SignOut>("/v1/browsers/{id}").for_page(),
    ]
}

async fn add_user(context: &Context, name: String, admin: bool, read_only: bool) -> Result<NewUser, Refusal> {
    if admin {
        context.client.check_recent_sign_in("adding an admin")?;
    }
    let address = contact_address(context.ask(calls::ListNodes {}).await?.items);
    let code = random()?;
    let created =
        context.ask(calls::AddUser { name: name.clone(), admin, read_only, link_hash: hash(&code) }).await?;
    let secret = random()?;
    let role = if admin { Role::Admin } else { Role::User };
    let call = calls::CreateToken {
        hash: hash(&secret),
        role,
        name: Some(name.clone()),
        uses: 1,
        ttl_ms: LINK_TTL_MS,
    };
    let made = context.ask(call).await?;
    let token = token_text(made.cell.as_ref().map_or("", |cell| &cell.0), &secret);
    let login_command = format!("covey login --node {address} --token {token}");
    Ok(NewUser { name, token, login_command, link: NewLink::new(code, created) })
}

async fn own_link(context: &Context) -> Result<NewLink, Refusal> {
    if context.ask(calls::ShowCaller {}).await?.is_admin {
        context.client.check_recent_sign_in("a link for an admin")?;
    }
    let code = random()?;
    let created = context.ask(calls::CreateLink { link_hash: hash(&code) }).await?;
    Ok(NewLink::new(code, created))
}

/// The server has already checked the link, and made its user the client.
async fn sign_in(context: &Context, only_check: bool, label: String) -> Result<Session, Refusal> {
    if only_check {
        return Ok(Session::new(context.ask(calls::ShowCaller {}).await?, &context.client, None));
    }
    let code: String = context.input.get("code", None)?;
    let key = format!("{BROWSER_KEY_PREFIX}{}", random()?);
    let rights = context.ask(calls::SignIn { link_hash: hash(&code), key_hash: hash(&key), label }).await?;
    let browser = context.client.account.backend.browser(&key).await?;
    let client = Client { browser: Some((key.clone(), browser)), ..context.client.clone() };
    Ok(Session::new(rights, &client, Some(key)))
}
