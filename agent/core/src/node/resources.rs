//! How a node accounts for its resources, allocates them to tasks, and takes them away again.

mod addresses;
pub(crate) mod alloc;
pub(crate) mod devices;
pub(crate) mod estimate;
pub(crate) mod evict;
pub mod history;
pub(crate) mod oom;
pub(crate) mod ports;
pub(crate) mod preempt;
pub(crate) mod profiles;
pub(crate) mod sizing;
pub mod slowness;
pub(crate) mod usage;
