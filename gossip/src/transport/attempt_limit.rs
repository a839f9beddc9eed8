//! Rate limit for clients that try to join.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

/// Maximum number of attempts in a burst. After that, one attempt is allowed per `ATTEMPT_INTERVAL`.
const MAX_BURST: u32 = 10;
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of remembered addresses. Beyond it, the one that may retry soonest is dropped.
const MAX_ADDRESSES: usize = 4096;

/// A token bucket for each source address. Pure: `now` is the time since any fixed moment.
#[derive(Default)]
pub(super) struct AttemptLimit {
    /// When the bucket of each address will be full again.
    full_at: BTreeMap<IpAddr, Duration>,
}

impl AttemptLimit {
    /// Counts an attempt. If there were too many, returns how long to wait.
    pub(super) fn attempt(&mut self, from: IpAddr, now: Duration) -> Result<(), Duration> {
        let full = self.full_at.get(&from).map_or(now, |full| (*full).max(now)) + ATTEMPT_INTERVAL;
        let allowed = now + ATTEMPT_INTERVAL * MAX_BURST;
        if full > allowed {
            return Err(full - allowed);
        }
        if self.full_at.len() >= MAX_ADDRESSES {
            self.full_at.retain(|_, full| *full > now);
        }
        if self.full_at.len() >= MAX_ADDRESSES
            && let Some(soonest) = self.full_at.iter().min_by_key(|(_, full)| **full).map(|(ip, _)| *ip)
        {
            self.full_at.remove(&soonest);
        }
        self.full_at.insert(from, full);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_burst_and_then_one_each_second() {
        let mut limit = AttemptLimit::default();
        let a = "10.0.0.1".parse().unwrap();
        let b = "10.0.0.2".parse().unwrap();
        let at = Duration::from_millis;
        for _ in 0..10 {
            assert_eq!(limit.attempt(a, at(5_000)), Ok(()));
        }
        assert_eq!(limit.attempt(a, at(5_000)), Err(at(1_000)));
        assert_eq!(limit.attempt(a, at(5_400)), Err(at(600)));
        assert_eq!(limit.attempt(b, at(5_400)), Ok(()), "another is not held up");
        assert_eq!(limit.attempt(a, at(6_000)), Ok(()));
        assert_eq!(limit.attempt(a, at(6_000)), Err(at(1_000)));
        for _ in 0..10 {
            assert_eq!(limit.attempt(a, at(60_000)), Ok(()));
        }
    }

    #[test]
    fn many_addresses_do_not_fill_the_memory() {
        let mut limit = AttemptLimit::default();
        for n in 0..4_200u32 {
            assert_eq!(limit.attempt(IpAddr::V4(n.into()), Duration::ZERO), Ok(()));
        }
        assert!(limit.full_at.len() <= MAX_ADDRESSES);
    }
}
