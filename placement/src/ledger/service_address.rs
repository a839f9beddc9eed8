//! Service addresses: each job has a number that stands for an IPv4 address in the cell's range. Connections to it are led
//! to the job's ready tasks.
//!
//! Programs keep addresses for as long as they run. So a job keeps its number, also when it is stopped and run again, and
//! the number of a deleted job is assigned to another one only after all others were used.

use super::Ledger;
use crate::ids::JobKey;

/// 0 and 65,535 would be the network's and the broadcast address.
const LAST: u16 = u16::MAX - 1;

impl Ledger {
    /// The number for a new job with this key. None if all are in use.
    pub(super) fn assign_service_address(&mut self, key: &JobKey) -> Option<u16> {
        let earlier = self.jobs.get(key).and_then(|job| job.service_address);
        earlier.or_else(|| self.next_service_address())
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
