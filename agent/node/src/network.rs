//! The parts of a task's network that both the runner and service discovery use.

pub(crate) mod accept_queue;
pub mod mesh;
pub(crate) mod proxy_load;
pub(crate) mod socket_table;
pub mod status;
pub mod task_dns;
