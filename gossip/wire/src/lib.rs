//! covey's wire protocol: the messages between clients and nodes, the messages between nodes (except Raft's
//! and SWIM's), and the JSON documents that the agent and the CLI share.
//!
//! - A client sends a `Request` containing a `Call`, and receives `Reply` frames that carry `documents`.
//! - The placer and an agent exchange `ToAgent` and `FromAgent` in a session.
//! - Other requests between nodes are in `peer_request`.
//!
//! Messages are JSON with named fields, sent in frames (`gossip::frame`). Readers ignore unknown fields, and
//! documents are forwarded unchanged. `PROTOCOL` identifies the encoding and its version.
//!
//! This crate is plain data. It must not know how a message is sent or authenticated.

pub mod audit;
pub mod backups;
pub mod diagnosis;
pub mod history;
pub mod images;
pub mod join;
mod keys;
pub mod monitoring;
pub mod peer_request;
pub mod profile;
pub mod readiness;
pub mod recovery;
pub mod rotation;
pub mod service;
mod session;
pub mod snapshot;
pub mod sql;
pub mod standby;
pub mod upgrades;
pub mod usage;
pub mod worker;

pub use self::{
    keys::{AuthorityKey, BadPublicKey, PublicKey},
    session::{
        AgentReport, Delta, FromAgent, Hello, LeaseRequest, Offer, OfferRefusal, PlacerCommand, SessionId,
        TaskMove, ToAgent, UpdateRefusal, Welcome,
    },
};
