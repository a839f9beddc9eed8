//! Places tasks in allocs (docs/placement.md). Index i of a job runs in index i of its alloc set, so there is no
//! search: either the alloc can take the task or the task waits. The alloc itself is placed like any other
//! task.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use model::{
    change::growth,
    ids::{Generation, JobKey, NodeId},
    job::{Job, Kind},
    obstacle::{Infeasible, Obstacle, shortage_text},
    resources::Resources,
    task::{Report, State},
};

use super::{
    Pending, Plan, PlannedOffer,
    constraints::{mirrors::MirrorRules, volumes},
    copies::{Cell, Copy},
    disruption::DownCause,
    settle::JobProgress,
};
use crate::{
    intent::{DesiredJob, Verdict},
    table::Table,
    view::NodeView,
    volume_affinity::Affinity,
};

/// The resources still free in each alloc that this plan has considered.
type Rooms = BTreeMap<Generation, Resources>;

/// Offers the missing tasks of jobs in alloc sets. Services come first, so that a replaced task gets its
/// resources back. After that, higher priorities come first.
pub(super) fn place(jobs: &mut [JobProgress<'_>], table: &mut Table, plan: &mut Plan) {
    let mut queue = Vec::new();
    for (at, now) in jobs.iter().enumerate() {
        for indexes in &now.missing {
            let job = now.wanted.job_of(indexes.start).ok().filter(|job| job.alloc.is_some());
            queue.extend(job.map(|job| (job, at, indexes.clone())));
        }
    }
    queue.sort_by_key(|(job, ..)| (job.kind == Kind::Batch, Reverse(job.priority)));
    let mut rooms = Rooms::new();
    for (job, at, mut indexes) in queue {
        let now = &mut jobs[at];
        while !indexes.is_empty() {
            let (end, outcome) = match without_alloc(now, job, &indexes, plan) {
                Some((end, obstacles)) => (end, Err(obstacles)),
                None => (
                    indexes.start + 1,
                    offer(now, job, indexes.start, &mut rooms, table).map_err(|why| Vec::from([why])),
                ),
            };
            let alike = std::mem::replace(&mut indexes.start, end)..end;
            let is_stuck = outcome.as_ref().is_err_and(|all| all.iter().any(|why| !why.reason.is_passing()));
            now.down.add_all(alike.clone(), if is_stuck { DownCause::Unplaced } else { DownCause::Ordered });
            match outcome.map_err(Arc::new) {
                Ok(offer) => plan.offers.push(offer),
                Err(obstacles) => {
                    plan.pending.insert(now.wanted.uid(), alike, Pending { unknown: false, obstacles })
                }
            }
        }
    }
}

/// Drops the offers into allocs that this plan stops or preempts.
pub(super) fn drop_futile_offers(plan: &mut Plan) {
    let victims = plan.victims().map(|victim| victim.generation);
    let ending: BTreeSet<_> = plan.stops.iter().map(|stop| stop.generation).chain(victims).collect();
    plan.offers
        .retain(|offer| offer.spec.alloc.as_ref().is_none_or(|alloc| !ending.contains(&alloc.generation)));
}

/// Returns where a copy's successor will run, or why it cannot. Returns `None` if the job is not in an alloc
/// set.
pub(super) fn node_of_successor(
    now: &JobProgress<'_>,
    copy: &Copy<'_>,
    table: &mut Table,
) -> Option<Result<NodeId, Obstacle>> {
    let index = copy.report.key.index;
    let job = now.wanted.job_of(index).ok().filter(|job| job.alloc.is_some())?;
    Some(ready_alloc(now, job, index).and_then(|alloc| {
        fits(
            alloc.report,
            &free_in(alloc.node, alloc.report, Some(copy.report)),
            &job.template(index).request,
        )?;
        check_disk_image(now, job, index, alloc.id, table)?;
        // The successor may have the ports of the copy that it replaces.
        let released = table.row_of(copy.id).map(|row| (row, table.release(row, copy.report)));
        let reserved = reserve_network(job, index, alloc.id, table);
        if let Some((row, released)) = released {
            table.undo_release(row, &released);
        }
        reserved.map(|()| alloc.id)
    }))
}

/// Checks that the node of an alloc can hold the disk image that a task with mirrored volumes creates.
fn check_disk_image(
    now: &JobProgress<'_>,
    job: &Job,
    index: u32,
    node: NodeId,
    table: &Table,
) -> Result<(), Obstacle> {
    let Some(row) = table.row_of(node) else { return Ok(()) };
    let nothing = table.demand(job.band, &Resources::default());
    let obstacle = MirrorRules::new(now.cell, now.wanted, index).obstacle_to_image(table, row, &nothing);
    obstacle.map_or(Ok(()), |reason| Err(Obstacle::on(reason, &table.rows[row].name)))
}

/// Checks that the node of an alloc has the network that a task needs, and reserves the task's host ports.
fn reserve_network(job: &Job, index: u32, node: NodeId, table: &mut Table) -> Result<(), Obstacle> {
    let Some(row) = table.row_of(node) else { return Ok(()) };
    let demand = table.network_demand(job.band, job.template(index));
    if let Some(reason) = table.shortage(row, &demand) {
        return Err(Obstacle::on(reason, &table.rows[row].name));
    }
    table.allocate(row, &demand);
    Ok(())
}

/// Returns the additional node resources needed to update a copy in place to these limits.
///
/// # Errors
/// Fails if the copy's alloc is too small.
pub(super) fn growth_on_node(copy: &Copy<'_>, limit: &Resources) -> Result<Resources, Obstacle> {
    let Some(alloc) = copy.node.alloc_of(copy.report) else { return Ok(growth(&copy.report.request, limit)) };
    fits(alloc, &free_in(copy.node, alloc, Some(copy.report)), limit).map(|()| Resources::default())
}

fn alloc_obstacle(text: String) -> Obstacle {
    Obstacle::everywhere(Infeasible::Alloc(text))
}

/// The job's alloc set, if it has this index.
fn set_of<'a>(cell: Cell<'a>, owner: &str, job: &Job, index: u32) -> Result<&'a DesiredJob, Obstacle> {
    let key = JobKey { owner: owner.into(), name: job.alloc.clone().unwrap_or_default() };
    let name = &key.name;
    let set = cell.intent.jobs.get(&key).and_then(|set| Some((&**set, set.job.as_ref().ok()?)));
    Err(alloc_obstacle(match set.filter(|(_, allocs)| allocs.kind == Kind::Alloc) {
        None => format!("there is no alloc set {name}"),
        Some((set, _)) if set.record.stopped => format!("its alloc set {name} was stopped"),
        Some((_, allocs)) if allocs.band != job.band => {
            format!("its alloc set {name} has the band {}", allocs.band)
        }
        Some((_, allocs)) if index >= allocs.count => {
            format!("no free alloc: {name} has a count of {}", allocs.count)
        }
        Some((set, _)) => return Ok(set),
    }))
}

/// Checks whether the alloc of the first of these indexes is unplaced. If so, returns the end of the range of
/// indexes that share its obstacles, and those obstacles.
fn without_alloc(
    now: &JobProgress<'_>,
    job: &Job,
    indexes: &Range<u32>,
    plan: &Plan,
) -> Option<(u32, Vec<Obstacle>)> {
    let set = match set_of(now.cell, &now.wanted.key.owner, job, indexes.start) {
        Ok(set) => set,
        Err(obstacle) => return Some((indexes.end, Vec::from([obstacle]))),
    };
    let (end, pending) = plan.pending.range_with(&set.task(indexes.start))?;
    let is_moving =
        |why: &Obstacle| matches!(why.reason, Infeasible::Offered | Infeasible::StoppingCopy { .. });
    (!pending.obstacles.iter().any(is_moving)).then(|| {
        let own = |why| alloc_obstacle(format!("its alloc of {} has no place: {why}", set.key.name));
        (end.min(indexes.end), pending.obstacles.iter().map(own).collect())
    })
}

/// The alloc of an index, if it accepts tasks now.
fn ready_alloc<'a>(now: &JobProgress<'a>, job: &Job, index: u32) -> Result<Copy<'a>, Obstacle> {
    let set = set_of(now.cell, &now.wanted.key.owner, job, index)?;
    let name = || format!("{}/{index}", set.key.name);
    if set.verdict(index) != Verdict::Wanted {
        return Err(alloc_obstacle(format!("its alloc {} was stopped", name())));
    }
    let is_ready = |alloc: &Copy<'_>| {
        (alloc.report.state, alloc.report.band) == (State::Running, job.band)
            && !alloc.is_stopping()
            && !alloc.node.is_named_as_victim(alloc.report)
    };
    match now.cell.newest(now.cell.directory.locations(&set.key), set.task(index)).filter(is_ready) {
        Some(alloc) if alloc.node.is_worker() && !job.allows_workers() => {
            Err(alloc_obstacle(format!("it needs a full node, and its alloc {} is on a worker", name())))
        }
        Some(alloc) if alloc.is_connected() => match now.wanted.unsupported_on(index, alloc.node) {
            Some(reason) => Err(Obstacle::on(reason, &alloc.node.name)),
            None => Ok(alloc),
        },
        Some(alloc) => Err(Obstacle::on(Infeasible::Disconnected, &alloc.node.name)),
        None => Err(Obstacle::everywhere(Infeasible::AllocNotReady(name()))),
    }
}

/// Returns the resources that an alloc's tasks and open offers leave free, ignoring the copy `without`.
fn free_in(node: &NodeView, alloc: &Report, without: Option<&Report>) -> Resources {
    let mut free = alloc.request.clone();
    let tasks = node.tasks_in(alloc).filter(|task| without.is_none_or(|copy| copy.key != task.key));
    let offers = node.offers.values().filter(|offer| offer.alloc == Some(alloc.generation));
    tasks
        .map(|task| &task.request)
        .chain(offers.map(|offer| &offer.request))
        .for_each(|limit| free.sub(limit));
    free
}

fn fits(alloc: &Report, free: &Resources, limit: &Resources) -> Result<(), Obstacle> {
    let Some((resource, wanted, free)) = free.first_shortage(limit) else { return Ok(()) };
    Err(alloc_obstacle(format!(
        "{} in its alloc of {}",
        shortage_text(resource, wanted, free),
        alloc.job.name
    )))
}

fn offer(
    now: &JobProgress<'_>,
    job: &Job,
    index: u32,
    rooms: &mut Rooms,
    table: &mut Table,
) -> Result<PlannedOffer, Obstacle> {
    let Copy { id, node, report: alloc } = ready_alloc(now, job, index)?;
    let key = now.wanted.task(index);
    let version = now.wanted.version(index);
    let free = rooms.entry(alloc.generation).or_insert_with(|| free_in(node, alloc, None));
    fits(alloc, free, &job.template(index).request)?;
    let mut spec =
        now.wanted.spec(index).map_err(|why| Obstacle::everywhere(Infeasible::Job(why.message)))?;
    if let Some(refusal) = node.refusal(key, version, spec.restart_at, now.cell.view.now_ms) {
        return Err(Obstacle::on(Infeasible::Refused(refusal.reason.clone()), &node.name));
    }
    if !now.wanted.may_start_on(index, |label| node.label(label)) {
        return Err(Obstacle::on(Infeasible::OtherStage, &node.name));
    }
    let remark = match volumes::affinity(now.cell, now.wanted, index) {
        Affinity::Node(home, obstacle) if home != id => return Err(obstacle),
        Affinity::Wait(obstacle) => return Err(obstacle),
        Affinity::StartEmpty(remark) => Some(remark),
        Affinity::Node(..) | Affinity::Anywhere => None,
    };
    if volumes::renaming_nodes(now.cell, now.wanted, index).contains(&id) {
        return Err(Obstacle::on(Infeasible::RenamingVolumes, &node.name));
    }
    check_disk_image(now, job, index, id, table)?;
    reserve_network(job, index, id, table)?;
    free.sub(&spec.request);
    if let Some(link) = &mut spec.alloc {
        link.uid = alloc.key.uid;
        link.generation = alloc.generation;
    }
    Ok(PlannedOffer { remark, ..PlannedOffer::new(id, key, version, Arc::new(spec)) })
}
