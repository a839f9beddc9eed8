//! Loops that keep this node in step with its cell: who is alive, who votes, and the local copy of the
//! ledger.

pub(crate) mod blocks;
pub(crate) mod early_election;
pub mod ledger_copy;
pub(crate) mod member_events;
pub mod raft_transport;
pub(crate) mod reach;
pub(crate) mod role;
pub(crate) mod voter_speed;
pub(crate) mod voters;
