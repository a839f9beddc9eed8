//! The HTTP API and the files of the page (docs/api.md). A route turns an HTTP request into a `wire::Request`, and a [`Backend`]
//! answers it. So the rights of users, their limits and the audit log stay in the agent.

mod admission;
mod answer;
mod backend;
mod connection;
mod cursor;
mod error;
mod guard;
mod input;
mod keys;
mod metrics;
mod openapi;
mod page;
mod route;
mod routes;
mod server;
mod stream;
mod task;

pub use self::{
    backend::{Backend, PAGE_ID_PREFIX},
    connection::Tls,
    keys::{Caller, Keys, StoredKeys},
    metrics::MetricsPage,
    server::Server,
    task::{CheckCredential, TaskClient, TaskMemory},
};

/// The wall clock, in milliseconds since 1970.
fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}
