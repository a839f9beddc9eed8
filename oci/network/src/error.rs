//! Errors of private networks and service addresses.

use std::io;

use ipnet::Ipv4Net;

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
    /// [`crate::Networks::enable`] has not succeeded yet.
    #[error("the cell's network is not set up on this node yet")]
    NotEnabled,
    /// Routing the cell's range would hide a part of one of the machine's networks.
    #[error("the cell's range {range} overlaps {route}, to which this machine has a route")]
    Overlap {
        /// The cell's range.
        range: Ipv4Net,
        /// The route that contains it.
        route: Ipv4Net,
    },
    /// The range of service addresses is in use elsewhere.
    #[error(
        "the range {range} of service addresses overlaps {route}, to which this machine has a route. Remove that route, or give all agents of the cell another `service_range`"
    )]
    ServiceOverlap {
        /// The cell's range.
        range: Ipv4Net,
        /// The route that overlaps it.
        route: Ipv4Net,
    },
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
    pub(crate) const RULES: Feature = Feature::private(
        "nftables with NAT, hashes and rejections",
        "nf_tables nft_chain_nat nft_nat nft_masq nft_ct nft_fib_ipv4 nft_hash nft_reject_ipv4",
    );

    /// Describes a feature that private networks need.
    const fn private(name: &'static str, module: &'static str) -> Feature {
        Feature { name, module, otherwise: ", or run the task with the node's network" }
    }
}

impl Error {
    /// Whether a later retry may succeed without any change of the configuration.
    pub fn is_transient(&self) -> bool {
        matches!(self, Error::Step { .. } | Error::NotEnabled)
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
