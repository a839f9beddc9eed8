//! The cell itself: its members and settings, and operations that involve all of its nodes.

pub(crate) mod clock;
pub(crate) mod freeze;
pub(crate) mod held_changes;
pub(crate) mod log_forwarding;
pub(crate) mod network;
pub(crate) mod recovery;
pub(crate) mod restore;
pub(crate) mod roster;
pub(crate) mod rotation;
pub(crate) mod sealed;
pub(crate) mod settings;
pub(crate) mod upgrades;
pub(crate) mod workers;
