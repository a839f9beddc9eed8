//! The limits that tenants have reached. They are notes for `covey cell doctor`, because a cell that enforces a
//! limit is healthy.

use model::fix::{Action, Fix, NodeVerb};
use wire::diagnosis::{NodeDiagnosis, ReachedLimit};

use super::{Problem, ProblemKind, note};

/// The maximum number of limits that a node reports.
pub const MAX_LIMITS: usize = 16;

/// Says who has reached which limit on `node`.
pub fn describe(reached: &ReachedLimit, node: &str) -> String {
    let ReachedLimit { owner, resource, limit, .. } = reached;
    format!("{owner} has reached their limit of {resource} on {node} ({limit})")
}

pub(super) fn reached_limits(node: &NodeDiagnosis) -> impl Iterator<Item = Problem> {
    node.tenant_limits.iter().take(MAX_LIMITS).map(|reached| reached_limit(reached, &node.name))
}

/// Returns a finding whose hint is a command.
pub(super) fn reached_limit(reached: &ReachedLimit, node: &str) -> Problem {
    let owner = &reached.owner;
    let fix = match &reached.option {
        Some(option) => {
            Fix::new(Action::covey(["user", "quota", "set", owner, option]), "lets an admin raise the limit")
        }
        None => Fix::new(NodeVerb::Events.on(node), "shows more"),
    };
    let means = format!("the node holds {owner} to this limit, so that enough is left for other owners");
    let problem =
        note(ProblemKind::TenantLimit, vec![node.to_owned()], describe(reached, node), &means, &fix.command);
    Problem {
        fixes: vec![fix],
        owner: Some(owner.clone()),
        topic: Some(reached.resource.to_string()),
        ..problem
    }
}
