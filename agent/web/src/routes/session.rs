//! The routes about the client's own key, and the multiplexed stream.

use std::time::{Duration, UNIX_EPOCH};

use api::{calls, documents::sign_in::CallerRights, http::KeysEnded};
use ledger::BROWSER_TTL_MS;
use model::error::Refusal;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::{
    backend::Client,
    route::{Assembled, Context, Document, Plan, Route, route},
};

/// The user and permissions behind a key.
#[derive(Serialize, JsonSchema)]
pub(super) struct Session {
    /// The key itself. It is returned only in exchange for a one-time code.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The user's name in the cell.
    user: String,
    is_admin: bool,
    /// Whether the key or its user may only look.
    read_only: bool,
    /// The browser's id, or null for any other key.
    browser: Option<String>,
    /// When the browser signed in or the key was created, in RFC 3339 format.
    signed_in: Option<String>,
    /// The expiry time in RFC 3339 format, or null on the agent's socket.
    expires: Option<String>,
}

impl Session {
    pub(super) fn new(rights: CallerRights, client: &Client, key: Option<String>) -> Session {
        let browser = client.browser.as_ref().map(|(_, browser)| browser);
        let expires_ms = match browser {
            Some(browser) => Some(browser.signed_in_ms.saturating_add(BROWSER_TTL_MS)),
            None => client.key.as_ref().map(|(_, key)| key.expires_ms),
        };
        Session {
            key,
            user: rights.user,
            is_admin: rights.is_admin,
            read_only: rights.read_only || client.is_read_only() || client.has_read_only_token,
            browser: browser.map(|browser| browser.id.clone()),
            signed_in: client.signed_in_ms().map(rfc3339),
            expires: expires_ms.map(rfc3339),
        }
    }
}

/// An event of `/v1/stream`. It has `data`, `error` or `end`.
#[serde_with::skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct PathEvent<'a> {
    /// The path, as it was given.
    pub(crate) of: &'a str,
    /// The value to pass as `after` to resume after this event.
    pub(crate) id: Option<&'a str>,
    /// The route's document, or one of its items.
    pub(crate) data: Option<Value>,
    pub(crate) error: Option<&'a Refusal>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) end: bool,
}

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(POST "/v1/session", "Exchanges the one-time code of `covey ui` for a key", () -> Session,
            |c| session(c, true).await?)
        .with_code(),
        route!(GET "/v1/session", "Describes the key", () -> Session, |c| session(c, false).await?),
        route!(DELETE "/v1/session", "Revokes the key", () -> KeysEnded,
            |c| Document(KeysEnded { keys: end_session(c).await?.into() }))
        .for_page(),
        route!(GET "/v1/stream", "Follows several routes over one connection", (
            /// Paths of GET routes, with their parameters.
            of: Vec<String>,
        ) -> PathEvent<'static>, |_| Assembled(Plan::Multiplex(of)))
        .streams(),
    ]
}

async fn session(context: &Context, with_key: bool) -> Result<Document<Session>, Refusal> {
    let client = &context.client;
    let key = client.key.as_ref().filter(|_| with_key).map(|(secret, _)| secret.clone());
    Ok(Document(Session::new(context.ask(calls::ShowCaller {}).await?, client, key)))
}

/// Returns whether the client had a key to revoke.
async fn end_session(context: &Context) -> Result<bool, Refusal> {
    let client = &context.client;
    if let Some((_, browser)) = &client.browser {
        return Ok(context.ask(calls::SignOut { id: browser.id.clone() }).await?.changed);
    }
    client.key.as_ref().map_or(Ok(false), |(secret, _)| client.keys.end(secret))
}

fn rfc3339(time_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time_ms)).to_string()
}
