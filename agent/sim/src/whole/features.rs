//! The features that need their own workload or checks in the simulated cell.

pub(super) mod clocks;
mod disks;
mod former_voters;
pub(super) mod freeze;
pub(super) mod gangs;
mod operations;
mod releases;
pub(super) mod scaling;
pub(super) mod singletons;
pub(super) mod standby;
mod storage;
pub(super) mod updates;
