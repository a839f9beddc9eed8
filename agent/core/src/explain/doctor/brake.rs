//! Reports when the brake is rate-limiting the replacement of lost tasks.

use model::fix::Action;
use wire::diagnosis::BrakeState;

use super::{Problem, ProblemKind, Severity};

pub(crate) fn brake(BrakeState { lost_nodes, rate, waiting_tasks }: BrakeState) -> Problem {
    let cause = format!(
        "the brake is on: {lost_nodes} nodes were lost at once; tasks that wait for it: {waiting_tasks}"
    );
    let effect = format!(
        "lost tasks are replaced at {rate} a second, since they may still run behind a network failure"
    );
    let problem = Problem::new(Severity::Waiting, ProblemKind::Brake, cause).with_fix(
        Action::covey(["cell", "set", "brake-rate=1000"]),
        "only if the nodes are really down, not just cut off",
    );
    Problem { effect, tasks: waiting_tasks as u32, ..problem }
}
