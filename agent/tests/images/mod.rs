//! Images between nodes: separate stores that communicate over QUIC on loopback, with all kinds of failures.

mod bad_peers;
mod collecting;
mod copies;
mod fake;
mod fetching;
mod image;
mod in_flight;
mod mirrors;
mod node;
mod pulling;
mod real;
mod tenants;
mod third_hosts;
mod variants;
