//! The ways in which a host can be connected to the lab's network.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::{Result, state::host_number};

/// How a host is connected to the lab's network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Uplink {
    /// Directly, with an IPv4 address.
    #[default]
    Ipv4,
    /// Directly, with an IPv4 and an IPv6 address.
    DualStack,
    /// Directly, with only an IPv6 address.
    Ipv6Only,
    /// Through its own router, with a private IPv4 address.
    Nat(Router),
}

impl Uplink {
    /// Whether the host has an IPv6 address.
    pub fn has_ipv6(self) -> bool {
        matches!(self, Self::DualStack | Self::Ipv6Only)
    }
}

/// How a router translates addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Nat {
    /// Keeps source ports and drops unsolicited packets.
    Ordinary,
    /// Has no firewall of its own, so an unsolicited packet occupies the port that it was sent to.
    Lax,
    /// Chooses a random source port for each destination.
    Random,
}

/// A masquerading router with one host behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    /// How it translates addresses.
    pub nat: Nat,
    /// The N in its private network 192.168.N.0/24. Several routers can use the same one.
    pub subnet: u8,
}

impl Router {
    /// A router whose private network is numbered after its host.
    ///
    /// # Errors
    /// Fails if `host` is not a valid name.
    pub fn of(host: &str, nat: Nat) -> Result<Self> {
        let [.., subnet] = host_number(host)?.to_be_bytes();
        Ok(Self { nat, subnet })
    }

    /// The private address of the host.
    pub fn host_address(self) -> Ipv4Addr {
        Ipv4Addr::new(192, 168, self.subnet, 2)
    }

    pub(super) fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::new(192, 168, self.subnet, 1)
    }
}
