//! Findings about mirrored volumes.

use api::documents::mirrors::{MirrorState, TaskMirror};
use model::job::quantity::format_bytes;
use wire::diagnosis::MirrorIssue;

use super::{Finding, finding, note};

pub(super) fn findings(issue: &MirrorIssue) -> Vec<Finding> {
    match issue {
        MirrorIssue::Unhealthy(mirror) => state(mirror).into_iter().chain(almost_full(mirror)).collect(),
        MirrorIssue::UnfitNode { node, obstacle } => vec![note(
            "cannot_mirror",
            vec![node.clone()],
            format!("{node} cannot hold copies of mirrored volumes: {obstacle}"),
            "the volumes that lack a second copy cannot get one on this node",
            "a node needs loop devices, FUSE, e2fsprogs and the mesh, and its agent must run as root",
        )],
        MirrorIssue::UnknownCopy { node, id, bytes } => vec![note(
            "unknown_copy",
            vec![node.clone()],
            format!(
                "{node} has a copy of mirrored volumes that no task uses: {id} ({})",
                format_bytes(*bytes)
            ),
            "covey keeps the copy, because it may have data that exists nowhere else, for example after a recovery",
            &format!(
                "the ext4 disk image is in mirrors/{id} in the node's data directory; \
                 if this note persists and you do not need the data, delete that directory"
            ),
        )],
    }
}

fn state(mirror: &TaskMirror) -> Option<Finding> {
    let TaskMirror { owner, job, index, status } = mirror;
    let nodes = [&status.primary].into_iter().chain(&status.secondary).cloned().collect();
    let text = format!("the volumes of {owner}/{job}/{index} are {}", status.summary());
    let no_failover = "the task cannot fail over until two copies are in sync";
    match status.state.known()? {
        MirrorState::Degraded if status.differing_bytes.is_some() => {
            let means = "one of the disks has damaged its copy, and covey cannot tell which";
            let hint = format!(
                "check the task's data; if it is intact, run `covey volume verify {owner}/{job}/{index} --repair`"
            );
            Some(finding("volume_degraded", nodes, text, means, &hint))
        }
        MirrorState::Degraded => {
            let hint = match status.secondary {
                Some(_) => format!(
                    "bring back or repair the node; `covey why {owner}/{job}` shows whether the task runs"
                ),
                None => "add a node that can run the task, or make room on one".to_owned(),
            };
            Some(finding("volume_degraded", nodes, text, no_failover, &hint))
        }
        MirrorState::Resyncing => {
            Some(note("volume_resyncing", nodes, text, no_failover, "`covey volume ls` shows the progress"))
        }
        MirrorState::InSync => status.reason.is_some().then(|| {
            let means = "both copies have all data, but the volumes may be unable to fail over or to grow";
            let hint = "make room on a node that lacks it, or lower a `size` that does not fit; \
                        if an agent lacks a capability, grant it and restart that agent; covey then tries again";
            note("volume_problem", nodes, text, means, hint)
        }),
    }
}

fn almost_full(mirror: &TaskMirror) -> Option<Finding> {
    let TaskMirror { owner, job, index, status } = mirror;
    let used = status.used_percent.filter(|_| status.is_almost_full())?;
    Some(finding(
        "volume_full",
        vec![status.primary.clone()],
        format!("the volumes of {owner}/{job}/{index} use {used} % of {}", format_bytes(status.size_bytes)),
        "the task's writes fail when the volumes are full",
        "raise the volume's `size` in the job file, or delete files",
    ))
}
