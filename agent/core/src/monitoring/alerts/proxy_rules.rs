//! Evaluates the alert rules that have `errors` or `latency`.

use std::collections::BTreeMap;

use ledger::{ActiveRule, Subject};
use model::{
    ids::JobKey,
    job::{
        monitoring::{AlertSeverity, Condition},
        update::ProxyGate,
    },
    task::GateVerdict,
};
use wire::observe::traffic::CellTraffic;

use super::{Observation, Sign, observe::observation};
use crate::monitoring::metrics::proxy_limits::ProxyMeter;

/// Requests count for this much longer than a rule's `for`. The alert of a job without traffic then resolves.
const RETENTION_MS: u64 = 300_000;
/// Neither fires an alert nor resolves one.
const UNDECIDED: Sign = Sign::NoFigure { is_fault: false };

/// The state of all rules about the proxy's metrics.
#[derive(Debug, Default)]
pub struct ProxyRules {
    jobs: BTreeMap<JobKey, Vec<Watched>>,
}

#[derive(Debug)]
struct Watched {
    rule: ActiveRule,
    meter: ProxyMeter,
    read_ms: u64,
    sign: Sign,
    text: String,
}

impl ProxyRules {
    /// Replaces the rules. An unchanged rule keeps its state.
    pub fn set_rules<'a>(&mut self, rules: impl IntoIterator<Item = &'a ActiveRule>) {
        let mut before = std::mem::take(&mut self.jobs);
        for rule in rules {
            let (Condition::Proxy(limits), Some(job)) = (&rule.rule.condition, rule.job()) else { continue };
            let known = before.entry(job.clone()).or_default();
            let watched = match known.iter().position(|watched| watched.rule == *rule) {
                Some(position) => known.swap_remove(position),
                None => {
                    let gate = ProxyGate { limits: limits.clone(), for_ms: rule.rule.for_ms };
                    let meter = ProxyMeter::new(gate, None);
                    Watched { rule: rule.clone(), meter, read_ms: 0, sign: UNDECIDED, text: String::new() }
                }
            };
            self.jobs.entry(job).or_default().push(watched);
        }
    }

    /// Returns the jobs that have rules, starting with the job whose last reading is the oldest.
    pub fn jobs(&self) -> Vec<JobKey> {
        let mut jobs: Vec<_> = self.jobs.iter().collect();
        jobs.sort_by_key(|(_, rules)| rules.iter().map(|watched| watched.read_ms).min());
        jobs.into_iter().map(|(job, _)| job.clone()).collect()
    }

    /// Processes a job's counters at a monotonic time.
    pub fn read(&mut self, job: &JobKey, traffic: &CellTraffic, now_ms: u64) {
        for watched in self.jobs.get_mut(job).into_iter().flatten() {
            let for_ms = watched.rule.rule.for_ms;
            let retention_ms = for_ms.saturating_add(RETENTION_MS);
            watched.meter.forget_before(now_ms.saturating_sub(retention_ms));
            let report = watched.meter.read(traffic, now_ms);
            let sees_all = traffic.missing.is_empty() && watched.meter.watched_ms(now_ms) >= retention_ms;
            watched.sign = match report.verdict {
                GateVerdict::Failed => Sign::Above { held_ms: for_ms },
                GateVerdict::Within => Sign::Within,
                GateVerdict::Unknown if sees_all => Sign::Within,
                GateVerdict::Unknown | GateVerdict::Above => UNDECIDED,
            };
            watched.text = report.text;
            watched.read_ms = now_ms;
        }
    }

    /// Returns the latest result of each rule.
    pub fn observations(&self) -> Vec<Observation> {
        let mut all = Vec::new();
        for (job, rules) in &self.jobs {
            for Watched { rule, sign, text, .. } in rules {
                all.push(observation(
                    rule,
                    Subject::Job(job.clone()),
                    *sign,
                    AlertSeverity::Warning,
                    text.clone(),
                ));
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use ledger::RuleSource;
    use model::job::monitoring::Rule;

    use super::*;
    use crate::monitoring::{
        alerts::Tracker,
        metrics::proxy_limits::tests::{five_percent, one_node},
    };

    #[test]
    fn an_alert_on_errors_survives_a_new_placer_and_resolves_without_traffic() {
        let condition = Condition::Proxy(five_percent());
        let rule = Rule {
            name: "errors".into(),
            job: Some("web".into()),
            condition,
            for_ms: 10_000,
            severity: None,
        };
        let rule = ActiveRule { owner: "ann".into(), rule, source: RuleSource::Job };
        let job = JobKey { owner: "ann".into(), name: "web".into() };
        let mut tracker = Tracker::default();
        let mut fires = |rules: &mut ProxyRules, errors: u64, seconds: u64| {
            rules.set_rules([&rule]);
            rules.read(&job, &one_node(0, errors), seconds * 1_000);
            tracker.update("cell", rules.observations(), true, seconds * 1_000);
            !tracker.firing().is_empty()
        };
        let mut first = ProxyRules::default();
        assert!(!fires(&mut first, 0, 0));
        assert!(!fires(&mut first, 30, 2));
        assert!(fires(&mut first, 60, 12));
        let mut second = ProxyRules::default();
        for seconds in [20, 100, 400] {
            assert!(fires(&mut second, 60, seconds));
        }
        assert!(!fires(&mut second, 60, 420));
    }
}
