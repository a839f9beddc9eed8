//! Findings about mirrored volumes.

use api::documents::mirrors::{MirrorState, TaskMirror};
use model::job::quantity::format_bytes;
use model::{
    fix::{CellVerb, JobVerb},
    ids::JobKey,
};
use wire::diagnosis::MirrorIssue;

use super::{Problem, ProblemKind, Severity, note};

pub(super) fn findings(issue: &MirrorIssue) -> Vec<Problem> {
    match issue {
        MirrorIssue::Unhealthy(mirror) => state(mirror).into_iter().chain(almost_full(mirror)).collect(),
        MirrorIssue::UnfitNode { node, obstacle } => vec![note(
            ProblemKind::CannotMirror,
            vec![node.clone()],
            format!("{node} cannot hold copies of mirrored volumes: {obstacle}"),
            "the volumes that lack a second copy cannot get one on this node",
            "a node needs loop devices, FUSE, e2fsprogs and the mesh, and its agent must run as root",
        )],
        MirrorIssue::UnknownCopy { node, id, bytes } => vec![note(
            ProblemKind::UnknownCopy,
            vec![node.clone()],
            format!(
                "{node} has a copy of mirrored volumes that no task uses: {id} ({})",
                format_bytes(*bytes)
            ),
            "covey keeps the copy, because it may have data that exists nowhere else, for example after a recovery",
            &format!(
                "the ext4 disk image is in mirrors/{id} in the node's data directory; \
                 if this note persists and you do not need the data, delete that directory and restart the agent"
            ),
        )],
    }
}

/// Reports mirrored volumes that cannot fail over.
pub(crate) fn state(mirror: &TaskMirror) -> Option<Problem> {
    let TaskMirror { owner, job, index, status } = mirror;
    let mut problem = Problem {
        nodes: [&status.primary].into_iter().chain(&status.secondary).cloned().collect(),
        effect: "the task cannot fail over until two copies are in sync".into(),
        ..about(mirror, ProblemKind::VolumeDegraded, &format!("are {}", status.summary()))
    };
    match status.state.known()? {
        MirrorState::Degraded if status.differing_bytes.is_some() => {
            problem.effect = "one of the disks has damaged its copy, and covey cannot tell which".into();
            let key = JobKey { owner: owner.clone(), name: job.clone() };
            let verify = |options: &[&str]| JobVerb::VerifyVolumes.with_options(&key, *index, options);
            let problem = problem.with_fix(verify(&[]), "compares the copies again, and changes nothing");
            return Some(problem.with_fix(
                verify(&["--repair"]),
                "overwrites the secondary, which may be the intact copy; first check that the task's data is intact",
            ));
        }
        MirrorState::Degraded if status.secondary.is_some() => {
            problem.hint = format!(
                "bring back or repair the node, or free space on it; `covey why {owner}/{job}` shows whether the task runs"
            );
        }
        MirrorState::Degraded => {
            problem.hint = "add a node that can run the task, or make room on one".into()
        }
        MirrorState::Resyncing => {
            problem.severity = Severity::Note;
            problem.kind = ProblemKind::VolumeResyncing;
        }
        MirrorState::InSync if status.reason.is_some() => {
            let means = "both copies have all data, but the volumes may be unable to fail over or to grow";
            let hint = "make room on a node that lacks it, or lower a `size` that does not fit; \
                        if an agent lacks a capability, grant it and restart that agent; covey then tries again";
            return Some(note(ProblemKind::VolumeProblem, problem.nodes, problem.cause, means, hint));
        }
        MirrorState::InSync => return None,
    }
    Some(
        problem
            .with_fix(CellVerb::ListVolumes, "shows the copies; there is no failover until they are in sync"),
    )
}

/// Reports mirrored volumes that will soon be full.
pub(crate) fn almost_full(mirror: &TaskMirror) -> Option<Problem> {
    let status = &mirror.status;
    let used = status.used_percent.filter(|_| status.is_almost_full())?;
    // `size_bytes` is the size that the job asks for.
    let (size, advice) = match status.cannot_grow {
        true => ("their old size".to_owned(), "remove what keeps them from growing"),
        false => (format_bytes(status.size_bytes), "raise their `size` in the job file"),
    };
    let (severity, state) = match status.is_full() {
        true => (Severity::Broken, format!("are full: they use {used} % of {size}")),
        false => (Severity::Waiting, format!("use {used} % of {size}")),
    };
    let obstacle = status.reason.as_ref().filter(|_| status.cannot_grow);
    let state = state + &obstacle.map(|reason| format!("; {reason}")).unwrap_or_default();
    let problem = Problem {
        severity,
        nodes: vec![status.primary.clone()],
        effect: "the task's writes fail when the volumes are full".into(),
        ..about(mirror, ProblemKind::VolumeFull, &state)
    };
    Some(problem.with_fix(CellVerb::ListVolumes, format!("shows the volumes; {advice}, or delete files")))
}

fn about(TaskMirror { owner, job, index, .. }: &TaskMirror, kind: ProblemKind, state: &str) -> Problem {
    let cause = format!("the volumes of {owner}/{job}/{index} {state}");
    Problem { index: Some(*index), ..Problem::new(Severity::Waiting, kind, cause) }
}
