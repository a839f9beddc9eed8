//! member

pub mod audit;
pub mod cell;
pub mod certificates;
pub mod dir;
pub mod identity;
pub mod join;
pub mod journal;
pub mod node_handle;
pub mod peers;
pub mod placer_handle;
pub mod removed;
pub mod secrets;
pub mod session;
pub mod settings;
pub mod silent_machine;
pub mod standby;
pub mod store;
