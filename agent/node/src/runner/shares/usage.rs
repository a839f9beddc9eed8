//! Measures what a tenant uses on this node, for `covey user quota ls`.

use std::io;

use agent_core::shares::MIN_PROCESSES;
use host::sync::locked;
use model::ceilings::{CeilingUse, Ceilings, TenantUse};

use super::Share;
use crate::{runner::Containers, storage::logs::bytes_in};

impl Containers {
    /// Returns what a tenant with these ceilings uses and may use. Performs blocking I/O.
    pub fn tenant_use(&self, owner: &str, ceilings: Ceilings) -> io::Result<TenantUse> {
        let mut runs = locked(&self.shares.runs).clone();
        runs.retain(|_, share| share.owner == owner);
        let running_logs: u64 = runs.keys().map(|run| bytes_in(&self.bundle(*run).log())).sum();
        let ended_logs =
            self.storage.logs.bytes_of(owner).map_err(|error| io::Error::other(error.to_string()))?;
        let processes = CeilingUse {
            used: runs.values().map(|share| share.count_processes().used.max(MIN_PROCESSES)).sum(),
            limit: Share { ceilings: ceilings.node, ..Share::default() }.process_ceiling(),
        };
        Ok(TenantUse {
            disk_bytes: self.storage.volumes.pool_use(owner, ceilings.node)?,
            image_bytes: self.storage.images.tenant_use(owner, ceilings),
            log_bytes: CeilingUse { used: running_logs + ended_logs, limit: self.log_limit(ceilings.node) },
            processes,
        })
    }
}
