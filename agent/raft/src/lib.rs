//! The replicated ledger on one node: a Raft log (openraft) stored in redb and applied to
//! [`ledger::Ledger`].
//!
//! The daemon proposes entries through a `LedgerHandle` and reads the state through a `LedgerView`. This
//! crate only replicates entries, and must not make decisions about jobs or nodes.
//!
//! - `handle` is the daemon's interface, and `supervisor` runs the Raft core behind it.
//! - `log` and `state` implement openraft's storage on a `disk`, which is either `file` (redb) or a simulated
//!   one.
//! - `leadership` renews the leader's lease and starts elections. Its timeouts follow the round trips and the
//!   `disk::flush_times`, and `runtime` lifts those of openraft.
//! - `state::log_limit` limits the size of the log.
//! - `record` defines the disk format, and `rpc` the messages between voters, which `network` sends.
//! - `handle::voter_change` changes the voters, and `responses` tracks which of them respond.
//! - `copy` stores the ledger on a node that does not vote.
//! - `state::parsed_jobs` keeps the jobs that were parsed for requests until their entries are applied.
//! - `handle::newer_copy` stops a sole voter that has lost entries.
//! - `generation` replaces the log when the cell is recovered.
#![forbid(unsafe_code)]
#![allow(clippy::result_large_err, reason = "the error types are openraft's")]

mod batch;
mod copy;
mod core_call;
mod disk;
mod file;
mod generation;
mod handle;
mod leadership;
mod log;
mod network;
pub mod record;
mod responses;
mod rpc;
mod runtime;
mod state;
mod status;
mod supervisor;
#[cfg(test)]
mod tests;

use std::io::Cursor;

use ledger::Answer;
use model::ids::NodeId;
use openraft::{EmptyNode, RaftTypeConfig, SnapshotPolicy, impls::OneshotResponder};

use crate::network::no_transport;

pub use crate::batch::{Batch, assume_level, known_level, read_entry};
pub use crate::copy::{CopyError, LedgerCopy};
pub use crate::disk::{Disk, DiskChange, DiskError, MetaKey};
pub use crate::file::LedgerFile;
pub use crate::generation::Halted;
pub use crate::handle::voter_change::{VoterChangeError, change_voters, voter_set};
pub use crate::log::RaftLog;
pub use crate::network::{RaftTransport, RpcFuture, SendRpc, VoterUnreachable};
pub use crate::responses::{ResponseTracker, track_responses};
pub use crate::rpc::{MAX_RPC_BYTES, RaftCall, RaftCallError, RaftReply, handle_rpc};
pub use crate::runtime::PatientRuntime;
pub use crate::state::NewerCopy;
pub use crate::state::{LedgerUpdate, LedgerView, MAX_UPDATE_ENTRIES, StateMachine};
pub use crate::{
    handle::LedgerHandle,
    status::{ProposeError, Role},
};

/// openraft's type parameters for this ledger. Only the async runtime is left open: tokio here, a deterministic
/// one in the simulation.
pub trait LedgerTypeConfig:
    RaftTypeConfig<
        D = Batch,
        R = Vec<Answer>,
        NodeId = NodeId,
        Node = EmptyNode,
        Entry = openraft::Entry<Self>,
        SnapshotData = Cursor<Vec<u8>>,
        Responder = OneshotResponder<Self>,
    >
{
}

openraft::declare_raft_types!(
    /// The type parameters under tokio.
    pub TokioTypeConfig:
        D = Batch,
        R = Vec<Answer>,
        NodeId = NodeId,
        Node = EmptyNode,
        Entry = openraft::Entry<TokioTypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        Responder = OneshotResponder<TokioTypeConfig>,
        AsyncRuntime = PatientRuntime,
);

impl LedgerTypeConfig for TokioTypeConfig {}

/// Log entries between two snapshots.
const SNAPSHOT_INTERVAL_ENTRIES: u64 = 5_000;
/// Log entries that are kept although a snapshot covers them, so that a voter that lags a little needs no
/// snapshot.
const MAX_ENTRIES_BEHIND_SNAPSHOT: u64 = 1_000;

/// Timing for a LAN. A voter rejects candidates for 500 ms after the leader's last message, then waits 300 to
/// 500 ms more. So a new leader is elected 0.8 to 1.2 s after the old one stopped, unless a voter calls
/// [`LedgerHandle::campaign`]. A sole voter needs no election timeout. A `LedgerHandle` lengthens these
/// times for distant voters and slow disks.
pub fn raft_config() -> openraft::Config {
    openraft::Config {
        cluster_name: "covey".into(),
        heartbeat_interval: 100,
        election_timeout_min: 300,
        election_timeout_max: leadership::PROMISE_MS,
        snapshot_max_chunk_size: 1 << 20,
        install_snapshot_timeout: 10_000,
        replication_lag_threshold: SNAPSHOT_INTERVAL_ENTRIES + MAX_ENTRIES_BEHIND_SNAPSHOT,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_INTERVAL_ENTRIES),
        max_in_snapshot_log_to_keep: MAX_ENTRIES_BEHIND_SNAPSHOT,
        // Each purge is a separate durable write.
        purge_batch_size: 256,
        ..openraft::Config::default()
    }
}
