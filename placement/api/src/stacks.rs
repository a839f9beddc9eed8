//! The rules about stacks and their volumes that clients and nodes share.

pub mod follow;
pub mod remove;
