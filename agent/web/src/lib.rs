//! The HTTP API and the web page, served by the agent and by `covey ui` (docs/api.md).
//!
//! `Server` accepts connections and authenticates requests against `Keys`. A route turns each HTTP request
//! into a `api::Request`, which a [`Backend`] handles on behalf of a `Caller`.
//!
//! This crate must not know what rights users have or how a call is carried out. Rights, users' limits and
//! the audit log stay in the agent.
#![forbid(unsafe_code)]

mod admission;
mod answer;
mod backend;
mod connection;
mod cursor;
mod download;
mod error;
mod guard;
mod input;
mod keys;
mod metrics;
mod openapi;
mod opened;
mod page;
mod proxy;
mod route;
mod routes;
mod server;
mod stream;
mod task;
mod terminal;

pub use self::{
    backend::{Backend, BrowserLogin, PAGE_ID_PREFIX, TokenCaller},
    connection::Tls,
    guard::PageDomain,
    keys::{Caller, Keys, StoredKeys},
    opened::Channels,
    proxy::ProxyServer,
    routes::editor::parser::parse_in_thread,
    server::Server,
    task::{CheckCredential, TaskClient, TaskMemory},
};
pub use crate::backend::MetricsPage;

/// The wall clock, in milliseconds since 1970.
fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}
