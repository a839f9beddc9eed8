//! A job's place in the queue for room, and the room that is reserved for it.

use alloc::{collections::BTreeSet, vec::Vec};

use model::{
    ids::Uid,
    obstacle::{Infeasible, Obstacle},
};

use crate::{
    intent::{DesiredJob, Intent},
    plan::Plan,
};

/// Returns what `covey why` adds to the obstacles of the job's pending tasks. The plan does not list these with
/// the tasks, because they change whenever another job starts a task.
pub(super) fn standing(intent: &Intent, plan: &Plan, wanted: &DesiredJob) -> Vec<Obstacle> {
    let reservations = plan.reservations.range(wanted.task(0)..=wanted.task(u32::MAX));
    let reservations = reservations.map(|(_, reservation)| reservation.clone());
    place(intent, plan, wanted).map(Obstacle::everywhere).into_iter().chain(reservations).collect()
}

/// The place of a batch job among the waiting jobs of its priority, unless it is the only one.
fn place(intent: &Intent, plan: &Plan, wanted: &DesiredJob) -> Option<Infeasible> {
    let priority_of = |uid: Uid| Some(intent.by_uid(uid)?.job.as_ref().ok()?.priority);
    let priority = priority_of(wanted.uid()).filter(|_| wanted.record.is_batch())?;
    let mut seen = BTreeSet::new();
    let mut queue = plan.queue.clone();
    queue.retain(|uid| priority_of(*uid) == Some(priority) && seen.insert(*uid));
    let place = queue.iter().position(|uid| *uid == wanted.uid())? + 1;
    (queue.len() > 1).then_some(Infeasible::InQueue { place, jobs: queue.len(), priority })
}
