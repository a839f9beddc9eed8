//! Start-first replacement: a copy's successor runs beside it on the same node, and takes over once it is
//! ready (docs/protocol.md, Successors). A bad version therefore takes nothing down, and a job with a single
//! task drops no requests.

use std::sync::Arc;

use ledger::UpdateState;
use model::{
    job::{Job, container::Source},
    obstacle::{Infeasible, Obstacle},
    task::{State, Successor, TaskSpec},
};

use crate::{
    intent::DesiredJob,
    plan::{PlannedOffer, copies::Copy},
    table::Table,
    view::Predecessor,
};

/// How the successor of a copy may start.
pub(crate) enum Start {
    /// After the copy has ended, here or elsewhere.
    StopFirst,
    Beside(Box<PlannedOffer>),
    /// The successor cannot start yet, for this reason. The copy keeps running.
    Later(Obstacle),
}

/// Returns the copy's successor if it may still take over.
pub(crate) fn on_trial<'a>(copy: &Copy<'a>) -> Option<&'a Successor> {
    copy.report.successor.as_ref().filter(|next| next.state != State::Failed)
}

/// Whether a requested restart may also use a successor. The job must opt in, because only a restart in place
/// keeps the volumes that the image alone declares, such as a database's.
pub(crate) fn may_restart(wanted: &DesiredJob) -> bool {
    wanted.job.as_ref().is_ok_and(|job| job.update.start_first == Some(true))
}

/// Decides how to replace a copy, and allocates the resources of a successor that runs beside it.
pub(crate) fn start(wanted: &DesiredJob, copy: &Copy<'_>, table: &mut Table, now_ms: u64) -> Start {
    let key = copy.report.key;
    let report = copy.report;
    let (Ok(settings), Ok(job), Ok(mut spec)) =
        (&wanted.job, wanted.job_of(key.index), wanted.spec(key.index))
    else {
        return Start::StopFirst;
    };
    if job.alloc.is_some() || report.alloc.is_some() {
        return Start::StopFirst;
    }
    let task = job.template(key.index);
    let chosen = settings.update.start_first;
    let is_safe = chosen == Some(true) || chosen.is_none() && is_safe(job, &spec, key.index);
    // Starting first gains nothing if the current copy is not serving.
    if !job.kind.is_service() || !is_safe || !copy.is_settled(false) || copy.node.is_being_emptied() {
        return Start::StopFirst;
    }
    let version = wanted.version(key.index);
    if let Some(refusal) = copy.node.refusal(key, version, spec.restart_at, now_ms) {
        return Start::Later(Obstacle::on(Infeasible::Refused(refusal.reason.clone()), &copy.node.name));
    }
    let Some(row) = table.row_of(copy.id) else { return Start::StopFirst };
    Predecessor::staying(report).pass_on(&mut spec);
    let demand = table.task_demand(job.band, task, &spec.request);
    // Two copies cannot share a port of the node, and a node without a network cannot take a second copy.
    if !demand.fixed_ports.is_empty() || table.network_obstacle(row, &demand).is_some() {
        return Start::StopFirst;
    }
    let is_open = table.rows[row].unavailable[demand.side].is_none()
        && job.allows(|label| copy.node.label(label))
        && wanted.unsupported_on(key.index, copy.node).is_none();
    let shortage = table.shortage(row, &demand);
    if is_open && shortage.is_none() {
        table.allocate(row, &demand);
        let offer = PlannedOffer::new(copy.id, key, version, Arc::new(spec));
        return Start::Beside(Box::new(PlannedOffer { beside: Some(report.generation), ..offer }));
    }
    // Never stop a serving copy for a version that has already failed beside it.
    let has_failed = report.successor.as_ref().is_some_and(|next| next.version == version);
    match shortage {
        Some(shortage) if chosen == Some(true) || has_failed => {
            Start::Later(Obstacle::on(shortage, &copy.node.name))
        }
        _ => Start::StopFirst,
    }
}

/// Whether two copies of the index can safely run at once, because the task uses nothing that must be
/// exclusive.
fn is_safe(job: &Job, spec: &TaskSpec, index: u32) -> bool {
    let mut volumes = spec.container.volumes.iter();
    let shares_data = volumes.any(|volume| !matches!(volume.source, Source::Tmpfs(_) | Source::Image(_)));
    !spec.ports.is_empty() && !shares_data && !job.overrides.contains_key(&index) && !spec.is_distinct()
}

/// Whether a successor on trial must be cancelled, because the index needs another version or restart, or its
/// copy must leave the node.
pub(crate) fn is_outdated(wanted: &DesiredJob, copy: &Copy<'_>, next: &Successor) -> bool {
    let index = copy.report.key.index;
    let paused = wanted.record.open_update().is_some_and(|update| update.state == UpdateState::Paused);
    copy.node.is_being_emptied()
        || next.version != wanted.version(index) && !paused
        || next.restart_at < wanted.restart_at(index)
}
