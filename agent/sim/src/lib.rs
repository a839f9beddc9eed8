//! A deterministic, single-threaded simulation of a cell, with virtual time, seeded randomness, and faulty
//! disks and networks. The same seed reproduces the same run, poll by poll. This crate contains only tests,
//! and must not depend on the daemon.
//!
//! - `runtime` is the executor, which knows nothing about covey. `raft_runtime` adapts it for openraft.
//! - `cell` runs the real ledgers of several nodes as a `Cell`, on a `MemoryDisk` each and a shared `Net`.
//! - `raft` tests the ledgers with crashes, partitions and full disks. `voters` tests nodes that join, leave
//!   and lose their ledger.
//! - `whole` adds the rest of the cell. `whole/placer` and `whole/agent` document which code they share with
//!   the real agent.
#![forbid(unsafe_code)]
#![cfg(test)]
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod cell;
mod disk;
mod layers;
mod net;
mod raft;
mod raft_runtime;
mod runtime;
mod seeds;
mod voters;
mod whole;
