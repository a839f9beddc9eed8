//! api

pub mod access;
mod attach;
pub mod backups;
mod bounds;
pub mod calls;
mod client;
pub mod documents;
mod envelope;
pub mod http;
pub mod jobs;
pub mod observe;
pub mod recovery;
mod reply;
pub mod rotation;
pub mod secret;
pub mod upgrades;

pub use self::{
    attach::TerminalSize,
    bounds::{MAX_JSON_BYTES, MAX_PARSED_BYTES, TooLong, parsed_bytes},
    calls::Call,
    client::Request,
    envelope::{Envelope, Response},
    jobs::{
        document::JobDocument,
        name::{JobName, ReadVersion},
        schema::job_schema,
    },
    observe::{
        event::{EventRecord, EventsCall, MAX_LISTED_EVENTS},
        whatif::{JobVerb, MoreOf, WhatIfCall},
    },
    reply::{LogPosition, LogStream, Reply},
    secret::{Secret, hex, unhex},
};

/// The encoding and its version. Sent first on every stream, and used as ALPN protocol of QUIC. Its number is covey's major
/// version, so agents and clients of different major versions refuse each other before they exchange anything.
pub const PROTOCOL: &str = "covey/2";
