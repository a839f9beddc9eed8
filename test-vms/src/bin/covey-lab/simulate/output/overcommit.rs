//! The comparison of overcommit policies (`covey-lab simulate overcommit`).

use estimate::CPU;
use test_vms::simulate::overcommit::PolicyScore;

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
