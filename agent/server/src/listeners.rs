//! Accepts connections and identifies the client: on the local socket, over HTTP, and on the sockets of
//! tasks.

pub(crate) mod http;
pub mod not_started;
pub mod socket;
mod strangers;
pub(crate) mod task_socket;
