//! Ends the copies of tasks whose mirrored volumes have gone to another node, or are about to.

use model::{
    change::Change,
    ids::TaskKey,
    obstacle::{Infeasible, Obstacle},
};

use super::{JobProgress, stop, withdraw};
use crate::plan::{
    Plan,
    constraints::mirrors::reason_to_leave,
    copies::{Copy, KeyCopies},
    disruption::DownCause,
};

/// An index that has a copy or an offer on a node that it must leave.
pub(super) struct Displaced {
    /// Why the index is pending. `None` if it has a copy in the right place too.
    pub(super) obstacle: Option<Obstacle>,
}

/// Whether the copy may be of a version that does not use the volumes yet. Its update replaces it, within the job's
/// disruption limit.
fn is_left_to_update(now: &JobProgress<'_>, copy: &Copy<'_>) -> bool {
    let key = copy.report.key;
    let mut holders = now.cell.intent.mirrors.of_task(key).flat_map(|mirrored| mirrored.mirror.holders());
    now.wanted.change(copy.report.version, key.index) == Change::Restart
        && holders.all(|node| node != copy.id)
}

/// Ends the displaced copies and offers of a task. This comes before generations are compared: a copy on a former
/// primary cannot write, so it must not win even if it is the newest.
pub(super) fn end(
    now: &mut JobProgress<'_>,
    key: TaskKey,
    here: &KeyCopies<'_>,
    plan: &mut Plan,
) -> Option<Displaced> {
    now.cell.intent.mirrors.of_task(key).next()?;
    let reason = |node| reason_to_leave(now.cell, now.wanted, key.index, node);
    let ending = |generation, node: &str| Some(Obstacle::on(Infeasible::StoppingCopy { generation }, node));
    let mut obstacle = None;
    let mut has_other = false;
    for copy in here.copies.iter().filter(|copy| !now.wanted.stays_finished(copy.report)) {
        match reason(copy.id).filter(|_| !is_left_to_update(now, copy)) {
            None => {
                has_other |= !copy.has_ended();
                continue;
            }
            Some(_) if copy.has_ended() => super::forget(copy, plan),
            Some(why) => stop(copy, &why, plan),
        }
        obstacle = ending(copy.report.generation, &copy.node.name);
    }
    for offered in &here.offers {
        if let Some(why) = reason(offered.id) {
            withdraw(key, offered, &why, plan);
            obstacle = ending(offered.offer.generation, &offered.node.name);
        }
    }
    let obstacle = obstacle?;
    now.down.add(key.index, DownCause::Ordered);
    Some(Displaced { obstacle: (!has_other).then_some(obstacle) })
}
