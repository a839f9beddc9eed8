//! A job's place in the queue for room, and the room that is reserved for it.

use std::collections::BTreeSet;

use ledger::Command;
use model::{
    ids::Uid,
    obstacle::{Infeasible, Obstacle},
};

use super::{Fix, fixes::Question, room::holders};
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

impl Question<'_> {
    /// Suggests waiting if only batch tasks, which end by themselves, are in the way of a batch task.
    pub(super) fn wait_for_turn(&self, index: u32) -> Option<Fix> {
        let key = self.wanted.task(index);
        let job = self.wanted.job.as_deref().ok().filter(|_| self.wanted.record.is_batch())?;
        let lacks_room = |obstacle: &Obstacle| match obstacle.reason {
            Infeasible::InsufficientResource { .. } => !obstacle.reason.is_permanent(),
            Infeasible::GangDoesNotFit { .. } | Infeasible::ReservedForOther => true,
            _ => false,
        };
        if !self.rest.pending.lacks_place(&key) || !self.rest.obstacles_of(key).iter().any(lacks_room) {
            return None;
        }

        // No task ends by itself in a forecast, so stop the other batch jobs that run or wait.
        let running = self.cell.view.nodes.values().flat_map(holders).map(|copy| copy.key.uid);
        let rivals: BTreeSet<Uid> = running.chain(self.rest.queue.iter().copied()).collect();
        let mut cell = self.cell.clone();
        for other in rivals.into_iter().filter_map(|uid| self.cell.intent.by_uid(uid)) {
            if other.record.is_batch() && !other.record.is_ended() && other.uid() != key.uid {
                let stop = Command::Stop { job: other.key.clone(), index: None };
                cell.ledger.try_command(cell.view.wall_ms, stop).ok()?;
            }
        }
        cell.intent = Intent::read(&cell.ledger, &cell.intent);
        let rest = cell.settle(self.has_time, |_| ())?;

        // The task can also take the place of an equal task of its own job, unless volumes tie it to a node.
        let mut copies = cell.view.nodes.values().filter(|node| !node.draining).flat_map(holders);
        let follows_own = copies.any(|copy| {
            copy.key.uid == key.uid && core::ptr::eq(job.template(copy.key.index), job.template(index))
        });
        let will_start = !rest.pending.contains_key(&key) || (follows_own && !job.gang && !job.keeps_data());
        will_start
            .then(|| Fix::advice("wait: it starts by itself when the batch tasks ahead of it have finished"))
    }
}
