//! The routes that the server handles without a call to the agent.

use api::http::KeysEnded;
use model::{error::Refusal, ids::Principal};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::{
    backend::Client,
    route::{Assembled, Document, Plan, Route, route},
};

/// The user and permissions behind a key.
#[derive(Serialize, JsonSchema)]
struct Session {
    /// The key itself. It is returned only in exchange for a one-time code.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    user: Principal,
    read_only: bool,
    /// The expiry time in RFC 3339 format, or null on the agent's socket.
    expires: Option<String>,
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
            |c| session(&c.client, true))
        .with_code(),
        route!(GET "/v1/session", "Describes the key", () -> Session, |c| session(&c.client, false)),
        route!(DELETE "/v1/session", "Revokes the key", () -> KeysEnded, |c| {
            let ended = c.client.key.as_ref().map_or(Ok(false), |(secret, _)| c.client.keys.end(secret))?;
            Document(KeysEnded { keys: ended.into() })
        })
        .for_page(),
        route!(GET "/v1/stream", "Follows several routes over one connection", (
            /// Paths of GET routes, with their parameters.
            of: Vec<String>,
        ) -> PathEvent<'static>, |_| Assembled(Plan::Multiplex(of)))
        .streams(),
    ]
}

fn session(client: &Client, with_key: bool) -> Document<Session> {
    Document(Session {
        key: client.key.as_ref().filter(|_| with_key).map(|(secret, _)| secret.clone()),
        user: Principal(client.account.caller.user.name().into()),
        read_only: client.is_read_only() || client.has_read_only_token,
        expires: client.key.as_ref().map(|(_, key)| key.expires()),
    })
}
