//! What all requests have in common: limits, authorization, auditing, the handler traits, forwarding and
//! output. These modules know no feature's state.

mod api_tokens;
pub mod audit;
pub(crate) mod authorization;
pub(crate) mod catch_up;
pub(crate) mod change;
pub(crate) mod connection;
pub(crate) mod context;
pub(crate) mod encoded;
pub(crate) mod forward;
pub(crate) mod gather;
pub(crate) mod handler;
pub(crate) mod limits;
pub mod on_worker;
pub(crate) mod pace;
pub(crate) mod read;
pub(crate) mod sink;
mod unknown_fields;
