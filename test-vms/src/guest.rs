//! The part of `covey-lab` that runs inside of a virtual machine: its first process, and a server that runs commands
//! for the lab.
//!
//! The machine's root directory is this machine's, shared through virtiofs. The kernel, the cgroups (v2 only), `/run`,
//! the network and the disk of the data directory are its own. The lab talks to the server over a separate network
//! link, the *control link*, which no other process of the guest can see.

mod client;
pub mod init;
mod serve;
mod terminal;
mod wire;

pub use client::exec;
pub use init::init;

pub(crate) use client::{call, environment};
pub(crate) use init::{SETTINGS_FILE, Settings};
pub(crate) use wire::{Request, Response};

use std::net::{Ipv4Addr, SocketAddrV4};

/// The lab's address on the control link. It is link-local, so it is never routed.
pub(crate) const LAB_IP: Ipv4Addr = Ipv4Addr::new(169, 254, 77, 1);
/// The address of the server in the guest.
pub(crate) const GUEST_ADDR: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(169, 254, 77, 2), 77);
/// Prefix of the hardware address of the control link's network card, to tell it from the card of the lab's network.
pub(crate) const CONTROL_MAC_PREFIX: &str = "02:c0:7e:fe";
/// The kernel parameter that names the directory of the guest's settings.
pub(crate) const HOST_DIR_PARAMETER: &str = "COVEY_HOST";
