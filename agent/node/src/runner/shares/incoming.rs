//! Keeps the connections *to* a tenant from filling the kernel's table. A published port is open on every node, so
//! this also runs on nodes where the tenant has no task.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_core::services::LocalServices;
use agent_member::node_handle::NodeHandle;
use host::ticks::tick;
use oci_network::{ConnectionTable, IncomingShare};
use tokio::task::spawn_blocking;

use super::traffic::TABLE_PARTS;
use crate::runner::Containers;

/// Equals the interval of usage measurements, so that an idle node does not wake up more often.
const INTERVAL: Duration = Duration::from_secs(2);

impl Containers {
    /// Reduces each tenant's incoming connections to their limit whenever half of the table is in use.
    pub(crate) async fn watch_incoming(self: Arc<Self>, node: NodeHandle) {
        loop {
            tick(INTERVAL).await;
            let table = ConnectionTable::read();
            if table.used < table.size / 2 {
                continue;
            }
            let Some(services) = node.read(|core| core.local_services()).await else { continue };
            let containers = self.clone();
            if let Err(error) = spawn_blocking(move || containers.trim_incoming(&services, table)).await {
                tracing::warn!("the check of incoming connections was interrupted: {error}");
            }
        }
    }

    fn trim_incoming(&self, services: &LocalServices, table: ConnectionTable) {
        let tenants = self.incoming_shares(services, table);
        if tenants.is_empty() {
            return;
        }
        let shares: Vec<IncomingShare> = tenants.values().cloned().collect();
        let deleted = ConnectionTable::trim_incoming(&shares);
        let journal = &self.files.journal;
        journal.warn_while("the incoming connections of tenants are not limited", deleted.as_ref().err());
        for ((owner, share), count) in tenants.iter().zip(deleted.unwrap_or_default()) {
            if count > 0 {
                journal.tenant_limit(
                    owner,
                    "incoming connections",
                    share.ceiling,
                    Some("--node-connections N"),
                );
            }
        }
    }

    fn incoming_shares(
        &self,
        services: &LocalServices,
        table: ConnectionTable,
    ) -> BTreeMap<String, IncomingShare> {
        let ledger = self.cell.state();
        let mut shares: BTreeMap<String, IncomingShare> = BTreeMap::new();
        for service in services.list.iter().filter(|service| !service.published.is_empty()) {
            let Some(ceilings) = ledger.node_ceilings(&service.job.owner) else { continue };
            let share = shares.entry(service.job.owner.clone()).or_default();
            share.ceiling = ceilings.connections.unwrap_or(table.size / TABLE_PARTS);
            for published in &service.published {
                let ports = if published.udp { &mut share.udp_ports } else { &mut share.tcp_ports };
                ports.insert(published.port);
            }
        }
        for (owner, tenant) in self.connected_tenants() {
            let share = shares.entry(owner).or_default();
            share.addresses = tenant.addresses;
            share.ceiling = tenant.ceiling;
        }
        shares
    }
}
