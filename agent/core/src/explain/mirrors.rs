//! What users read about mirrored volumes, and the checks of the commands that act on them.

pub mod promotion;

use std::collections::BTreeSet;

use api::documents::mirrors::{MirrorState, MirrorStatus, TaskMirror};
use ledger::{Ledger, Mirror, Volumes};
use model::{
    error::Refusal,
    ids::{JobKey, NodeId},
    job::{Job, container::Source},
    mirror::{CopyState, MirrorId},
    util::text::list,
    volume::VolumeKey,
};
use placement::{
    intent::Intent,
    mirrors::{health, live_copy, misfit, node_name},
    view::{NodeStatus, View},
};
use wire::diagnosis::MirrorIssue;

use crate::place::PlacerCore;

/// How many tasks' mirrors a job's documents list.
const MAX_OF_JOB: usize = 100;
/// How many issues of each kind `covey cell doctor` names.
const MAX_ISSUES: usize = 10;

/// The name of the volumes that a task mounts. With `volumes_of`, they belong to another task.
pub fn holder(ledger: &Ledger, job: &JobKey, index: u32) -> VolumeKey {
    ledger.volumes_mounted_by(&job.base(), index)
}

/// Looks up the mirror of a task's volumes.
///
/// # Errors
/// The task has no mirrored volumes.
pub fn find<'a>(volumes: &'a Volumes, key: &VolumeKey) -> Result<&'a Mirror, Refusal> {
    volumes.get(key).and_then(|record| record.mirror.as_ref()).ok_or_else(|| not_mirrored(key))
}

/// The error for a command that needs mirrored volumes.
pub fn not_mirrored(key: &VolumeKey) -> Refusal {
    let hint = "`covey volume ls` lists the volumes; `copies = 2` in the job file mirrors one";
    Refusal::not_found(format_args!("{key} has no mirrored volumes"), hint)
}

/// Checks the target of `covey volume move`. The primary's own node is a valid target while there is a move to cancel.
///
/// # Errors
/// The volumes cannot leave their node at present, or the target cannot take them.
pub fn check_move(intent: &Intent, view: &View, key: &VolumeKey, to: NodeId) -> Result<(), Refusal> {
    let mirror = find(&intent.volumes, key)?;
    let target = node_name(view, to);
    if to == mirror.pair.primary {
        let message = format!("the primary of {key} is on {target} already");
        return mirror.move_to.map(drop).ok_or_else(|| Refusal::conflict(message, "name another node"));
    }
    let has_primary =
        live_copy(view, mirror.pair.primary, mirror.id).is_some_and(|copy| copy.state != CopyState::Failed);
    if !has_primary || mirror.pair.in_doubt {
        let message = format!(
            "a move needs a working primary, but the volumes are {}",
            status(mirror, intent, view).summary()
        );
        return Err(Refusal::conflict(message, &format!("`covey why {key}` shows what to do")));
    }
    if intent.mirrors.get(key).is_some_and(|mirrored| mirrored.is_pinned) {
        return Err(Refusal::invalid(format_args!(
            "a task that mounts the volumes of {key} cannot leave its node"
        )));
    }
    match misfit(intent, view, key, to) {
        Some(obstacle) => Err(Refusal::conflict(
            format_args!("{target} cannot take {key}: {}", obstacle.text()),
            "`covey node ls` shows the nodes' states, labels and free resources",
        )),
        None => Ok(()),
    }
}

/// The state of a mirror as a document.
pub fn status(mirror: &Mirror, intent: &Intent, view: &View) -> MirrorStatus {
    let health = health(mirror, intent, view);
    MirrorStatus {
        state: health.state.into(),
        primary: health.primary,
        secondary: health.secondary,
        resync_percent: health.resync_percent,
        size_bytes: health.size_bytes,
        used_percent: health.used_percent,
        reason: health.reason,
        cannot_grow: health.cannot_grow,
        moving_to: mirror.move_to.map(|node| node_name(view, node)),
        verified: mirror.verified.map(|last| crate::text::rfc3339(last.at_ms)),
        differing_bytes: health.differing_bytes,
    }
}

fn document(key: &VolumeKey, mirror: &Mirror, intent: &Intent, view: &View) -> TaskMirror {
    TaskMirror {
        owner: key.job.owner.clone(),
        job: key.job.name.clone(),
        index: key.index,
        status: status(mirror, intent, view),
    }
}

/// The mirrored volumes that a task mounts.
pub fn of_task(core: &PlacerCore, job: &JobKey, index: u32) -> Option<TaskMirror> {
    let (intent, view) = core.view()?;
    let ledger = core.ledger()?;
    let key = holder(&ledger, job, index);
    Some(document(&key, ledger.volumes.get(&key)?.mirror.as_ref()?, intent, view))
}

/// The mirrored volumes that a job's tasks own or share, starting with those that need attention.
pub fn of_job(core: &PlacerCore, job: &JobKey) -> Vec<TaskMirror> {
    let Some((intent, view)) = core.view() else { return Vec::new() };
    let templates = intent.jobs.get(job).into_iter().flat_map(|wanted| wanted.templates());
    let sharing = templates.filter(|task| task.container.volumes_of.is_some());
    let holders: BTreeSet<VolumeKey> = sharing.map(|task| task.container.volume_key(job, 0)).collect();
    let shared = holders
        .iter()
        .filter(|key| key.job != *job)
        .filter_map(|key| Some(document(key, intent.volumes.get(key)?.mirror.as_ref()?, intent, view)));
    let mut mirrors = worst_first(all_of_job(intent, view, job).into_iter().chain(shared));
    mirrors.truncate(MAX_OF_JOB);
    mirrors
}

pub(super) fn all_of_job(intent: &Intent, view: &View, job: &JobKey) -> Vec<TaskMirror> {
    worst_first(
        intent
            .volumes
            .of_job(job)
            .filter_map(|(key, record)| Some(document(key, record.mirror.as_ref()?, intent, view))),
    )
}

fn worst_first(mirrors: impl Iterator<Item = TaskMirror>) -> Vec<TaskMirror> {
    let mut mirrors: Vec<_> = mirrors.collect();
    mirrors.sort_by_key(|it| (!it.status.state.is(MirrorState::Degraded), it.status.is_healthy()));
    mirrors
}

/// What the placer contributes to `covey cell doctor`. Empty on other nodes.
pub fn issues(core: &PlacerCore) -> Vec<MirrorIssue> {
    let (Some(ledger), Some((intent, view))) = (core.ledger(), core.view()) else { return Vec::new() };
    let mirrors =
        worst_first(ledger.volumes.mirrors().map(|(key, mirror)| document(key, mirror, intent, view)));
    // Most cells have no mirrored volumes, and need not know which nodes could hold them.
    let needs_node = mirrors.iter().any(|it| it.status.state.is(MirrorState::Degraded));
    let mut unfit = Vec::new();
    let mut unknown = Vec::new();
    for (id, node) in view.nodes.iter().filter(|(_, node)| node.status == NodeStatus::Live) {
        let Some(info) = node.info.as_ref().filter(|_| !ledger.is_worker(*id)) else { continue };
        if needs_node && let Some(obstacle) = &info.mirror_obstacle {
            unfit.push(MirrorIssue::UnfitNode { node: node.name.clone(), obstacle: obstacle.clone() });
        }
        for copy in info.mirrors.iter().filter(|copy| !is_known(&ledger.volumes, *id, copy.id)) {
            unknown.push(MirrorIssue::UnknownCopy {
                node: node.name.clone(),
                id: copy.id,
                bytes: copy.bytes,
            });
        }
    }
    let unhealthy = mirrors.into_iter().filter(|it| !it.status.is_healthy());
    let unhealthy: Vec<_> = unhealthy.map(|it| MirrorIssue::Unhealthy(Box::new(it))).collect();
    [unhealthy, unfit, unknown].into_iter().flat_map(|issues| issues.into_iter().take(MAX_ISSUES)).collect()
}

fn is_known(volumes: &Volumes, node: NodeId, id: MirrorId) -> bool {
    let has_role =
        volumes.mirror(id).is_some_and(|(_, mirror)| mirror.holders().any(|holder| holder == node));
    has_role || volumes.is_discarded(node, id)
}

// What `covey run` says about a job with `copies = 2`.

/// A longer round trip slows down a database noticeably.
const MAX_ROUND_TRIP_US: u64 = 5_000;

/// The facts about a cell that limit what a mirror can promise.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    /// The number of nodes that are not workers.
    pub full_nodes: usize,
    /// The nodes that can hold a copy of the job's volumes.
    pub candidates: Vec<Candidate>,
}

/// A node that can hold a copy.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub name: String,
    /// The round trip from the placer, if it was measured. It is 0 for the placer itself.
    pub round_trip_us: Option<u64>,
    /// Whether the node already holds a copy.
    pub has_copy: bool,
}

/// Returns the notes for a job that has mirrored volumes.
pub fn warnings(job: &Job, topology: &Topology) -> Vec<String> {
    let all = [mirrored_along(job), too_few_nodes(topology), distance(&topology.candidates)];
    all.into_iter().flatten().map(|warning| format!("{}: {warning}", job.name)).collect()
}

fn mirrored_along(job: &Job) -> Option<String> {
    let mut names = BTreeSet::new();
    for task in job.templates().filter(|task| task.container.mirror_bytes().is_some()) {
        for volume in task.container.volumes.iter().filter(|volume| !volume.mirrored) {
            if let Source::Name(name) = &volume.source {
                names.insert(format!("`{name}`"));
            }
        }
    }
    let names = Vec::from_iter(names);
    (!names.is_empty()).then(|| {
        format!(
            "covey also mirrors {}, because all named volumes of a task share one disk image",
            list(&names)
        )
    })
}

fn too_few_nodes(topology: &Topology) -> Option<String> {
    match &topology.candidates[..] {
        [] => Some("no node can hold its mirrored volumes at present; `covey why` shows the reason".into()),
        [only] => Some(format!(
            "only {} can hold its mirrored volumes, so they have one copy and no failover until you add a node",
            only.name
        )),
        _ if topology.full_nodes == 2 => Some(
            "a cell of two nodes has one voter; if the voter fails, writes to mirrored volumes wait for \
             `covey cell recover --off`, so add a third node"
                .into(),
        ),
        _ => None,
    }
}

/// The placer only measures its own round trips. The one between two nodes lies between their difference and their sum.
fn distance(candidates: &[Candidate]) -> Option<String> {
    // Once the copies have their nodes, the distance to other nodes costs nothing.
    let is_placed = candidates.iter().filter(|node| node.has_copy).count() >= 2;
    let holders = candidates.iter().filter(|node| node.has_copy || !is_placed);
    let mut measured: Vec<_> = holders.filter_map(|node| Some((node.round_trip_us?, &node.name))).collect();
    measured.sort_unstable();
    let (far_us, far) = measured.pop()?;
    let (near_us, near) = *measured.first()?;
    let (next_us, next) = *measured.last()?;
    let round_trip = if far_us - near_us > MAX_ROUND_TRIP_US {
        format!("{near} and {far} takes at least {} ms", (far_us - near_us) / 1000)
    } else if far_us + next_us > MAX_ROUND_TRIP_US {
        format!("{next} and {far} may take up to {} ms", (far_us + next_us).div_ceil(1000))
    } else {
        return None;
    };
    Some(format!(
        "a round trip between {round_trip}; if they hold the two copies, each commit takes that much longer; \
         use `require` to keep the job on nodes that are close to each other"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(round_trips_us: &[u64]) -> Topology {
        let candidate = |(n, us): (usize, &u64)| Candidate {
            name: format!("n{n}"),
            round_trip_us: Some(*us),
            has_copy: false,
        };
        Topology {
            full_nodes: round_trips_us.len(),
            candidates: round_trips_us.iter().enumerate().map(candidate).collect(),
        }
    }

    #[test]
    fn a_mirror_in_a_cell_of_fewer_than_three_nodes_gets_a_warning() {
        assert!(too_few_nodes(&cell(&[0])).is_some_and(|text| text.contains("one copy")));
        assert!(too_few_nodes(&cell(&[0, 0])).is_some_and(|text| text.contains("recover")));
        assert_eq!(too_few_nodes(&cell(&[0, 0, 0])), None);
    }

    #[test]
    fn a_far_node_gets_no_warning_once_both_copies_are_elsewhere() {
        let warns = |holders: &[usize]| {
            let mut nodes = cell(&[0, 300, 80_000]).candidates;
            holders.iter().for_each(|at| nodes[*at].has_copy = true);
            distance(&nodes).is_some()
        };
        assert!(!warns(&[0, 1]));
        assert!(warns(&[0, 2]));
        assert!(warns(&[0]));
    }

    #[test]
    fn only_the_distance_between_possible_copies_gets_a_warning() {
        let warning = |round_trips_us: &[u64]| distance(&cell(round_trips_us).candidates);
        assert!(warning(&[0, 300, 8_000]).is_some_and(|text| text.contains("n0 and n2 takes at least 8 ms")));
        assert_eq!(warning(&[0, 5_000]), None);
        assert_eq!(warning(&[40_000]), None);
        assert!(warning(&[40_000, 40_300]).is_some_and(|text| text.contains("may take up to 81 ms")));
    }
}
