//! The limits that tenants have recently reached on this node.

use std::{collections::BTreeMap, fmt::Display};

use agent_core::{explain::doctor::tenants, fair};
use host::{clock, sync::locked};
use wire::diagnosis::ReachedLimit;

use super::Journal;

/// How long a limit is shown after it was last reported.
const SHOWN_MS: u64 = 300_000;
const MAX_REMEMBERED: usize = 1_024;
/// The maximum number of events about a tenant's jobs in one window. It is a quarter of the history's write buffer.
const MAX_EVENTS: u32 = 3_000;
const EVENT_WINDOW_MS: u64 = 30_000;

#[derive(Default)]
pub(super) struct TenantLimits {
    /// The last report for each owner and resource.
    reports: BTreeMap<(String, String), Report>,
    /// The recent events of each tenant who has run a task on this node.
    events: BTreeMap<String, EventWindow>,
}

#[derive(Default)]
struct EventWindow {
    start_ms: u64,
    count: u32,
}

struct Report {
    reached: ReachedLimit,
    at_ms: u64,
}

impl TenantLimits {
    /// Records a report, and returns whether it is new.
    fn add(&mut self, reached: ReachedLimit, now_ms: u64) -> bool {
        self.expire(now_ms);
        let key = (reached.owner.clone(), reached.resource.clone());
        let has_room = self.reports.len() < MAX_REMEMBERED || self.reports.contains_key(&key);
        has_room && self.reports.insert(key, Report { reached, at_ms: now_ms }).is_none()
    }

    /// Counts an event of `owner`, and returns whether it is within their limit.
    fn count_event(&mut self, owner: &str, now_ms: u64) -> bool {
        let Some(window) = self.events.get_mut(owner) else { return true };
        if now_ms.saturating_sub(window.start_ms) >= EVENT_WINDOW_MS {
            *window = EventWindow { start_ms: now_ms, count: 0 };
        }
        window.count = window.count.saturating_add(1);
        window.count <= MAX_EVENTS
    }

    fn current(&mut self, now_ms: u64) -> Vec<ReachedLimit> {
        self.expire(now_ms);
        let all: Vec<ReachedLimit> = self.reports.values().map(|report| report.reached.clone()).collect();
        fair::take(all, tenants::MAX_LIMITS, |reached| reached.owner.clone())
    }

    fn expire(&mut self, now_ms: u64) {
        self.reports.retain(|_, report| now_ms.saturating_sub(report.at_ms) < SHOWN_MS);
    }
}

impl Journal {
    /// Reports that `owner` has reached a limit on this node. `covey why` and `covey cell doctor` show it until five
    /// minutes after the last report. Only the first report adds an event, so callers may repeat it freely.
    ///
    /// For example, `tenant_limit("ann", "disk space", "2 GiB", Some("node-disk=SIZE"))` reads "ann has reached
    /// their limit of disk space on h1 (2 GiB)". `option` is the argument of `covey user quota set` that raises it.
    pub fn tenant_limit(
        &self,
        owner: &str,
        resource: &'static str,
        limit: impl Display,
        option: Option<&str>,
    ) {
        let reached = ReachedLimit {
            owner: owner.to_owned(),
            resource: resource.to_owned(),
            limit: limit.to_string(),
            option: option.map(str::to_owned),
        };
        let text = tenants::describe(&reached, &self.node);
        let is_new = locked(&self.state).tenant_limits.add(reached, clock::now().mono_ms);
        if is_new {
            self.node("tenant_limit", text);
            self.limit_reached.notify_one();
        }
    }

    /// Sets whether `owner` is a tenant, whose events are dropped beyond a rate.
    pub fn set_tenant(&self, owner: &str, is_tenant: bool) {
        let mut state = locked(&self.state);
        if is_tenant {
            state.tenant_limits.events.entry(owner.to_owned()).or_default();
        } else {
            state.tenant_limits.events.remove(owner);
        }
    }

    /// Returns whether a further event about a job of `owner` may be recorded.
    pub(super) fn admits_event(&self, owner: &str) -> bool {
        let is_admitted = locked(&self.state).tenant_limits.count_event(owner, clock::now().mono_ms);
        if !is_admitted {
            self.tenant_limit(owner, "events", format!("{MAX_EVENTS} in {} s", EVENT_WINDOW_MS / 1000), None);
        }
        is_admitted
    }

    /// The limits that tenants have recently reached.
    pub fn tenant_limits(&self) -> Vec<ReachedLimit> {
        locked(&self.state).tenant_limits.current(clock::now().mono_ms)
    }

    /// Makes the node check itself now, so that `covey why` shows a change without delay.
    pub fn request_self_check(&self) {
        self.limit_reached.notify_one();
    }

    /// Waits until a tenant reaches a further limit, or a self-check is requested. Only one caller may wait.
    pub async fn next_tenant_limit(&self) {
        self.limit_reached.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenants_limit_is_new_once_and_is_shown_until_its_reports_end() {
        let reached = ReachedLimit { owner: "ann".into(), ..ReachedLimit::default() };
        let mut limits = TenantLimits::default();
        assert!(limits.add(reached.clone(), 0));
        assert!(!limits.add(reached.clone(), 10));
        assert_eq!(limits.current(SHOWN_MS), [reached]);
        assert!(limits.current(SHOWN_MS + 10).is_empty());
    }

    #[test]
    fn only_a_tenants_events_are_limited_and_only_for_a_while() {
        let mut limits = TenantLimits::default();
        limits.events.insert("ann".into(), EventWindow::default());
        assert!((0..MAX_EVENTS).all(|_| limits.count_event("ann", 0) && limits.count_event("root", 0)));
        assert!(!limits.count_event("ann", 1) && limits.count_event("root", 1));
        assert!(limits.count_event("ann", EVENT_WINDOW_MS));
    }
}
