//! Limits the connections and DNS queries of each tenant's tasks.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use host::sync::locked;
use oci_network::{ConnectionTable, Dropped, Error, QUERIES_PER_SECOND, TrafficShare};

use super::incoming::incoming_rate;
use crate::runner::Containers;

/// By default, a tenant may have one part in this many of the kernel's table of connections.
pub(super) const TABLE_PARTS: u64 = 4;
/// The rate of new connections lets a tenant reach their limit in this time. It bounds how far they overshoot
/// between two counts.
const SECONDS_TO_FILL: u64 = 16;
pub(super) const MIN_RATE: u64 = 100;
pub(super) const MAX_RATE: u64 = 1_000_000;

/// The names of two limits in reports.
pub(super) const INCOMING: &str = "incoming connections";
const NEW_INCOMING: &str = "new incoming connections";

fn per_second(rate: u32) -> String {
    format!("{rate} a second")
}

/// The state of the packet rules.
#[derive(Default)]
pub(super) struct Installed {
    /// The rules by owner, or `None` if they are unknown.
    shares: Option<BTreeMap<String, TrafficShare>>,
    /// The counters of the rules at the last check.
    dropped: Vec<Dropped>,
    /// The owners who had too many connections at the last count.
    full: BTreeSet<String>,
    /// Each owner's ceiling at the last count.
    ceilings: BTreeMap<String, u64>,
}

#[derive(Default)]
pub(super) struct Tenant {
    pub(super) addresses: BTreeSet<Ipv4Addr>,
    pub(super) ceiling: u64,
}

impl Containers {
    /// The tenants who have runs with an address.
    pub(super) fn connected_tenants(&self) -> BTreeMap<String, Tenant> {
        let default = ConnectionTable::read().size / TABLE_PARTS;
        let mut tenants: BTreeMap<String, Tenant> = BTreeMap::new();
        for share in locked(&self.shares.runs).values().filter(|share| share.address.is_some()) {
            let tenant = tenants.entry(share.owner.clone()).or_default();
            tenant.addresses.extend(share.address);
            tenant.ceiling = share.ceilings.connections.unwrap_or(default);
        }
        tenants
    }

    /// Writes the packet rules if they have changed. If the kernel rejects them, tasks run without them, and
    /// `covey cell doctor` shows a warning.
    pub(super) fn install_traffic_limits(&self) {
        let mut installed = locked(&self.shares.traffic);
        let mut wanted = BTreeMap::new();
        let table_size = ConnectionTable::read().size;
        for (owner, tenant) in self.incoming_shares() {
            let rate = (tenant.ceiling / SECONDS_TO_FILL).clamp(MIN_RATE, MAX_RATE) as u32;
            let connections_per_second = if installed.full.contains(&owner) { 0 } else { rate };
            let share = TrafficShare {
                addresses: tenant.addresses.into_iter().collect(),
                connections_per_second,
                tcp_ports: tenant.tcp_ports,
                udp_ports: tenant.udp_ports,
                incoming_per_second: incoming_rate(tenant.ceiling, table_size),
            };
            // A published port is also limited on nodes where the owner has no task.
            let journal = &self.files.journal;
            journal.forget_older_tenant_limit(&owner, NEW_INCOMING, &per_second(share.incoming_per_second));
            journal.forget_older_tenant_limit(&owner, INCOMING, &tenant.ceiling.to_string());
            wanted.insert(owner, share);
        }
        if installed.shares.as_ref() == Some(&wanted) {
            return;
        }
        let shares: Vec<TrafficShare> = wanted.values().cloned().collect();
        let result = self.networks.limit_traffic(&shares);
        installed.shares = result.is_ok().then_some(wanted);
        installed.dropped = vec![Dropped::default(); shares.len()];
        let failure = result.err().filter(|error| !matches!(error, Error::NotEnabled));
        self.files.journal.warn_while("the connections and DNS queries of tenants are not limited", failure);
    }

    pub(super) fn review_traffic(&self) {
        let tenants = self.connected_tenants();
        self.report_dropped(&tenants);
        let counts = self.count_connections(&tenants);
        self.files
            .journal
            .warn_while("only the rate of tenants' connections is limited", counts.as_ref().err());
        let counts = counts.unwrap_or_default();
        let mut full = BTreeSet::new();
        for (owner, tenant) in &tenants {
            let used: u64 = tenant.addresses.iter().filter_map(|address| counts.get(address)).sum();
            if used >= tenant.ceiling {
                self.report_connection_limit(owner, tenant);
                full.insert(owner.clone());
            }
        }
        let mut installed = locked(&self.shares.traffic);
        installed.full = full;
        installed.ceilings = tenants.into_iter().map(|(owner, tenant)| (owner, tenant.ceiling)).collect();
        drop(installed);
        self.install_traffic_limits();
    }

    /// Counts the connections of each address, unless the node has too few for any tenant to be at their limit.
    fn count_connections(
        &self,
        tenants: &BTreeMap<String, Tenant>,
    ) -> Result<BTreeMap<Ipv4Addr, u64>, Error> {
        let table = ConnectionTable::read();
        let has_leftovers =
            table.used >= table.size / TABLE_PARTS && !locked(&self.shares.departed).is_empty();
        if !has_leftovers && tenants.values().all(|tenant| table.used < tenant.ceiling) {
            return Ok(BTreeMap::new());
        }
        // Without deleting what ended runs have left, a tenant could fill the table from changing addresses.
        let mut departed = std::mem::take(&mut *locked(&self.shares.departed));
        departed.retain(|address| tenants.values().all(|tenant| !tenant.addresses.contains(address)));
        ConnectionTable::count_by_client(&departed)
    }

    /// Reports the tenants whose packets were dropped since the last call, and detects missing rules.
    fn report_dropped(&self, tenants: &BTreeMap<String, Tenant>) {
        let mut installed = locked(&self.shares.traffic);
        let Some(shares) = installed.shares.as_ref().filter(|shares| !shares.is_empty()) else { return };
        let dropped = self.networks.dropped_traffic().unwrap_or_default();
        if dropped.len() != shares.len() {
            installed.shares = None;
            return;
        }
        for (((owner, share), now), before) in shares.iter().zip(&dropped).zip(&installed.dropped) {
            // Packets that were dropped under an earlier ceiling say nothing about the present one.
            let earlier = installed.ceilings.get(owner);
            if earlier.zip(tenants.get(owner)).is_some_and(|(earlier, tenant)| *earlier != tenant.ceiling) {
                continue;
            }
            if now.incoming > before.incoming {
                let limit = per_second(share.incoming_per_second);
                let option = Some("node-connections=N");
                self.files.journal.tenant_limit(owner, NEW_INCOMING, limit, option);
            }
            if now.queries > before.queries {
                let limit = format!("{QUERIES_PER_SECOND} a second");
                self.files.journal.tenant_limit(owner, "DNS queries", limit, None);
            }
            if let Some(tenant) = tenants.get(owner).filter(|_| now.connections > before.connections) {
                self.report_connection_limit(owner, tenant);
            }
        }
        installed.dropped = dropped;
    }

    fn report_connection_limit(&self, owner: &str, tenant: &Tenant) {
        self.files.journal.tenant_limit(owner, "connections", tenant.ceiling, Some("node-connections=N"));
    }
}
