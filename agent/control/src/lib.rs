//! The long-running operations of a cell, each in its own folder: [`upgrades`], [`rotation`], [`recovery`],
//! [`backups`], [`alerts`], [`domains`] and the self-check in [`doctor`].
//!
//! [`start()`] runs their loops. An operation that also serves requests has a struct with the handles and state that
//! it uses, such as [`backups::Backups`]; [`Control`] creates these structs. [`survey::Surveyor`] finds out the state
//! of the whole cell, both for the loops and for request handlers.
//!
//! This crate knows nothing about client connections or request handlers. A volume move, which has to make calls
//! on a user's behalf, does so through [`backups::moving::UserCalls`].
#![forbid(unsafe_code)]

pub mod alerts;
pub mod backups;
pub mod doctor;
pub mod domains;
pub mod errors;
mod log_forwarding;
pub mod recovery;
pub mod roster;
pub mod rotation;
mod scaling;
pub mod start;
pub mod survey;
pub mod turns;
pub mod upgrades;
pub mod volumes;

pub use crate::start::{Control, Parts, start};
