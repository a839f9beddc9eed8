//! The comparison of overcommit policies (`covey-lab simulate overcommit`).

use estimate::CPU;
use test_vms::simulate::overcommit::{BatchOutcome, Policy, PolicyScore, TunedRule};

use super::table::Table;

/// Returns the display name of the resource that a score is for.
pub(crate) fn scored_resource(score: &PolicyScore) -> String {
    if score.resource == CPU { "cpu" } else { "memory" }.to_owned()
}

pub(crate) fn overcommit(scores: &[PolicyScore]) -> String {
    Table::new(scores)
        .column("RESOURCE", scored_resource)
        .column("POLICY", |score| score.policy.to_string())
        .column(">SAVED", |score| format!("{:.1} %", 100.0 * score.savings_ratio))
        .column(">TOO LOW", |score| format!("{:.2} %", 100.0 * score.violation_rate))
        .column(">MISSED", |score| format!("{:.2} %", 100.0 * score.violation_severity))
        .column(">PREDICTIONS", |score| score.samples.to_string())
        .render("no predictions")
}

pub(crate) fn equal_risk(rules: &[TunedRule]) -> String {
    Table::new(rules)
        .column("RESOURCE", |rule| scored_resource(&rule.compared))
        .column("POLICY", |rule| rule.compared.policy.to_string())
        .column(">SAVED", |rule| format!("{:.1} %", 100.0 * rule.compared.savings_ratio))
        .column(">TOO LOW", |rule| format!("{:.2} %", 100.0 * rule.compared.violation_rate))
        .column("RULE", |rule| rule.score.policy.to_string())
        .column(">FACTOR", |rule| format!("{:.2}", rule.factor))
        .column(">SAVED", |rule| format!("{:.1} %", 100.0 * rule.score.savings_ratio))
        .column(">TOO LOW", |rule| format!("{:.2} %", 100.0 * rule.score.violation_rate))
        .render("--equal-risk needs one of covey's policies")
}

pub(crate) fn evictions(outcomes: &[BatchOutcome]) -> String {
    Table::new(outcomes)
        .column("POLICY", |outcome| Policy::Covey(outcome.preset).to_string())
        .column(">BATCH WORK GAINED", |outcome| format!("{:.1} %", 100.0 * outcome.gained_ratio))
        .column(">LOST", |outcome| format!("{:.2} %", 100.0 * outcome.lost_ratio))
        .column(">FINISHED", |outcome| outcome.finished_tasks.to_string())
        .column(">EVICTED", |outcome| outcome.evicted_tasks.to_string())
        .column(">MEMORY SHORT", |outcome| format!("{:.3} %", 100.0 * outcome.memory_shortage_rate))
        .column(">CPU FULL", |outcome| format!("{:.2} %", 100.0 * outcome.cpu_contention_rate))
        .render("--evictions needs one of covey's policies")
}
