//! The limits that tenants have recently reached on this node.

use std::{collections::BTreeMap, fmt::Display};

use agent_core::{explain::doctor::tenants, fair};
use host::{clock, sync::locked};
use wire::diagnosis::ReachedLimit;

use super::Journal;

/// How long a limit is shown after it was last reported.
const SHOWN_MS: u64 = 300_000;
const MAX_REMEMBERED: usize = 1_024;

#[derive(Default)]
pub(super) struct TenantLimits {
    /// The last report for each owner and resource.
    reports: BTreeMap<(String, String), Report>,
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
    /// Reports that `owner` has reached a limit on this node. `covey why` and `covey doctor` show it until five
    /// minutes after the last report. Only the first report adds an event, so callers may repeat it freely.
    ///
    /// For example, `tenant_limit("ann", "disk space", "2 GiB", Some("--node-disk SIZE"))` reads "ann has reached
    /// their limit of disk space on h1 (2 GiB)". `option` is the option of `covey quota bounds` that raises it.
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

    /// The limits that tenants have recently reached.
    pub fn tenant_limits(&self) -> Vec<ReachedLimit> {
        locked(&self.state).tenant_limits.current(clock::now().mono_ms)
    }

    /// Waits until a tenant reaches a further limit. Only one caller may wait.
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
}
