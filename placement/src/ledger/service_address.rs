//! Service addresses: each job has a number that stands for an IPv4 address in the cell's range. Connections to it are led
//! to the job's ready tasks.
//!
//! Programs keep addresses for as long as they run. So a job keeps its number, also when it is stopped and run again, and
//! the number of a deleted job is assigned to another one only after all others were used.

use alloc::{sync::Arc, vec::Vec};

use super::Ledger;
use crate::ids::JobKey;

/// The ledger level at which jobs get service addresses.
pub(super) const SERVICE_ADDRESS_LEVEL: u32 = 2;

/// 0 and 65,535 would be the network's and the broadcast address.
const LAST: u16 = u16::MAX - 1;

impl Ledger {
    /// The number for a new job with this key. None if the ledger's level is too low, or if all are in use.
    pub(super) fn assign_service_address(&mut self, key: &JobKey) -> Option<u16> {
        if self.level < SERVICE_ADDRESS_LEVEL {
            return None;
        }
        let earlier = self.jobs.get(key).and_then(|job| job.service_address);
        earlier.or_else(|| self.next_service_address())
    }

    /// Gives numbers to the jobs that were created at a lower level, in the order of their creation.
    pub(super) fn assign_missing_service_addresses(&mut self) {
        if self.level < SERVICE_ADDRESS_LEVEL {
            return;
        }
        let missing = self.jobs.iter().filter(|(_, job)| job.service_address.is_none() && job.run.is_none());
        let mut missing: Vec<_> = missing.map(|(key, job)| (job.uid, key.clone())).collect();
        missing.sort();
        for (_, key) in missing {
            let number = self.next_service_address();
            if let Some(job) = self.jobs.get_mut(&key) {
                Arc::make_mut(job).service_address = number;
            }
        }
    }

    fn next_service_address(&mut self) -> Option<u16> {
        let last = self.last_service_address;
        let used = &self.update_index().addresses;
        if used.len() >= usize::from(LAST) {
            return None;
        }
        let mut candidates = (last.saturating_add(1)..=LAST).chain(1..=last.min(LAST));
        let number = candidates.find(|number| !used.contains_key(number))?;
        self.last_service_address = number;
        Some(number)
    }
}
