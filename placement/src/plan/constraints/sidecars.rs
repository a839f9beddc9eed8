//! Keeps sidecars on the node of their main task, which is index 0 of the job in `sidecar_of`.

use model::{
    ids::JobKey,
    job::container::SharedNamespace,
    obstacle::{Infeasible, Obstacle},
    task::State,
};

use crate::plan::copies::{Cell, Copy};
use crate::{
    intent::{DesiredJob, Verdict},
    volume_affinity::Affinity,
};

fn main_job(wanted: &DesiredJob, index: u32) -> Option<JobKey> {
    wanted.template(index)?.container.main_job(&wanted.key)
}

fn main_copy<'a>(cell: Cell<'a>, job: &JobKey) -> Option<Copy<'a>> {
    let main = cell.intent.jobs.get(job)?;
    cell.newest(cell.directory.locations(job), main.task(0)).filter(|copy| !copy.is_stopping())
}

/// Returns an obstacle if the index is a sidecar whose main task has no node.
pub(in crate::plan) fn without_main(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> Option<Infeasible> {
    let job = main_job(wanted, index).filter(|job| main_copy(cell, job).is_none())?;
    let is_coming = cell.intent.jobs.get(&job).is_some_and(|main| main.verdict(0) == Verdict::Wanted);
    Some(match is_coming {
        true => Infeasible::Dependency { job: job.name },
        false => Infeasible::NoMainTask { job: job.name },
    })
}

/// Narrows `own`, the affinity that results from the volumes of an index. A sidecar follows its main task, and a
/// main task without data follows the data of its sidecars.
pub(in crate::plan) fn narrow(cell: Cell<'_>, wanted: &DesiredJob, index: u32, own: Affinity) -> Affinity {
    let Some(job) = main_job(wanted, index) else {
        return match own {
            Affinity::Anywhere => data_of_sidecars(cell, wanted).unwrap_or(Affinity::Anywhere),
            own => own,
        };
    };
    let Some(main) = main_copy(cell, &job) else {
        return Affinity::Wait(Obstacle::everywhere(Infeasible::Dependency { job: job.name }));
    };
    match own {
        Affinity::Node(home, obstacle) if home != main.id => Affinity::Wait(obstacle),
        Affinity::Anywhere | Affinity::StartEmpty(_) => {
            Affinity::Node(main.id, Obstacle::on(Infeasible::Sidecar { job: job.name }, &main.node.name))
        }
        own => own,
    }
}

fn data_of_sidecars(cell: Cell<'_>, wanted: &DesiredJob) -> Option<Affinity> {
    // The indexes of a larger job are placed as one range, and would all end up on that node.
    if !wanted.job.as_ref().is_ok_and(|job| job.count == 1) {
        return None;
    }
    cell.intent.volumes.of_owner(&wanted.key.owner).find_map(|(key, record)| {
        let sidecar = cell.intent.jobs.get(&key.job)?;
        let container = &sidecar.template(key.index)?.container;
        let is_tied = container.sidecar_of.as_ref() == Some(&wanted.key.name)
            && container.waits_for_node()
            && sidecar.verdict(key.index) == Verdict::Wanted;
        is_tied.then(|| {
            let reason = Infeasible::VolumeOfSidecar { job: key.job.name.clone() };
            Affinity::Node(record.copy.node, Obstacle::on(reason, &record.node_name))
        })
    })
}

/// Whether the copy is a sidecar that waits in vain, because its main task is now on another node.
pub(in crate::plan) fn is_left_behind(cell: Cell<'_>, wanted: &DesiredJob, copy: &Copy<'_>) -> bool {
    if copy.report.state != State::Starting || wanted.is_system() {
        return false;
    }
    let main = main_job(wanted, copy.report.key.index).and_then(|job| main_copy(cell, &job));
    main.is_some_and(|main| main.id != copy.id)
}

/// Whether a successor could never become ready beside the old copy. That of a sidecar would find its ports in
/// use, and that of a main task would wait for the ports that its sidecars open.
pub(in crate::plan) fn must_stop_first(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> bool {
    if main_job(wanted, index).is_some() {
        return true;
    }
    let mut tasks = cell.intent.jobs_of(&wanted.key.owner).filter_map(|job| job.template(0));
    index == 0
        && tasks.any(|task| {
            task.container.sidecar_of.as_ref() == Some(&wanted.key.name)
                && task.container.share.contains(&SharedNamespace::Network)
        })
}
