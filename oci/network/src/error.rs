//! Errors of private networks and service addresses.

use std::io;

use crate::subnet::Subnet;

/// A container's network or the node's packet rules could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel lacks a feature.
    #[error(
        "cannot {step}: this kernel lacks {} ({source}). Load its module (`modprobe -a {}`; list it in /etc/modules-load.d to have it at every boot){}",
        feature.name, feature.module, feature.otherwise
    )]
    Missing {
        /// What was tried, as an infinitive.
        step: String,
        /// What is missing.
        feature: Feature,
        /// The kernel's error.
        source: io::Error,
    },
    /// Another operation failed.
    #[error("cannot {step}: {source}")]
    Step {
        /// What was tried, as an infinitive.
        step: String,
        /// The cause.
        source: io::Error,
    },
    /// All addresses are in use.
    #[error("all {room} addresses of {subnet} are in use: give this agent a larger `subnet`")]
    Full {
        /// The node's subnet.
        subnet: Subnet,
        /// The number of addresses in the subnet.
        room: u32,
    },
    /// The configured subnet is in use elsewhere.
    #[error(
        "the subnet {subnet} overlaps {route}, to which this machine has a route: give this agent another `subnet`"
    )]
    Overlap {
        /// The configured subnet.
        subnet: Subnet,
        /// The route that overlaps it.
        route: Subnet,
    },
    /// The range of service addresses is in use elsewhere.
    #[error(
        "the range {range} of service addresses overlaps {route}, to which this machine has a route. Remove that route, or give all agents of the cell another `service_range`"
    )]
    ServiceOverlap {
        /// The cell's range.
        range: Subnet,
        /// The route that overlaps it.
        route: Subnet,
    },
    /// No unused subnet was found.
    #[error(
        "every part of 10.128.0.0/9 overlaps a route of this machine: give this agent a `subnet` of its own"
    )]
    NoSubnet,
}

/// An optional part of the kernel, for messages.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    name: &'static str,
    /// The kernel modules that provide the feature.
    module: &'static str,
    /// A message suffix that says what still works without the feature.
    otherwise: &'static str,
}

impl Feature {
    pub(crate) const NAMESPACES: Feature = Feature::private("network namespaces", "none: CONFIG_NET_NS");
    pub(crate) const LINKS: Feature = Feature::private("virtual Ethernet links", "veth");
    pub(crate) const NFTABLES: Feature = Feature::private("nftables", "nf_tables");
    pub(crate) const NAT: Feature =
        Feature::private("nftables with NAT", "nf_tables nft_chain_nat nft_nat nft_masq nft_ct nft_fib_ipv4");
    pub(crate) const SERVICES: Feature = Feature {
        name: "nftables with NAT, hashes and rejections",
        module: "nf_tables nft_chain_nat nft_nat nft_masq nft_ct nft_fib_ipv4 nft_hash nft_redir nft_reject_ipv4",
        otherwise: ". Without it, tasks reach each other by the addresses and ports of their nodes, not by names",
    };
    pub(crate) const CLOSED_PORTS: Feature = Feature {
        name: "nftables for IPv4 and IPv6",
        module: "nf_tables nft_ct nft_fib_inet nft_reject_inet",
        otherwise: ". If another firewall protects this machine, `trusted = [\"0.0.0.0/0\", \"::/0\"]` in the agent's configuration file leaves all ports open",
    };

    /// Describes a feature that private networks need.
    const fn private(name: &'static str, module: &'static str) -> Feature {
        Feature { name, module, otherwise: ", or run the task with the node's network" }
    }
}

impl Error {
    /// Whether a later retry may succeed without any change of the configuration.
    pub fn is_transient(&self) -> bool {
        matches!(self, Error::Step { .. } | Error::Full { .. })
    }

    /// Returns a `map_err` adapter for an operation that needs an optional kernel feature. The error number
    /// tells a missing feature from an ordinary failure.
    pub(crate) fn feature(step: impl Into<String>, feature: Feature) -> impl FnOnce(io::Error) -> Error {
        move |source| match source.raw_os_error() {
            Some(
                libc::EOPNOTSUPP | libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::ENOENT | libc::ENOSYS,
            ) => Error::Missing { step: step.into(), feature, source },
            _ => Error::Step { step: step.into(), source },
        }
    }

    /// Returns a `map_err` adapter for operations that inspect or terminate connections, which need `module`.
    pub(crate) fn diagnosis(step: &'static str, module: &'static str) -> impl FnOnce(io::Error) -> Error {
        let otherwise = ". Without it, connections to a lost node end only by their own timeouts";
        let feature = Feature { name: "a way to end connections", module, otherwise };
        move |source| match source.raw_os_error() {
            // The kernel returns these errors for an unknown netfilter subsystem.
            Some(libc::EINVAL | libc::ENOENT) => Error::Missing { step: step.into(), feature, source },
            _ => Error::Step { step: step.into(), source },
        }
    }

    pub(crate) fn step(step: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        let step = step.into();
        move |source| Error::Step { step, source }
    }
}

/// Turns the error with this number into `None`.
pub(crate) fn tolerate<T>(errno: i32, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.raw_os_error() == Some(errno) => Ok(None),
        other => other.map(Some),
    }
}
