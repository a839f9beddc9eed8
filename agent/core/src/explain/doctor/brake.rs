//! Reports when the brake is rate-limiting the replacement of lost tasks.

use wire::diagnosis::BrakeState;

use super::{CellFacts, Finding, finding};

pub(crate) fn brake_text(BrakeState { lost_nodes, waiting_tasks, .. }: BrakeState) -> String {
    format!("the brake is on: {lost_nodes} nodes were lost at once; tasks that wait for it: {waiting_tasks}")
}

pub(super) fn brake(facts: &CellFacts, found: &mut Vec<Finding>) {
    let Some(brake) = facts.examined.values().find_map(|node| node.brake) else { return };
    let text = brake_text(brake);
    let rate = brake.rate;
    let means = format!(
        "lost tasks are replaced at {rate} a second, since they may still run behind a network failure"
    );
    let hint = "repair the network; if the nodes are really down: covey cell set brake-rate=1000";
    found.push(finding("brake", Vec::new(), text, &means, hint));
}
