//! Serves the requests of clients. A client can connect to any node; a request that only the placer or another
//! node can handle is forwarded in a single hop.
//!
//! The modules form three layers:
//!
//! 1. [`listeners`] accept connections, and [`dispatch`] passes each call to its handler. Only this layer sees the
//!    whole [`Server`].
//! 2. Each feature implements the handlers of its calls: `jobs`, `stacks`, `copies`, `following`, `tasks`, `nodes`, `cell`, `access`, `observe`,
//!    `explain`, `alerts`, `builds` and `storage`. A handler receives the request's context, which has
//!    the handles of [`Common`], and the one component that it names as its `State`.
//! 3. [`request`] has what all features share, including authorization and the handler traits.
//!
//! Apart from its listeners, the removal of copies, `operations` and following `tags`, this crate runs no background loops; those
//! are in [`agent_control`]. It does not know how the agent starts or exits, or what a user typed.

mod access;
mod alerts;
mod builds;
mod cell;
mod copies;
pub mod dispatch;
pub mod explain;
mod following;
pub mod https;
mod jobs;
pub mod listeners;
pub mod nodes;
mod observe;
mod operations;
pub mod request;
mod stacks;
pub mod start;
mod storage;
mod tags;
mod tasks;

pub use crate::{
    dispatch::state::{Parts, Server},
    request::context::Common,
    start::start,
};
