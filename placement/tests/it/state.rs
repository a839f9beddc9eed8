//! Tests of the ledger's state machine.

mod api_tokens;
pub(crate) mod bounds;
mod claims;
mod clock;
pub(crate) mod current_count;
pub(crate) mod default_band;
pub(crate) mod domains;
pub(crate) mod entering;
pub(crate) mod identity;
pub(crate) mod index;
mod mirrors;
pub(crate) mod monitoring;
pub(crate) mod network;
pub(crate) mod owners;
pub(crate) mod properties;
pub(crate) mod quota;
pub(crate) mod recovery;
pub(crate) mod restore;
pub(crate) mod rotation;
pub(crate) mod schedules;
pub(crate) mod scripts;
pub(crate) mod secrets;
mod sign_in;
mod stack_limit;
pub(crate) mod stacks;
mod teams;
