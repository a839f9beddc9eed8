//! The comparison of overcommit policies (`covey simulate overcommit`).

use estimate::{CPU, Policy, PolicyScore};

use super::{
    table::{RowStyle, Table},
    text,
};

/// The resource for which a policy has this score.
pub(crate) fn scored_resource(score: &PolicyScore) -> String {
    if score.resource == CPU { "cpu" } else { "memory" }.to_owned()
}

pub(crate) fn overcommit(scores: &[PolicyScore]) -> String {
    // Bounds that know the future, not real policies.
    let bounds = [Policy::Const, Policy::Oracle];
    Table::new(scores)
        .style(|score| if bounds.contains(&score.policy) { RowStyle::Done } else { RowStyle::Plain })
        .column("RESOURCE", scored_resource)
        .column("POLICY", |score| text(score.policy.as_str()))
        .column(">SAVED", |score| format!("{:.1} %", 100.0 * score.savings_ratio))
        .column(">TOO LOW", |score| format!("{:.2} %", 100.0 * score.violation_rate))
        .column(">MISSED", |score| format!("{:.2} %", 100.0 * score.violation_severity))
        .column(">PREDICTIONS", |score| text(score.samples))
        .render("no predictions")
}
