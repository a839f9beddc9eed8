//! Requests that the node sends to its own tasks: health checks, and reads of their metrics. A new type of
//! health check is run in [`probe`].

mod dial;
pub(crate) mod first_start;
pub(crate) mod http_get;
pub(crate) mod listeners;
pub mod probe;
pub(crate) mod scrape;
