//! Tests of how a single node manages its machine.

pub(crate) mod architectures;
mod batch_io;
mod damaged_layer;
pub(crate) mod dev;
pub(crate) mod devices;
pub(crate) mod disk;
pub(crate) mod eviction;
mod helpers;
pub(crate) mod limits;
pub(crate) mod node_network;
pub(crate) mod power;
mod scale_to_zero;
pub(crate) mod tenant_disk;
mod udp_ports;
pub(crate) mod unreadable;
