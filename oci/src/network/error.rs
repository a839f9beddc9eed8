//! Errors of private networks and service addresses.

use std::io;

use super::subnet::Subnet;

/// A container cannot have a network of its own.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel lacks a feature.
    #[error(
        "cannot {step}: this kernel lacks {feature} ({source}). Load its module (`modprobe -a {module}`; list it in /etc/modules-load.d to have it at every boot){otherwise}"
    )]
    Missing {
        /// What was tried, as an infinitive.
        step: String,
        /// The missing feature, for messages.
        feature: &'static str,
        /// The kernel modules that provide it.
        module: &'static str,
        /// What works without it, for messages.
        otherwise: &'static str,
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
        /// The number of its addresses.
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

impl Error {
    /// Whether a later retry may succeed without any change of the configuration.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Missing { .. }
            | Error::Overlap { .. }
            | Error::ServiceOverlap { .. }
            | Error::NoSubnet => false,
            Error::Step { .. } | Error::Full { .. } => true,
        }
    }

    /// Converts an error of an optional kernel feature: by its number, the feature is missing or the operation
    /// failed.
    pub(super) fn feature(
        step: impl Into<String>,
        feature: &'static str,
        module: &'static str,
    ) -> impl FnOnce(io::Error) -> Error {
        let otherwise = ", or run the task with the node's network";
        let step = step.into();
        move |source| Error::missing(step, feature, module, otherwise, source)
    }

    /// The kernel did not accept the rules for private networks, or (`services`) for service addresses.
    pub(super) fn rules(step: String, services: bool, source: io::Error) -> Error {
        match services {
            true => Error::missing(
                step,
                "nftables with NAT, hashes and rejections",
                "nf_tables nft_chain_nat nft_nat nft_masq nft_ct nft_fib_ipv4 nft_hash nft_redir nft_reject_ipv4",
                ". Without it, tasks reach each other by the addresses and ports of their nodes, not by names",
                source,
            ),
            false => Error::feature(
                step,
                "nftables with NAT",
                "nf_tables nft_chain_nat nft_nat nft_masq nft_ct nft_fib_ipv4",
            )(source),
        }
    }

    /// The kernel did not accept the rules for closed ports.
    pub(super) fn closed(step: String, source: io::Error) -> Error {
        Error::missing(
            step,
            "nftables for IPv4 and IPv6",
            "nf_tables nft_ct nft_fib_inet nft_reject_inet",
            ". If another firewall protects this machine, `trusted = [\"0.0.0.0/0\", \"::/0\"]` in the agent's configuration file leaves all ports open",
            source,
        )
    }

    /// The kernel cannot tell about connections, or failed to.
    pub(super) fn diagnosis(step: &'static str, module: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |source| match source.raw_os_error() {
            // Its answer for an unknown part of netfilter.
            Some(libc::EINVAL | libc::ENOENT) => Error::Missing {
                step: step.into(),
                feature: "a way to end connections",
                module,
                otherwise: ". Without it, connections to a lost node end only by their own timeouts",
                source,
            },
            _ => Error::Step { step: step.into(), source },
        }
    }

    fn missing(
        step: String,
        feature: &'static str,
        module: &'static str,
        otherwise: &'static str,
        source: io::Error,
    ) -> Error {
        match source.raw_os_error() {
            Some(
                libc::EOPNOTSUPP | libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::ENOENT | libc::ENOSYS,
            ) => Error::Missing { step, feature, module, otherwise, source },
            _ => Error::Step { step, source },
        }
    }

    pub(super) fn step(step: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        let step = step.into();
        move |source| Error::Step { step, source }
    }
}
