//! The rules that restrict where or when a task may be placed, apart from labels and free resources.

pub(super) mod dependencies;
pub(super) mod max_per;
pub(super) mod mirrors;
pub(super) mod sidecars;
pub(super) mod strict;
pub(super) mod volumes;
