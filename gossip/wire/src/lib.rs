//! All messages between clients and nodes, and between nodes. They are JSON with named fields, in frames
//! (`gossip::frame`). Readers ignore unknown fields, and documents are forwarded unchanged. `PROTOCOL` names the
//! encoding and its version.

pub mod access;
mod attach;
pub mod audit;
mod bounds;
mod client;
pub mod diagnosis;
pub mod documents;
pub mod image;
pub mod join;
mod keys;
pub mod peer_request;
pub mod profile;
pub mod service;
mod session;
pub mod snapshot;
pub mod usage;
mod whatif;

use std::collections::BTreeMap;

use placement::ids::Generation;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::{
    attach::{AttachCall, TerminalSize},
    bounds::TooLong,
    client::{
        Call, ChangeCall, JobName, LogPosition, LogStream, ReadCall, ReadVersion, Reply, Request, RunJob,
        Secret,
    },
    keys::{AuthorityKey, BadPublicKey, PublicKey, hex, unhex},
    session::{
        AgentReport, Delta, FromAgent, Hello, Offer, OfferRefusal, PlacerCommand, SessionId, ToAgent,
        UpdateRefusal, Welcome,
    },
    whatif::WhatIfCall,
};

/// The encoding and its version. Sent first on every stream, and used as ALPN protocol of QUIC.
pub const PROTOCOL: &str = "covey/1";

/// An item of `events`, as the node that observed it wrote it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EventRecord {
    pub time: String,
    pub node: String,
    pub seq: u64,
    pub kind: String,
    #[serde(default)]
    pub job: Option<String>,
    #[serde(default)]
    pub owner: Option<String>,
    #[serde(default)]
    pub index: Option<u32>,
    #[serde(default)]
    pub generation: Option<Generation>,
    pub text: String,
    #[serde(default)]
    pub detail: BTreeMap<String, Value>,
}
