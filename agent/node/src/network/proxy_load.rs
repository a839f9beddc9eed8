//! Interprets the counters of the rules that limit the proxy's connections.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use agent_core::network::domains::proxy::shedding::Pressure;
use host::sync::locked;
use model::network::IpNet;
use oci_network::Admission;
use tokio::sync::Notify;
use wire::diagnosis::ProxyOverload;

/// How long an overload is reported after the last refusal.
const OVERLOAD_LIFETIME: Duration = Duration::from_secs(300);
/// How long after the last refusal the node still closes idle connections.
const FULL_LIFETIME: Duration = Duration::from_secs(10);
const MAX_SUSPENSION: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct ProxyLoad {
    /// Locked while the rules change.
    pub(crate) history: Mutex<History>,
    pub(crate) started: Notify,
}

impl ProxyLoad {
    pub(crate) fn overload(&self) -> Option<ProxyOverload> {
        locked(&self.history).overload(Instant::now())
    }
}

#[derive(Default)]
pub(crate) struct History {
    limit: u32,
    trusted: Vec<IpNet>,
    counters: Option<Admission>,
    full_at: Option<Instant>,
    over_share_at: Option<Instant>,
    suspended_at: Option<Instant>,
    pub(crate) pressure: Pressure,
    /// When the node last closed a connection to free the proxy's memory.
    shed_at: Option<Instant>,
}

impl History {
    /// Records the counters, and returns whether the total limit should be suspended. `open` counts the
    /// connections that the proxy really has.
    ///
    /// The kernel also counts unfinished handshakes, which cost the proxy nothing. Without the suspension, a trickle
    /// of SYN packets with forged sources would close all domains.
    pub(crate) fn observe(
        &mut self,
        limit: u32,
        counters: Admission,
        now: Instant,
        open: impl Fn() -> usize,
    ) -> bool {
        if self.limit != limit {
            *self = History { limit, trusted: self.trusted.clone(), ..History::default() };
        }
        let before = self.counters.replace(counters).unwrap_or(counters);
        if counters.over_share > before.over_share {
            self.over_share_at = Some(now);
        }
        let has_refused = counters.over_total > before.over_total;
        let is_suspended = self.suspended_at.is_some_and(|since| now < since + MAX_SUSPENSION);
        let suspends = (has_refused || is_suspended) && open() < limit as usize / 2;
        if has_refused {
            self.full_at = Some(now);
            self.suspended_at = Some(now);
        }
        if !suspends {
            self.suspended_at = None;
        }
        suspends
    }

    /// Records that the node has closed a connection of a proxy whose connection limit is `limit`. A proxy that is
    /// being replaced by one with another limit does not count, because it says nothing about its successor.
    pub(crate) fn record_shedding(&mut self, limit: u32, now: Instant) {
        if self.limit == limit {
            self.shed_at = Some(now);
        }
    }

    /// Whether a connection has just been refused for lack of room.
    pub(crate) fn is_full(&self, now: Instant) -> bool {
        self.full_at.is_some_and(|at| now < at + FULL_LIFETIME)
    }

    /// Forgets the refusals of single clients when the load balancers change, because those have no share.
    pub(crate) fn set_trusted(&mut self, trusted: &[IpNet]) {
        if self.trusted != trusted {
            self.trusted = trusted.to_vec();
            self.over_share_at = None;
        }
    }

    fn overload(&self, now: Instant) -> Option<ProxyOverload> {
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now < at + OVERLOAD_LIFETIME);
        let is_full = is_recent(self.full_at);
        let has_shed = is_recent(self.shed_at);
        (is_full || has_shed || is_recent(self.over_share_at)).then_some(ProxyOverload {
            limit: self.limit,
            is_full,
            has_shed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_limit_is_suspended_only_while_the_proxy_has_room() {
        let now = Instant::now();
        let refused = |over_total| Admission { over_total, ..Admission::default() };
        let mut history = History::default();
        assert!(!history.observe(100, refused(0), now, || 3));
        assert_eq!(history.overload(now), None);
        assert!(history.observe(100, refused(1), now, || 3));
        assert!(history.observe(100, refused(1), now, || 49));
        assert!(!history.observe(100, refused(1), now, || 50));
        assert!(!history.observe(100, refused(2), now, || 100));
        assert_eq!(history.overload(now), Some(ProxyOverload { limit: 100, is_full: true, has_shed: false }));
        assert_eq!(history.overload(now + OVERLOAD_LIFETIME), None);
    }

    #[test]
    fn a_larger_proxy_is_not_blamed_for_the_shedding_of_its_predecessor() {
        let now = Instant::now();
        let mut history = History::default();
        history.observe(100, Admission::default(), now, || 3);
        history.record_shedding(100, now);
        assert_eq!(history.overload(now), Some(ProxyOverload { limit: 100, is_full: false, has_shed: true }));

        history.observe(400, Admission::default(), now, || 3);
        history.record_shedding(100, now);
        assert_eq!(history.overload(now), None);
    }
}
