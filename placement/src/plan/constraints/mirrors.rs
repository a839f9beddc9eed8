//! Keeps tasks on the primary of their mirrored volumes, and other tasks out of the room that mirrors need.

use std::collections::BTreeSet;

use model::{
    ids::{NodeId, TaskKey},
    job::Band,
    mirror::CopyState,
    obstacle::{Infeasible, Obstacle},
    resources::DISK,
};

use super::volumes;
use crate::plan::copies::{Cell, Copy};
use crate::{
    intent::{DesiredJob, Mirrored},
    mirrors::{drain_obstacle, image_bytes_on, live_copy, live_node, node_name, reserved_on},
    table::{Demand, PROD, Table},
    volume_affinity::Affinity,
};

/// The mirrors that take the task along when their primary changes.
fn followed_by<'a>(cell: Cell<'a>, task: TaskKey) -> impl Iterator<Item = &'a Mirrored> {
    cell.intent.mirrors.of_task(task).filter(|mirrored| !mirrored.is_pinned)
}

/// The node of the primary that the task follows, if that node is live.
pub(in crate::plan) fn home(cell: Cell<'_>, task: TaskKey) -> Option<NodeId> {
    followed_by(cell, task)
        .map(|it| it.mirror.pair.primary)
        .find(|node| live_node(cell.view, *node).is_some())
}

/// Whether a copy of the task on this node is not where a primary is, or soon will not be. What happens to it
/// depends on other nodes and jobs, so its index must stay open.
pub(in crate::plan) fn is_unsettled(cell: Cell<'_>, task: TaskKey, node: NodeId) -> bool {
    cell.intent
        .mirrors
        .of_task(task)
        .any(|it| it.mirror.handing_over || it.mirror.pair.primary != node || has_unusable_primary(cell, it))
}

/// Whether the primary has gone back in time, or its copy is incomplete.
fn has_unusable_primary(cell: Cell<'_>, mirrored: &Mirrored) -> bool {
    let mirror = &mirrored.mirror;
    let copy = live_copy(cell.view, mirror.pair.primary, mirror.id);
    copy.is_some_and(|copy| copy.is_behind || copy.state == CopyState::Failed && !copy.consistent)
}

/// Why the index must not run on this node any more (PROTOCOL mirror-fencing, mirror-handover).
pub(in crate::plan) fn reason_to_leave(
    cell: Cell<'_>,
    wanted: &DesiredJob,
    index: u32,
    node: NodeId,
) -> Option<String> {
    let task = wanted.task(index);
    if !is_unsettled(cell, task, node) {
        return None;
    }
    let name = |id| node_name(cell.view, id);
    let Some(own) = cell.intent.mirrors.of_task(task).find(|mirrored| mirrored.is_mounted_by(task)) else {
        return match volumes::affinity(cell, wanted, index) {
            Affinity::Node(home, _) if home != node => {
                Some(format!("it follows mirrored volumes to {}", name(home)))
            }
            _ => None,
        };
    };
    let pair = &own.mirror.pair;
    if pair.primary == node && has_unusable_primary(cell, own) {
        // The task could never start there. While it is pending, `covey why` offers the ways out.
        return Some(format!("the copy of its volumes on {} is unusable", name(node)));
    }
    if pair.primary == node {
        let target = pair.secondary.filter(|_| own.mirror.handing_over)?;
        return Some(format!("its volumes are handed over to {}", name(target)));
    }
    // A recovery may have lost the promotion of this node, and a restore may have put newer volumes there.
    let may_be_right = pair.in_doubt
        || matches!(volumes::affinity(cell, wanted, index), Affinity::Node(home, _) if home == node);
    (!may_be_right).then(|| format!("the primary of its volumes is now on {}", name(pair.primary)))
}

/// Returns an obstacle if the copy can leave its drained node only through a handover.
pub(in crate::plan) fn awaited_handover(cell: Cell<'_>, copy: &Copy<'_>) -> Option<Obstacle> {
    let mut mirrors = followed_by(cell, copy.report.key);
    let mirrored = mirrors.find(|it| copy.is_drained() && it.mirror.pair.primary == copy.id)?;
    Some(drain_obstacle(mirrored, cell.intent, cell.view))
}

/// The size of the disk image that the start of this index creates, or 0 if it creates none.
pub(in crate::plan) fn new_image_bytes(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> u64 {
    let Some(task) = wanted.template(index) else { return 0 };
    let is_new = |_: &u64| cell.intent.mirrors.get(&task.container.volume_key(&wanted.key, index)).is_none();
    task.container.mirror_bytes().filter(is_new).unwrap_or(0)
}

/// What mirrors ask of the node of a new task (PROTOCOL mirror-placement).
#[derive(Clone, Copy)]
pub(in crate::plan) struct MirrorRules<'a> {
    cell: Cell<'a>,
    task: TaskKey,
    new_image_bytes: u64,
}

impl<'a> MirrorRules<'a> {
    pub(in crate::plan) fn new(cell: Cell<'a>, wanted: &DesiredJob, index: u32) -> MirrorRules<'a> {
        let tenants = volumes::is_alloc_set(wanted).then(|| volumes::jobs_in_alloc_set(cell, wanted));
        let sizes =
            tenants.into_iter().flatten().chain([wanted]).map(|job| new_image_bytes(cell, job, index));
        MirrorRules { cell, task: wanted.task(index), new_image_bytes: sizes.fold(0, u64::saturating_add) }
    }

    /// Why the row cannot get the task's new disk image.
    pub(in crate::plan) fn obstacle_to_image(
        &self,
        table: &Table,
        row: usize,
        demand: &Demand,
    ) -> Option<Infeasible> {
        let bytes = Some(self.new_image_bytes).filter(|bytes| *bytes > 0)?;
        let id = table.rows[row].id;
        let node = self.cell.view.nodes.get(&id)?;
        if let Some(why) = node.mirror_obstacle() {
            return Some(Infeasible::CannotMirror(why.into()));
        }
        let at = disk_column(table, row)?;
        let live = node.tasks.values().filter(|copy| copy.state.holds_resources()).map(|copy| copy.key);
        let others: BTreeSet<TaskKey> =
            live.chain(node.offers.keys().copied()).filter(|task| *task != self.task).collect();
        let coming = others.iter().filter_map(|task| {
            Some(new_image_bytes(self.cell, self.cell.intent.by_uid(task.uid)?, task.index))
        });
        let needed = coming.chain([image_bytes_on(self.cell.intent, id)]).fold(bytes, u64::saturating_add);
        (left_after(table, row, at, demand) < needed).then_some(Infeasible::NoRoomForDiskImage { bytes })
    }

    /// Returns an obstacle if the task would take the room of disk images, or the room that is kept for a failover.
    pub(in crate::plan) fn obstacle_to_task(
        &self,
        table: &Table,
        row: usize,
        demand: &Demand,
    ) -> Option<Infeasible> {
        let Cell { intent, view, .. } = self.cell;
        let id = table.rows[row].id;
        // A task that is being replaced was stopped on the assumption that it gets its place back.
        if intent.mirrors.on_node(id).next().is_none() || view.moving.get(&self.task) == Some(&id) {
            return None;
        }
        // Lower bands may use the room, because the node takes it back from them.
        let node = view.nodes.get(&id).filter(|_| demand.side == PROD);
        let mut kept = node.map(|node| reserved_on(intent, id, node, None)).unwrap_or_default();
        kept.increase(DISK, image_bytes_on(intent, id));
        let takes_it = demand
            .asked()
            .any(|(at, _)| left_after(table, row, at, demand) < kept.get(&table.columns[at].name));
        takes_it.then_some(Infeasible::ReservedForMirrors)
    }

    /// Counts the task's new disk image for the rest of this plan.
    pub(in crate::plan) fn take(&self, table: &mut Table, row: usize) {
        if self.new_image_bytes > 0 && disk_column(table, row).is_some() {
            let image = table.demand(Band::Production, &[(DISK, self.new_image_bytes)].into_iter().collect());
            table.allocate(row, &image);
        }
    }
}

/// The column of disk space, unless the row's node has not measured its disk.
fn disk_column(table: &Table, row: usize) -> Option<usize> {
    table.columns.iter().position(|column| column.name == DISK && column.capacity[row] > 0)
}

fn left_after(table: &Table, row: usize, at: usize, demand: &Demand) -> u64 {
    (table.columns[at].free[demand.side][row] - demand.amounts[at]).max(0) as u64
}
