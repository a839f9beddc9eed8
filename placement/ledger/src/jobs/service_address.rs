//! Service addresses. Each job has a number that maps to an IPv4 address in the cell's range. Connections to
//! that address are routed to the job's ready tasks.
//!
//! Programs can cache an address for as long as they run. A job therefore keeps its number even if it is
//! stopped and run again, and a deleted job's number is reused only after all the others.

use model::ids::JobKey;

use crate::Ledger;

/// The highest usable number. 0 and 65,535 would be the network and broadcast addresses.
const LAST: u16 = u16::MAX - 1;

impl Ledger {
    /// The number for a new job with this key. None if all are in use.
    pub(crate) fn assign_service_address(&mut self, key: &JobKey) -> Option<u16> {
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
