//! Chooses nodes for tasks that are on no node.

mod queue;
mod reserve;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    sync::Arc,
};

use model::{
    ids::{TaskKey, Uid},
    obstacle::{Infeasible, Obstacle},
};

use self::{queue::Waiting, reserve::Reservations};
use super::{
    Pending, Plan, PlannedOffer,
    constraints::{mirrors, volumes},
    disruption::DownCause,
    request::Request,
    settle::JobProgress,
};
use crate::{
    plan::constraints::max_per::Occupancy,
    search::{Nodes, Place},
    table::{Account, Demand, Undo},
    view::View,
    volume_affinity::Affinity,
};

/// Why a task gets no node.
type Reasons = Arc<Vec<Obstacle>>;

struct Chooser<'p, 'a> {
    view: &'a View,
    jobs: &'p mut [JobProgress<'a>],
    nodes: &'p mut Nodes,
    plan: &'p mut Plan,
    reservations: Reservations,
    /// The jobs that had a place for a task when the brake stopped them, by their position in `jobs`.
    braked: BTreeMap<usize, Reasons>,
}

/// One owner's part of a queue.
struct Owner<'q, 'a> {
    account: Account,
    waiting: &'q mut [Waiting],
    /// The position of the range that chooses next. `request` caches that range's request.
    next: usize,
    request: Option<Box<Request<'a>>>,
    turns_taken: u64,
}

/// An owner's claim to choose next. Turns compare field by field, and the lowest goes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    /// The bits of the dominant share. They sort like the share itself, because it is never negative.
    share: u64,
    batch: Option<Uid>,
    owner: usize,
}

/// Chooses a node for each missing task, or records why there is none. The highest priority chooses first
/// (PROTOCOL victim-priority). Within a priority, the owner with the smallest dominant share does
/// (PROTOCOL fair-share).
pub(super) fn choose(jobs: &mut [JobProgress<'_>], nodes: &mut Nodes, plan: &mut Plan) {
    let Some(view) = jobs.first().map(|now| now.cell.view) else { return };
    let mut all = queue::all_waiting(jobs);
    let mut chooser =
        Chooser { view, jobs, nodes, plan, reservations: Reservations::default(), braked: BTreeMap::new() };
    for of_priority in all.chunk_by_mut(|a, b| a.queue.priority == b.queue.priority) {
        // These tasks may use the room that is reserved for higher priorities, because they can be evicted from it.
        if !of_priority[0].band.is_prod() {
            chooser.reservations.end(&mut chooser.nodes.table);
        }
        for equals in of_priority.chunk_by_mut(|a, b| a.queue == b.queue) {
            chooser.serve(equals);
        }
    }
}

impl<'a> Chooser<'_, 'a> {
    /// Gives all tasks of one queue their turn.
    fn serve(&mut self, equals: &mut [Waiting]) {
        // The other owners' shares fall while room is being reserved, so a task must keep its turn until it fits.
        if let Some(first) = equals.iter_mut().find(|waiting| self.had_reservation(waiting)) {
            let account = self.account(first);
            self.take_turn(first, account, &mut None);
        }
        let mut owners = Vec::new();
        let mut turns = BinaryHeap::new();
        for waiting in equals.chunk_by_mut(|a, b| a.owner == b.owner) {
            let account = self.account(&waiting[0]);
            let mut owner = Owner { account, waiting, next: 0, request: None, turns_taken: 0 };
            if let Some(turn) = self.next_turn(&mut owner, owners.len()) {
                turns.push(Reverse(turn));
                owners.push(owner);
            }
        }
        while let Some(Reverse(turn)) = turns.pop() {
            let owner = &mut owners[turn.owner];
            self.take_turn(&mut owner.waiting[owner.next], owner.account, &mut owner.request);
            owner.turns_taken += 1;
            if let Some(next) = self.next_turn(owner, turn.owner) {
                turns.push(Reverse(next));
            }
        }
    }

    fn first_task(&self, waiting: &Waiting) -> TaskKey {
        self.jobs[waiting.at].wanted.task(waiting.indexes.start)
    }

    fn had_reservation(&self, waiting: &Waiting) -> bool {
        !self.view.reserved_for.is_empty() && self.view.reserved_for.contains(&self.first_task(waiting))
    }

    fn account(&mut self, waiting: &Waiting) -> Account {
        self.nodes.table.account(&self.jobs[waiting.at].wanted.key.owner, waiting.band)
    }

    /// Skips the ranges that are done, and returns the owner's next turn if any range is left.
    fn next_turn(&mut self, owner: &mut Owner<'_, 'a>, position: usize) -> Option<Turn> {
        while owner.waiting.get(owner.next)?.indexes.is_empty() {
            let at = owner.waiting[owner.next].at;
            owner.next += 1;
            owner.request = None;
            if owner.waiting.get(owner.next).is_none_or(|next| next.at != at) {
                // Free the spread early, because its size grows with the number of nodes.
                self.jobs[at].spread = None;
            }
        }
        let share = match self.view.skips_fairness {
            true => owner.turns_taken,
            false => self.nodes.table.dominant_share(owner.account).to_bits(),
        };
        Some(Turn { share, batch: owner.waiting[owner.next].batch, owner: position })
    }

    /// Places one task or a gang. If that fails, the whole range becomes pending: free capacity only shrinks
    /// while tasks choose, so the rest would fail too.
    fn take_turn(&mut self, waiting: &mut Waiting, account: Account, kept: &mut Option<Box<Request<'a>>>) {
        let placed = match waiting.is_gang {
            true => self.place_gang(waiting, account),
            false => self.place_first(waiting, account, kept),
        };
        if let Err(obstacles) = placed {
            if !waiting.has_ended {
                self.leave_pending(waiting, &obstacles);
            }
            waiting.indexes.start = waiting.indexes.end;
        }
    }

    fn leave_pending(&mut self, waiting: &Waiting, obstacles: &Reasons) {
        let first = self.first_task(waiting);
        let now = &mut self.jobs[waiting.at];
        // An update can make a task fit, but cannot bring back its data. Stopping a sibling could cost a quorum.
        let lacks_data = obstacles.iter().any(|obstacle| {
            matches!(obstacle.reason, Infeasible::VolumeUnavailable(_) | Infeasible::Handover(_))
        });
        let cause = if lacks_data { DownCause::Displaced } else { DownCause::Unplaced };
        for indexes in waiting.ranges(now) {
            now.down.add_all(indexes.clone(), cause);
            let pending = Pending { unknown: false, obstacles: obstacles.clone() };
            self.plan.pending.insert(first.uid, indexes, pending);
        }
        if self.view.skips_fairness || !waits_for_room(obstacles) {
            return;
        }
        self.plan.queue.push(first.uid);
        self.reservations.candidates.push(waiting.clone());
        if waiting.is_gang || self.had_reservation(waiting) {
            self.reserve_for_candidates();
        }
    }

    /// Places the first waiting index and removes it from the range. `kept` caches the range's request between
    /// calls.
    fn place_first(
        &mut self,
        waiting: &mut Waiting,
        account: Account,
        kept: &mut Option<Box<Request<'a>>>,
    ) -> Result<(), Reasons> {
        // After a mass loss, thousands of tasks wait for the brake. One search for each job is enough.
        if let Some(reasons) = self.braked.get(&waiting.at).filter(|_| self.is_like_siblings(waiting)) {
            return Err(reasons.clone());
        }
        let index = waiting.indexes.start;
        let mut request = match kept.take() {
            Some(request) => request,
            None => Box::new(self.request(waiting, index)?),
        };
        let Some(place) = self.find(waiting, index, &mut request) else {
            return Err(request.into_obstacles(self.nodes));
        };
        if let Err(reasons) = self.pass_brake(waiting, 1) {
            self.braked.insert(waiting.at, reasons.clone());
            return Err(reasons);
        }
        request.take(&place, &mut self.jobs[waiting.at], self.nodes);
        if !self.view.skips_fairness {
            self.nodes.table.charge(place.row, account, request.search.demand());
        }
        waiting.indexes.start += 1;
        // A task whose last copy has ended is offered only after its node has forgotten that copy. Until then it
        // just keeps its place.
        if !waiting.has_ended {
            self.jobs[waiting.at].down.add(index, DownCause::Ordered);
            let offer = self.offer(waiting, index, &mut request, place);
            self.plan.offers.push(offer);
        }
        *kept = Some(request);
        Ok(())
    }

    /// Whether the range is subject to the brake, and has no template or data of its own that could be its real obstacle.
    fn is_like_siblings(&self, waiting: &Waiting) -> bool {
        let JobProgress { cell, wanted, .. } = self.jobs[waiting.at];
        waiting.queue.is_new
            && wanted.record.open_update().is_none()
            && wanted.versions().all(|job| job.overrides.is_empty())
            && matches!(volumes::affinity(cell, wanted, waiting.indexes.start), Affinity::Anywhere)
    }

    fn request(&mut self, waiting: &Waiting, index: u32) -> Result<Request<'a>, Reasons> {
        let now = &mut self.jobs[waiting.at];
        let mut request = Request::new(now, index, None, self.nodes)?;
        // A gang cannot be measured before all its tasks have started.
        if waiting.queue.is_new && !waiting.is_gang {
            request.limit_unmeasured(now, &self.nodes.table);
        }
        Ok(request)
    }

    /// Finds a place for one index.
    fn find(&mut self, waiting: &Waiting, index: u32, request: &mut Request<'a>) -> Option<Place> {
        let view = self.view;
        let key = self.jobs[waiting.at].wanted.task(index);
        let destination = view.destinations.get(&key).and_then(|id| self.nodes.table.row_of(*id));
        if let Some(place) = destination.and_then(|row| request.on_row(row, None, self.nodes)) {
            return Some(place);
        }
        while let Some(place) = request.best(&mut self.jobs[waiting.at], self.nodes) {
            // Only batch tasks come in an endless stream, so a service never waits for a reservation.
            if waiting.batch.is_none() || self.may_overtake(request, place.row) {
                return Some(place);
            }
        }
        if waiting.is_gang {
            // A new attempt must not hold up a drain.
            return None;
        }
        if let Some(home) = mirrors::home(self.jobs[waiting.at].cell, key) {
            // The primary is needed until its handover, so the task may as well run there.
            let is_up = view.nodes.get(&home).is_some_and(|node| !node.is_shutting_down());
            let row = self.nodes.table.row_of(home).filter(|_| is_up)?;
            return request.on_row(row, Some(Infeasible::Draining), self.nodes);
        }
        let left = view.moving.get(&key).filter(|_| !view.preempted.contains(&key))?;
        let node = view.nodes.get(left)?;
        let left = self.nodes.table.row_of(*left).filter(|_| !node.is_overdue(view.wall_ms))?;
        request.on_row(left, Some(Infeasible::Draining), self.nodes)
    }

    /// Counts offers against the brake. A gang may overshoot, since it could never pass otherwise.
    fn pass_brake(&mut self, waiting: &Waiting, offers: u32) -> Result<(), Reasons> {
        let uid = self.jobs[waiting.at].wanted.uid();
        if let Some(brake) =
            self.view.brake.filter(|brake| waiting.queue.is_new && uid.index <= brake.applied)
        {
            if self.plan.braked_offers >= brake.left {
                let reason = Infeasible::Brake { nodes: brake.nodes, rate: brake.rate };
                return Err(Arc::new(Vec::from([Obstacle::everywhere(reason)])));
            }
            self.plan.braked_offers += offers;
        }
        Ok(())
    }

    fn offer(
        &mut self,
        waiting: &Waiting,
        index: u32,
        request: &mut Request<'a>,
        place: Place,
    ) -> PlannedOffer {
        let wanted = self.jobs[waiting.at].wanted;
        if request.spec.restart_at != wanted.restart_at(index) {
            Arc::make_mut(&mut request.spec).restart_at = wanted.restart_at(index);
        }
        let node = self.nodes.table.rows[place.row].id;
        PlannedOffer {
            remark: request.data_loss.clone(),
            alternatives: (!place.victims.is_empty())
                .then(|| alternatives(self.nodes.considered(&mut request.search))),
            victims: place.victims,
            ..PlannedOffer::new(node, wanted.task(index), wanted.version(index), request.spec.clone())
        }
    }
}

/// Whether the end of other tasks may remove these obstacles.
fn waits_for_room(obstacles: &[Obstacle]) -> bool {
    let mut lacks_room = false;
    for Obstacle { reason, .. } in obstacles {
        match reason {
            Infeasible::NoMatchingNode { .. } => return false,
            Infeasible::InsufficientResource { .. } => lacks_room |= !reason.is_permanent(),
            Infeasible::InsufficientPorts { .. } | Infeasible::ReservedForOther => lacks_room = true,
            _ => {}
        }
    }
    lacks_room
}

/// Describes the alternatives for a preemption's event. `considered` includes the chosen node.
fn alternatives(considered: usize) -> String {
    match considered.saturating_sub(1) {
        0 => "no other node can run it".into(),
        1 => "the other node had no room, and could not preempt fewer or lower-priority tasks".into(),
        others => format!(
            "the {others} other nodes had no room, and could not preempt fewer or lower-priority tasks"
        ),
    }
}

// Finds nodes for all tasks of a gang, or for none.

/// A task of a gang that has found a place.
struct Member {
    row: usize,
    demand: Demand,
    offer: PlannedOffer,
}

impl<'a> Chooser<'_, 'a> {
    /// Places all missing indexes of the job. If one does not fit, nothing is offered and nothing is preempted.
    fn place_gang(&mut self, waiting: &mut Waiting, account: Account) -> Result<(), Reasons> {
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
