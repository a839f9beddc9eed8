//! The HTTP server over a scripted backend. cli/tests/it/http.rs tests it with real agents.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod attach;
mod openapi;
mod proxy;
mod requests;
mod routes;
mod sign_in;
mod stacks;
mod streams;
mod support;
