//! Cell membership and authenticated communication between nodes and clients.
//!
//! `membership::Membership` is the pure SWIM state machine, and `driver::Driver` runs it over the QUIC
//! `transport::Transport`. `tls` and `token` provide certificates and join tokens, and `join` exchanges a
//! token for a certificate. `client` sends requests, and `frame` and `parts` encode the messages on a stream.
//!
//! The crate uses the data types of `model`, but must not know what a message causes its receiver to do.
#![forbid(unsafe_code)]

pub mod client;
pub mod driver;
pub mod frame;
pub mod join;
pub mod membership;
pub mod parts;
pub mod peer;
pub mod tls;
pub mod token;
pub mod transport;
