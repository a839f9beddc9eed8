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

pub mod access;
mod attach;
pub mod audit;
pub mod backup;
mod bounds;
pub mod calls;
mod client;
pub mod diagnosis;
pub mod documents;
mod envelope;
mod event;
pub mod history;
pub mod http;
pub mod image;
mod job_document;
mod job_name;
pub mod job_schema;
pub mod join;
mod keys;
pub mod monitoring;
pub mod peer_request;
pub mod problems;
pub mod profile;
pub mod readiness;
pub mod recovery;
mod reply;
pub mod rotation;
pub mod selector;
pub mod series;
pub mod service;
mod session;
pub mod snapshot;
pub mod sql;
pub mod standby;
pub mod summary;
pub mod upgrade;
pub mod usage;
mod whatif;
pub mod worker;

pub use self::{
    attach::TerminalSize,
    bounds::{MAX_JSON_BYTES, MAX_PARSED_BYTES, TooLong, parsed_bytes},
    calls::Call,
    client::Request,
    envelope::{Envelope, Response},
    event::{EventRecord, EventsCall, MAX_LISTED_EVENTS},
    job_document::JobDocument,
    job_name::{JobName, ReadVersion},
    job_schema::job_schema,
    keys::{AuthorityKey, BadPublicKey, PublicKey, Secret, hex, unhex},
    reply::{LogPosition, LogStream, Reply},
    session::{
        AgentReport, Delta, FromAgent, Hello, LeaseRequest, Offer, OfferRefusal, PlacerCommand, SessionId,
        TaskMove, ToAgent, UpdateRefusal, Welcome,
    },
    whatif::{JobVerb, MoreOf, WhatIfCall},
};

/// The encoding and its version. Sent first on every stream, and used as ALPN protocol of QUIC. Its number is covey's major
/// version, so agents and clients of different major versions refuse each other before they exchange anything.
pub const PROTOCOL: &str = "covey/2";
