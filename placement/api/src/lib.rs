//! The interface between clients and a cell.
//!
//! A client sends a [`Request`] with a [`Call`], and receives [`Reply`] frames. [`calls`] declares each call
//! once: its fields and their limits, its response, the right that it needs, and which node handles it. The
//! responses are in [`documents`], and they are what `--json` and the HTTP API show.
//!
//! This crate is plain data. It must not know how a request is sent or carried out, or what nodes say to each
//! other.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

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
pub mod quota;
pub mod recovery;
mod reply;
pub mod rotation;
pub mod secret;
pub mod selector;
pub mod short_forms;
pub mod stacks;
pub mod upgrades;

pub use self::{
    attach::{INPUT_WINDOW_BYTES, MAX_PART_BYTES, Part, TerminalSize},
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

/// The default path of the local socket.
pub const SOCKET: &str = "/run/covey/agent.sock";

/// The program that every task with `init` can run, even if its image is empty.
pub const SUPERVISOR_PATH: &str = "/.covey/init";
/// The argument that makes the supervisor a placeholder, beside which a client runs its command.
pub const SUPERVISOR_HOLD: &str = "hold";
