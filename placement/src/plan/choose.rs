//! Chooses nodes for tasks that are on no node.

use alloc::{boxed::Box, collections::VecDeque, format, string::String, sync::Arc, vec::Vec};
use core::{cmp::Reverse, ops::Range};

use model::obstacle::{Infeasible, Obstacle};

use super::{Pending, Plan, PlannedOffer, disruption::DownCause, request::Request, settle::JobProgress};
use crate::search::Nodes;

/// A range of equivalent indexes of one job that need to be placed.
struct Waiting {
    /// The sort key: the priority, then whether the tasks are new. Replaced tasks go first so that they get
    /// their place back, as do tasks of system jobs, which have no choice of node.
    order: (Reverse<u32>, bool),
    /// The job's position in the list of open jobs.
    at: usize,
    indexes: Range<u32>,
    /// The last copy has ended, and its node still has the record.
    has_ended: bool,
}

/// Chooses a node for each missing task, or records why there is none. The highest priority chooses first
/// (PROTOCOL victim-priority). Within a priority, owners take turns task by task, so that one owner's large
/// job does not delay the others.
pub(super) fn choose(jobs: &mut [JobProgress<'_>], nodes: &mut Nodes, plan: &mut Plan) {
    for equals in queue(jobs).chunk_by_mut(|a, b| a.order == b.order) {
        let owner = |waiting: &Waiting| &jobs[waiting.at].wanted.key.owner;
        let mut turns: VecDeque<_> =
            equals.chunk_by_mut(|a, b| owner(a) == owner(b)).map(|all| (all, None)).collect();
        while let Some((all, mut request)) = turns.pop_front() {
            let waiting = &mut all[0];
            let now = &mut jobs[waiting.at];
            if let Err(obstacles) = place_first(waiting, &mut request, now, nodes, plan) {
                // Free capacity only shrinks during this loop, so the rest of the range would fail too.
                let indexes = core::mem::take(&mut waiting.indexes);
                if !waiting.has_ended {
                    now.down.add_all(indexes.clone(), DownCause::Unplaced);
                    plan.pending.insert(now.wanted.uid(), indexes, Pending { unknown: false, obstacles });
                }
            }
            if !waiting.indexes.is_empty() {
                turns.push_back((all, request));
                continue;
            }
            if all.get(1).is_none_or(|next| next.at != all[0].at) {
                // Free the spread early, because its size grows with the number of nodes.
                now.spread = None;
            }
            if all.len() > 1 {
                turns.push_back((&mut all[1..], None));
            }
        }
    }
}

/// Returns everything that needs to be placed, sorted by `order`, owner, job and index.
fn queue(jobs: &[JobProgress<'_>]) -> Vec<Waiting> {
    let mut queue = Vec::new();
    for (at, now) in jobs.iter().enumerate() {
        let ended = now.ended.iter().map(|index| (*index..index + 1, true));
        for (indexes, has_ended) in now.missing.iter().map(|indexes| (indexes.clone(), false)).chain(ended) {
            let Ok(job) = now.wanted.job_of(indexes.start) else { continue };
            if job.alloc.is_some() {
                continue;
            }
            let is_new = !has_ended && !now.cell.view.moving.contains_key(&now.wanted.task(indexes.start));
            let is_new = is_new && now.wanted.node_of(indexes.start).is_none();
            queue.push(Waiting { order: (Reverse(job.priority), is_new), at, indexes, has_ended });
        }
    }
    queue.sort_by_key(|waiting| waiting.order);
    queue
}

/// Places the first waiting index and removes it from the range. `kept` caches the range's request between
/// calls.
fn place_first<'a>(
    waiting: &mut Waiting,
    kept: &mut Option<Box<Request<'a>>>,
    now: &mut JobProgress<'a>,
    nodes: &mut Nodes,
    plan: &mut Plan,
) -> Result<(), Arc<Vec<Obstacle>>> {
    let wanted = now.wanted;
    let index = waiting.indexes.start;
    let key = wanted.task(index);
    let mut request = match kept.take() {
        Some(request) => request,
        None => {
            let mut request = Request::new(now, index, None, nodes)?;
            let (_, is_new) = waiting.order;
            if is_new {
                request.limit_unmeasured(now, &nodes.table);
            }
            Box::new(request)
        }
    };
    let view = now.cell.view;
    let destination = view.destinations.get(&key).and_then(|id| nodes.table.row_of(*id));
    let reserved = destination.and_then(|row| request.on_row(row, None, nodes));
    let place = reserved.or_else(|| request.best(now, nodes)).or_else(|| {
        let (left, node) =
            view.nodes.get_key_value(view.moving.get(&key).filter(|_| !view.preempted.contains(&key))?)?;
        let left = nodes.table.row_of(*left).filter(|_| !node.is_overdue(view.wall_ms))?;
        request.on_row(left, Some(Infeasible::Draining), nodes)
    });
    let Some(place) = place else { return Err(request.into_obstacles(nodes)) };
    if let Some(brake) = view.brake.filter(|brake| waiting.order.1 && key.uid.index <= brake.applied) {
        if plan.braked_offers >= brake.left {
            let reason = Infeasible::Brake { nodes: brake.nodes, rate: brake.rate };
            return Err(Arc::new(Vec::from([Obstacle::everywhere(reason)])));
        }
        plan.braked_offers += 1;
    }
    request.take(&place, now, nodes);
    waiting.indexes.start += 1;
    // A task whose last copy has ended is offered only after its node has forgotten that copy. Until then its
    // place is just reserved.
    if !waiting.has_ended {
        if request.spec.restart_at != wanted.restart_at(index) {
            Arc::make_mut(&mut request.spec).restart_at = wanted.restart_at(index);
        }
        now.down.add(index, DownCause::Ordered);
        let node = nodes.table.rows[place.row].id;
        plan.offers.push(PlannedOffer {
            remark: request.data_loss.clone(),
            alternatives: (!place.victims.is_empty())
                .then(|| alternatives(nodes.considered(&mut request.search))),
            victims: place.victims,
            ..PlannedOffer::new(node, key, wanted.version(index), request.spec.clone())
        });
    }
    *kept = Some(request);
    Ok(())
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
