//! The network of a run. It is created before the container and removed after it.

use std::{net::Ipv4Addr, sync::Arc};

use agent_core::{
    event::{RunId, StartRun},
    network::addresses::TaskAddress,
};
use model::error::Refusal;
use oci::bundle::Bundle;
use oci_network::{Attachment, Error, Namespace, files::NetworkMode};

use super::{
    Containers,
    prepare::{Failure, impossible, lasting, transient},
    sidecar::Shared,
};
use crate::health::scrape::AddressOf;

/// The network of a container that does not use the node's network.
#[derive(Default)]
pub(super) struct Wired {
    /// Must be held until the container runs.
    pub(super) namespace: Option<Namespace>,
    pub(super) attachment: Option<Attachment>,
    pub(super) shared: Shared,
}

impl Wired {
    /// The attachment through which the container's packets pass: its own, or that of its main task.
    fn used_attachment(&self) -> Option<&Attachment> {
        match &self.shared.network {
            Some(network) => network.attachment.as_ref(),
            None => self.attachment.as_ref(),
        }
    }

    /// Resolves a value of `task.hosts`, which is `self`, `node` or an address.
    pub(super) fn host_address(&self, value: &str) -> String {
        let own = self.used_attachment();
        match value {
            "self" => own.map_or(Ipv4Addr::LOCALHOST, |own| own.address).to_string(),
            "node" => own.map_or(Ipv4Addr::LOCALHOST, Attachment::gateway).to_string(),
            address => address.to_string(),
        }
    }

    pub(super) fn whose(&self) -> NetworkMode {
        match self.used_attachment() {
            Some(attachment) => NetworkMode::Private(attachment.address),
            None if self.namespace.is_some() || self.shared.network.is_some() => NetworkMode::None,
            None => NetworkMode::Host,
        }
    }
}

impl Containers {
    /// Creates the run's network. `Containers::remove` removes it.
    pub(super) fn wire(&self, start: &StartRun, shared: Shared) -> Result<Wired, Failure> {
        if start.spec.container.network.is_host() || shared.network.is_some() {
            return Ok(Wired { shared, ..Wired::default() });
        }
        let failed = |error: Error| if error.is_transient() { transient(error) } else { lasting(error) };
        let mut namespace = self.spares.take().map_err(failed)?;
        for (name, value) in &start.spec.container.sysctls {
            namespace.set(name, value).map_err(|error| {
                impossible(format!("cannot set {name} to {value} in the task's network: {error}"))
            })?;
        }
        let run = start.run.to_string();
        let attach =
            |address: TaskAddress| self.networks.attach(&run, &mut namespace, address.ip, address.group);
        let attachment = start.address.map(attach).transpose().map_err(failed)?;
        // Docker, too, has this address only on networks such as those of Compose.
        if let Some(address) = start.address.filter(|_| start.spec.container.stack.is_some())
            && let Err(error) = namespace.serve_loopback_dns(address.ip)
        {
            tracing::warn!("{run}: cannot provide DNS at 127.0.0.11: {error}");
        }
        Ok(Wired { namespace: Some(namespace), attachment, shared })
    }

    /// Returns the address at which the node's own programs connect to a run. The run must currently be known
    /// to the node's core.
    ///
    /// A run with its own address has all its ports there. Otherwise, its ports are
    /// at 127.0.0.1.
    pub(super) fn address_of(&self, run: RunId) -> Ipv4Addr {
        self.networks.address(&run.to_string()).unwrap_or(Ipv4Addr::LOCALHOST)
    }

    /// Returns a function that looks up the address of a run, and fails if the run has been removed. It is
    /// for callers that may be working from a stale list of runs.
    pub fn addresses(self: &Arc<Self>) -> AddressOf {
        let containers = self.clone();
        Box::new(move |run| {
            let name = run.to_string();
            let own = containers.networks.address(&name);
            let address = own.or_else(|| on_loopback(&Bundle::at(containers.bundles.join(name))));
            address.map(Into::into).ok_or_else(|| Refusal::failed("its run has ended"))
        })
    }

    /// Creates network namespaces in advance, so that the next start is faster.
    pub(super) fn wire_ahead(&self) {
        if let Err(error) = self.spares.refill() {
            tracing::debug!("cannot create a spare network namespace: {error}");
        }
    }
}

/// Returns 127.0.0.1, but only if the run is known to have no private network. A job with a private network
/// chooses its own port numbers, which on the loopback could belong to the node's own services.
fn on_loopback(bundle: &Bundle) -> Option<Ipv4Addr> {
    bundle.config().ok()?.network.is_none().then_some(Ipv4Addr::LOCALHOST)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_private_run_that_is_being_removed_is_not_sought_on_the_nodes_loopback() {
        let dir = tempfile::tempdir().unwrap();
        let bundle = Bundle::at(dir.path());
        assert_eq!(on_loopback(&bundle), None);
        let mut config: Value =
            serde_json::from_str(include_str!("../../../../oci/tests/golden/bundle.json")).unwrap();
        let private = json!({"address": "10.0.0.2", "link": 1});
        for (network, address) in [(private, None), (Value::Null, Some(Ipv4Addr::LOCALHOST))] {
            config["network"] = network;
            std::fs::write(dir.path().join("bundle.json"), config.to_string()).unwrap();
            assert!(bundle.config().is_ok());
            assert_eq!(on_loopback(&bundle), address);
        }
    }
}
