//! Fixes for what waits because the cell is frozen.

use alloc::{format, string::String, vec::Vec};

use super::{Fix, fixes::Question};
use crate::{
    ledger::Command,
    obstacle::{FrozenStep, Infeasible, Obstacle},
};

pub(super) fn fixes(question: &Question<'_>, obstacles: &[Obstacle]) -> Vec<Fix> {
    let waits = |step| obstacles.iter().any(|why| why.reason == Infeasible::Frozen(step));
    let fix = |command: String, text: &str, cost| Fix { command, text: text.into(), cost };
    let (wanted, name, mut all) = (question.wanted, question.name, Vec::new());
    if let Some(index) = question.index.filter(|_| waits(FrozenStep::Placement)) {
        let key = wanted.task(index);
        let after = question.after([Command::Restart { job: wanted.key.clone(), index: Some(index) }]);
        if question.rest.pending.contains_key(&key)
            && after.is_some_and(|after| !after.rest.pending.contains_key(&key))
        {
            all.push(fix(
                format!("covey restart {name}/{index}"),
                "places this task in spite of the freeze",
                1,
            ));
        }
    }
    if waits(FrozenStep::Update) && wanted.record.update_waits_for_thaw() {
        all.push(fix(format!("covey resume {name}"), "lets this update go on in spite of the freeze", 1));
    }
    if obstacles.iter().any(|why| matches!(why.reason, Infeasible::Frozen(_))) {
        all.push(fix("covey thaw".into(), "ends the freeze for all jobs; only admins may", 9));
    }
    all
}
