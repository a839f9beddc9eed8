//! The messages between nodes, except those of Raft and SWIM.
//!
//! The placer and an agent exchange [`ToAgent`] and [`FromAgent`] in a session. All other requests are
//! variants of [`peer_request::PeerRequest`]. Messages are JSON with named fields, and readers ignore unknown
//! fields. A test generates a schema from these types, and rejects changes that would break older nodes.
//!
//! This crate is plain data. It must not know how a message is sent or authenticated.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod backups;
pub mod diagnosis;
pub mod images;
pub mod join;
mod keys;
pub mod load;
pub mod mirrors;
pub mod observe;
pub mod peer_request;
pub mod profile;
pub mod readiness;
pub mod recovery;
pub mod rotation;
pub mod service;
mod session;
pub mod snapshot;
pub mod standby;
pub mod upgrades;

pub use self::{
    keys::{AuthorityKey, BadPublicKey, PublicKey},
    session::{
        AgentReport, Delta, FromAgent, Hello, LeaseRequest, Offer, OfferRefusal, PlacerCommand, SessionId,
        TaskMove, ToAgent, UpdateRefusal, Welcome,
    },
};
