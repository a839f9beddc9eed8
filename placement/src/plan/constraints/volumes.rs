//! Applies volume affinity to the indexes of a job. An alloc goes where the data of its tasks is.

use std::{collections::BTreeSet, ops::Range};

use model::{
    ids::{JobKey, NodeId},
    job::Kind,
    obstacle::{Infeasible, Obstacle},
};

use super::sidecars;
use crate::plan::copies::Cell;
use crate::{
    intent::DesiredJob,
    view::NodeStatus,
    volume_affinity::{Affinity, KnownVolumes},
};

/// Where an index may start.
pub(in crate::plan) fn affinity(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> Affinity {
    if !is_alloc_set(wanted) {
        return sidecars::narrow(cell, wanted, index, task_affinity(cell, wanted, index));
    }
    let mut tasks = jobs_in_alloc_set(cell, wanted).map(|job| task_affinity(cell, job, index));
    let follows = |affinity: &Affinity| match affinity {
        Affinity::Node(..) => true,
        Affinity::Wait(obstacle) => {
            matches!(obstacle.reason, Infeasible::VolumeUnavailable(_) | Infeasible::Handover(_))
        }
        Affinity::Anywhere | Affinity::StartEmpty(_) => false,
    };
    tasks.find(follows).unwrap_or(Affinity::Anywhere)
}

fn task_affinity(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> Affinity {
    let container = wanted.template(index).map(|task| &task.container);
    let Some(container) = container.filter(|container| container.kept_volumes().next().is_some()) else {
        return Affinity::Anywhere;
    };
    let key = container.volume_key(&wanted.key, index);
    let nodes = cell.directory.volumes.get((key.job.to_string(), key.index));
    let mirrored = cell.intent.mirrors.get(&key);
    if let Some(why) = mirrored.and_then(|it| crate::mirrors::reason_to_delay(it, cell.intent, cell.view)) {
        return Affinity::Wait(Obstacle::everywhere(Infeasible::Handover(why)));
    }
    match KnownVolumes::new(&key, &cell.intent.volumes, cell.view, nodes).affinity(container, mirrored) {
        // Only one task chooses the node of shared volumes (PROTOCOL shared-volumes).
        Affinity::Anywhere | Affinity::StartEmpty(_)
            if (key.job != wanted.key.base() || key.index != index)
                && !chooses_for(cell, wanted, &key.job) =>
        {
            Affinity::Wait(Obstacle::everywhere(Infeasible::After { job: key.job.name }))
        }
        affinity => affinity,
    }
}

/// Whether `wanted` chooses the node for the volumes of `holder`, which starts no task that could do so (PROTOCOL one-off).
fn chooses_for(cell: Cell<'_>, wanted: &DesiredJob, holder: &JobKey) -> bool {
    wanted.record.stored().is_one_off()
        && cell.intent.jobs.get(holder).is_none_or(|holder| {
            holder.record.is_ended() || holder.record.queued || holder.record.count() == 0
        })
}

/// The nodes that must first rename volumes that used to be those of this index. The task would mount the old data there.
pub(in crate::plan) fn renaming_nodes(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> Vec<NodeId> {
    let Some(task) = wanted.template(index).filter(|_| !cell.intent.volumes.is_empty()) else {
        return Vec::new();
    };
    cell.intent.volumes.renaming_nodes(&task.container.volume_key(&wanted.key, index)).collect()
}

/// Returns an obstacle while the node may still have the index's volumes under an earlier name, or still be
/// running the task that used them.
pub(in crate::plan) fn being_renamed(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> Option<Obstacle> {
    let container = &wanted.template(index)?.container;
    container.kept_volumes().next()?;
    let key = container.volume_key(&wanted.key, index);
    let record = cell.intent.volumes.get(&key).filter(|record| record.renaming)?;
    let node = cell.view.nodes.get(&record.copy.node).filter(|node| node.status != NodeStatus::Gone)?;
    Some(Obstacle::on(Infeasible::RenamingVolumes, &node.name))
}

/// Returns the indexes that have volumes somewhere, and so must be placed individually.
pub(in crate::plan) fn indexes_with_data(
    cell: Cell<'_>,
    wanted: &DesiredJob,
    indexes: &Range<u32>,
) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    let tenants = is_alloc_set(wanted).then(|| jobs_in_alloc_set(cell, wanted));
    for job in tenants.into_iter().flatten().chain([wanted]) {
        let holder = job.key.base();
        let name = holder.to_string();
        let reported = cell.directory.volumes.range((name.clone(), indexes.start)..=(name, indexes.end - 1));
        found.extend(reported.map(|((_, index), _)| *index));
        found.extend(cell.intent.volumes.indexes(&holder).filter(|index| indexes.contains(index)));
    }
    found
}

pub(in crate::plan) fn is_alloc_set(wanted: &DesiredJob) -> bool {
    wanted.job.as_ref().is_ok_and(|job| job.kind == Kind::Alloc)
}

/// The jobs that run in an alloc set.
pub(in crate::plan) fn jobs_in_alloc_set<'a>(
    cell: Cell<'a>,
    set: &'a DesiredJob,
) -> impl Iterator<Item = &'a DesiredJob> {
    cell.intent.jobs_of(&set.key.owner).filter(|wanted| {
        !wanted.record.is_ended()
            && wanted.job.as_ref().is_ok_and(|job| job.alloc.as_ref() == Some(&set.key.name))
    })
}
