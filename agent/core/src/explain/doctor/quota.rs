//! Checks that the cell has enough capacity for its quotas.

use model::{
    obstacle::{format_amount, resource_name},
    resources::Resources,
};

use super::{Problem, ProblemKind, Severity};

/// Reports production quotas that exceed the cell's capacity, in which case even jobs within their quota may
/// not run.
pub(crate) fn unmet_promise(promised: &Resources, capacity: &Resources) -> Option<Problem> {
    let (name, promised, has) = capacity.first_shortage(promised)?;
    let promised = format_amount(name, promised);
    let has = format_amount(name, has);
    let name = resource_name(name);
    let text =
        format!("{name}: the quotas of production promise {promised}, and the nodes that respond have {has}");
    let effect = "jobs within their quota may have to wait".into();
    let problem = Problem { effect, ..Problem::new(Severity::Waiting, ProblemKind::Promised, text) };
    Some(problem.with_fix("covey user quota ls", "shows the quotas; lower them, or add nodes"))
}
