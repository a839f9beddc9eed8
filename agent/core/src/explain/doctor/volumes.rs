//! Findings about tasks that are waiting for an unavailable volume.

use model::volume::UnavailableVolume;

use super::{Problem, ProblemKind, Severity};

pub(super) fn unavailable(volume: &UnavailableVolume) -> Problem {
    let cause = format!("{} waits for data: {volume}", volume.key);
    Problem {
        nodes: vec![volume.node.clone()],
        effect: "the task is not started on another node, because it would have an empty volume there".into(),
        fixes: volume.ways_out(),
        ..Problem::new(Severity::Broken, ProblemKind::VolumeUnavailable, cause)
    }
}
