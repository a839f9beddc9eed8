//! Keeps the connections *to* a tenant from filling the kernel's table. A published port is open on every node, so
//! this also runs on nodes where the tenant has no task.
//!
//! The kernel limits the rate of new connections, so that a flood cannot fill the table between two checks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_core::network::services::LocalServices;
use host::{sync::locked, ticks::tick};
use oci_network::{ConnectionTable, IncomingShare};
use tokio::task::spawn_blocking;

use super::traffic::{INCOMING, MAX_RATE, MIN_RATE, TABLE_PARTS};
use crate::runner::Containers;

/// Equals the interval of usage measurements, so that an idle node does not wake up more often.
const INTERVAL: Duration = Duration::from_secs(2);
/// The rate of new connections lets a flood reach a tenant's limit in this time.
const SECONDS_TO_FILL: u64 = 8;

/// Returns how many new connections a tenant may receive in a second. A ceiling below the default does not lower
/// the rate, because a slow flood could then close the tenant's services.
pub(super) fn incoming_rate(ceiling: u64, table_size: u64) -> u32 {
    (ceiling.max(table_size / TABLE_PARTS) / SECONDS_TO_FILL).clamp(MIN_RATE, MAX_RATE) as u32
}

impl Containers {
    /// Reduces each tenant's incoming connections to their limit whenever half of the table is in use.
    pub(crate) async fn watch_incoming(self: Arc<Self>) {
        loop {
            tick(INTERVAL).await;
            let table = ConnectionTable::read();
            if table.used < table.size / 2 {
                continue;
            }
            let containers = self.clone();
            if let Err(error) = spawn_blocking(move || containers.trim_incoming()).await {
                tracing::warn!("the check of incoming connections was interrupted: {error}");
            }
        }
    }

    fn trim_incoming(&self) {
        const WARNING: &str = "the incoming connections of tenants are not limited";
        let journal = &self.files.journal;
        let tenants = self.incoming_shares();
        if tenants.is_empty() {
            return journal.withdraw(WARNING);
        }
        let shares: Vec<IncomingShare> = tenants.values().cloned().collect();
        let deleted = ConnectionTable::trim_incoming(&shares);
        journal.warn_while(WARNING, deleted.as_ref().err());
        for ((owner, share), count) in tenants.iter().zip(deleted.unwrap_or_default()) {
            if count > 0 {
                journal.tenant_limit(owner, INCOMING, share.ceiling, Some("node-connections=N"));
            }
        }
    }

    /// Limits the connections to tenants' published ports. Must be called before new ports are opened.
    pub(crate) async fn limit_published_ports(self: Arc<Self>, services: &LocalServices) {
        let wanted = self.published_shares(services);
        let before = std::mem::replace(&mut *locked(&self.shares.published), wanted.clone());
        if before == wanted {
            return;
        }
        self.shares.admitted.notify_one();
        if let Err(error) = spawn_blocking(move || self.install_traffic_limits()).await {
            tracing::warn!("the update of tenants' packet rules was interrupted: {error}");
        }
    }

    fn published_shares(&self, services: &LocalServices) -> BTreeMap<String, IncomingShare> {
        let ledger = self.cell.state();
        let mut shares: BTreeMap<String, IncomingShare> = BTreeMap::new();
        for service in services.list.iter().filter(|service| !service.published.is_empty()) {
            let Some(ceilings) = ledger.node_ceilings(&service.job.owner) else { continue };
            let share = shares.entry(service.job.owner.clone()).or_default();
            share.ceiling =
                ceilings.connections.unwrap_or_else(|| ConnectionTable::read().size / TABLE_PARTS);
            for published in &service.published {
                let ports = if published.udp { &mut share.udp_ports } else { &mut share.tcp_ports };
                ports.insert(published.port);
            }
        }
        shares
    }

    /// The tenants who have a published port, or a run with an address.
    pub(super) fn incoming_shares(&self) -> BTreeMap<String, IncomingShare> {
        let mut shares = locked(&self.shares.published).clone();
        for (owner, tenant) in self.connected_tenants() {
            let share = shares.entry(owner).or_default();
            share.addresses = tenant.addresses;
            share.ceiling = tenant.ceiling;
        }
        shares
    }
}
