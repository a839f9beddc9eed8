//! Mirrored volumes (`copies = 2`).

use api::documents::mirrors::{CopyPromoted, MirrorState, MirrorStatus, TaskMirror, VolumesVerified};

use crate::output::{full_name, optional, printable, table::paragraph, text, units::bytes};

/// `covey why` and `covey show` describe at most this many tasks' volumes.
const MAX_DESCRIBED: usize = 5;

/// The state in a table cell.
pub(super) fn short_state(status: &MirrorStatus) -> String {
    match status.state.known() {
        Some(MirrorState::InSync) => "in sync".to_owned(),
        Some(MirrorState::Resyncing) => format!("resyncing {} %", status.resync_percent.unwrap_or(0)),
        _ => text(&status.state),
    }
}

/// A sentence about the volumes of one task.
pub(super) fn sentence(task: &str, status: &MirrorStatus) -> String {
    let mut sentence = format!("the volumes of {task} are {}", status.summary());
    if let Some(used) = status.used_percent.filter(|_| status.is_almost_full()) {
        sentence += &format!("; they use {used} % of {}", bytes(status.size_bytes));
    }
    if status.is_full() {
        sentence += "; they are full, so writes fail: raise their `size` and deploy again, or delete files";
    }
    sentence.extend(status.moving_to.iter().map(|node| format!("; they are moving to {node}")));
    paragraph(&printable(&sentence))
}

/// Describes the volumes of a job's first few tasks.
pub(crate) fn describe(mirrors: &[TaskMirror]) -> String {
    let mut lines: String =
        mirrors.iter().take(MAX_DESCRIBED).map(|it| sentence(&task(it), &it.status)).collect();
    if mirrors.len() > MAX_DESCRIBED {
        lines.push_str("`covey volume ls` shows the volumes of the other tasks\n");
    }
    lines
}

fn task(mirror: &TaskMirror) -> String {
    full_name(&mirror.owner, &mirror.job, Some(mirror.index))
}

/// The result of `volume verify`.
pub(crate) fn verified(done: &VolumesVerified) -> String {
    let task = task(&done.mirror);
    let status = &done.mirror.status;
    let copies = format!(
        "the copies of {task} on {} and {}",
        text(&status.primary),
        optional(status.secondary.as_ref())
    );
    let size = bytes(status.size_bytes);
    if done.identical {
        return paragraph(&format!("{copies} are identical ({size})"));
    }
    let next = if done.repairing {
        "covey is overwriting the secondary with the primary's data; `covey volume ls` shows the progress"
    } else {
        "nothing was changed, because covey cannot tell which copy is damaged; if the task's data is intact, \
         add --repair to overwrite the secondary"
    };
    paragraph(&format!("{copies} differ in {} of {size}", bytes(done.differing_bytes))) + &paragraph(next)
}

/// The result of `volume promote`.
pub(crate) fn promoted(done: &CopyPromoted) -> String {
    let task = full_name(&done.owner, &done.job, Some(done.index));
    let mut lines = format!("the copy on {} is now the primary of {task}\n", text(&done.node));
    lines.extend(done.loss.iter().map(|loss| paragraph(&format!("note: {}", printable(loss)))));
    lines
}

#[cfg(test)]
mod tests {
    use api::documents::{List, node::NodeState, volumes::Volumes};

    use super::*;

    fn listed(status: MirrorStatus) -> String {
        let mirror = Some(MirrorStatus { primary: "n1".into(), secondary: Some("n2".into()), ..status });
        let item = Volumes {
            node: "n1".into(),
            state: NodeState::Alive.into(),
            unreported: true,
            mirror,
            ..Volumes::default()
        };
        crate::output::volumes(&List { items: vec![item], ..List::default() })
    }

    #[test]
    fn long_node_names_do_not_make_the_list_too_wide() {
        let secondary = Some("b".repeat(40));
        let mirror =
            Some(MirrorStatus { state: MirrorState::InSync.into(), secondary, ..MirrorStatus::default() });
        let item =
            Volumes { node: "a".repeat(40), state: NodeState::Alive.into(), mirror, ..Volumes::default() };
        let shown = crate::output::volumes(&List { items: vec![item], ..List::default() });
        assert!(shown.lines().all(|line| line.len() <= 100) && shown.contains("in sync"), "{shown}");
    }

    #[test]
    fn the_list_shows_the_progress_of_a_resync_and_why_a_mirror_is_degraded() {
        let state = MirrorState::Resyncing.into();
        let shown = listed(MirrorStatus { state, resync_percent: Some(42), ..MirrorStatus::default() });
        assert!(shown.contains("resyncing 42 %") && !shown.contains("missing"), "{shown}");
        let state = MirrorState::Degraded.into();
        let shown =
            listed(MirrorStatus { state, reason: Some("n2 is gone".into()), ..MirrorStatus::default() });
        assert!(shown.contains("are degraded: n2 is gone"), "{shown}");
    }
}
