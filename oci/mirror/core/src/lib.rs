//! The protocol that keeps the two copies of a disk image equal (`copies = 2`).
//!
//! The ledger holds a [`Pair`](model::mirror::Pair), which gives each copy its role. A [`Primary`] takes the writes and flushes of
//! the file system, and sends [`Request`]s over an ordered connection to a [`Secondary`], which returns
//! [`Response`]s. Both reach their copy through the trait [`Disk`], so that a disk access and the message about
//! it are one step.
//!
//! This crate must not know about files, sockets, threads or clocks.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod chunks;
mod disk;
mod message;
mod primary;
mod secondary;

pub use disk::{Baseline, CHUNK_BYTES, Digest, Disk, DiskError, Stored};
pub use message::{BadMessage, Greeting, HEARTBEAT_MS, LinkId, MAX_MESSAGE_BYTES, Request, Response};
pub use primary::{
    Action, End, FlushId, LinkProblem, PairRequest, Primary, SILENCE_MS, STUCK_MS, StartError, TICK_MS,
    Verification, VerificationMode, VerificationState,
};
pub use secondary::{Rejection, Secondary};
