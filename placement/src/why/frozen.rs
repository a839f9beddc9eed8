//! Fixes for tasks and updates that are waiting because the cell is frozen.

use model::obstacle::{FrozenStep, Infeasible, Obstacle};

use super::{Fix, fixes::Question};

pub(super) fn fixes(question: &Question<'_>, obstacles: &[Obstacle]) -> Vec<Fix> {
    let waits = |step| obstacles.iter().any(|why| why.reason == Infeasible::Frozen(step));
    let wanted = question.wanted;
    let name = question.name;
    let mut all = Vec::new();
    if let Some(index) = question.index.filter(|_| waits(FrozenStep::Placement)) {
        let restart = question.try_restart(index, "places this task in spite of the freeze");
        all.extend(restart.filter(|_| question.rest.pending.contains_key(&wanted.task(index))));
    }
    if waits(FrozenStep::Update) && wanted.record.update_waits_for_thaw() {
        all.push(Fix::new(
            format!("covey job resume {name}"),
            "lets this update continue in spite of the freeze",
            1,
        ));
    }
    if obstacles.iter().any(|why| matches!(why.reason, Infeasible::Frozen(_))) {
        all.push(Fix::new("covey cell thaw", "ends the freeze for all jobs; only admins may", 9));
    }
    all
}
