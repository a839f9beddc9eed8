//! Finds nodes for all tasks of a gang, or for none.

use std::sync::Arc;

use model::obstacle::{Infeasible, Obstacle};

use super::{Chooser, Reasons, queue::Waiting};
use crate::{
    plan::{PlannedOffer, constraints::max_per::Occupancy, disruption::DownCause, request::Request},
    table::{Account, Demand, Undo},
};

/// A task of a gang that has found a place.
struct Member {
    row: usize,
    demand: Demand,
    offer: PlannedOffer,
}

impl<'a> Chooser<'_, 'a> {
    /// Places all missing indexes of the job. If one does not fit, nothing is offered and nothing is preempted.
    pub(super) fn place_gang(&mut self, waiting: &mut Waiting, account: Account) -> Result<(), Reasons> {
        let placed_before = self.jobs[waiting.at].placed.len();
        let mut undo = Undo::default();
        let found = self.find_members(waiting, &mut undo);
        let now = &mut self.jobs[waiting.at];
        let members = match found {
            Ok(members) => members,
            Err(reasons) => {
                undo.roll_back(&mut self.nodes.table);
                now.placed.truncate(placed_before);
                now.occupancy = Occupancy::default();
                now.spread = None;
                return Err(reasons);
            }
        };
        for Member { row, demand, offer } in members {
            self.nodes.table.charge(row, account, &demand);
            now.down.add(offer.key.index, DownCause::Ordered);
            self.plan.offers.push(offer);
        }
        waiting.indexes.start = waiting.indexes.end;
        Ok(())
    }

    fn find_members(&mut self, waiting: &Waiting, undo: &mut Undo) -> Result<Vec<Member>, Reasons> {
        let mut members = Vec::new();
        for indexes in waiting.ranges(&self.jobs[waiting.at]) {
            let mut request = self.request(waiting, indexes.start)?;
            for index in indexes {
                let Some(place) = self.find(waiting, index, &mut request) else {
                    return Err(self.gang_obstacles(waiting, index, request, members.len() as u32));
                };
                let row = place.row;
                undo.save(&self.nodes.table, row);
                request.take(&place, &mut self.jobs[waiting.at], self.nodes);
                let offer = self.offer(waiting, index, &mut request, place);
                members.push(Member { row, demand: request.search.demand().clone(), offer });
            }
        }
        self.pass_brake(waiting, members.len() as u32)?;
        Ok(members)
    }

    /// Explains why `index` has found no place after `fitting` other tasks of its gang have.
    fn gang_obstacles(
        &mut self,
        waiting: &Waiting,
        index: u32,
        mut request: Request<'a>,
        fitting: u32,
    ) -> Reasons {
        let now = &self.jobs[waiting.at];
        let tasks: u32 = now.missing.iter().map(|indexes| indexes.end - indexes.start).sum();
        let mut reason = Infeasible::GangDoesNotFit { tasks, fitting };
        // A task with an override may be of any size, so assume that it fits.
        if let Ok(job) = now.wanted.job_of(index)
            && !job.overrides.contains_key(&index)
            && let Some(room) = self.nodes.room_if_empty(&mut request.search, job)
        {
            let most = room + job.overrides.len() as u64;
            if most < u64::from(tasks) {
                reason = Infeasible::GangTooLarge { tasks, most: most as u32 };
            }
        }
        let is_permanent = reason.is_permanent();
        let of_task = request.into_obstacles(self.nodes);
        let relevant = of_task.iter().filter(|obstacle| !is_permanent || obstacle.reason.is_permanent());
        let mut all = Vec::from([Obstacle::everywhere(reason)]);
        all.extend(relevant.cloned());
        Arc::new(all)
    }
}
