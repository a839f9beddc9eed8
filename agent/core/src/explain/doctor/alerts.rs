//! Findings that explain why an alert would not reach anyone.

use ledger::Ledger;

use super::{Problem, ProblemKind, approximate_duration, at_risk, list, note};
use crate::monitoring::alerts::messages;

/// Reports receivers to which delivery is failing. `now_ms` is Unix time.
fn failing_receivers(ledger: &Ledger, now_ms: u64) -> Vec<Problem> {
    let failing = ledger.settings.alerts.receivers.iter().filter_map(|(name, receiver)| {
        let failure = ledger.alerts.failures.get(&receiver.key(name))?;
        let time = approximate_duration(now_ms.saturating_sub(failure.since_ms));
        let text = format!("the receiver {name} has not accepted alerts for {time}: {}", failure.text);
        let waiting = messages::receiver(ledger, name, receiver).waiting;
        let means = format!(
            "its notifications are not delivered, and covey keeps retrying; queued alerts: {waiting}"
        );
        let hint = format!(
            "repair it, give it another URL with covey cell alert set, or: covey cell alert rm --receiver {name}"
        );
        let problem = at_risk(ProblemKind::Receiver, Vec::new(), text, &means, &hint);
        Some(problem.with_fix("covey cell alert ls", "shows the receivers and their queued alerts"))
    });
    failing.collect()
}

/// Returns all findings about alerts. `now_ms` is Unix time.
pub(super) fn alert_findings(ledger: &Ledger, now_ms: u64) -> Vec<Problem> {
    let mut found = failing_receivers(ledger, now_ms);
    let rules = ledger.alert_rules();
    let idle = rules.iter().filter(|it| ledger.check_rule(&it.owner, &it.rule).is_err());
    let idle: Vec<String> = idle.map(|it| format!("{}/{}", it.owner, it.rule.name)).collect();
    if !idle.is_empty() {
        let text = format!("alert rules refer to jobs that do not exist or have no metrics: {}", list(&idle));
        let hint = "covey cell alert ls shows details; covey cell alert rm deletes a rule";
        found.push(note(ProblemKind::AlertRule, Vec::new(), text, "these rules have no data", hint));
    }
    if ledger.settings.alerts.receivers.is_empty() && ledger.alerts.alerts.values().any(|it| it.is_firing()) {
        let text = "alerts are firing, but the cell has no receiver".to_owned();
        let means = "only covey cell alert ls and the page show them";
        found.push(note(ProblemKind::Receiver, Vec::new(), text, means, "see covey cell alert set --help"));
    }
    found
}
