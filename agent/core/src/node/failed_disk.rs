//! A node whose disk has failed (PROTOCOL failed-disk). It starts nothing, and keeps its records only in memory.
//!
//! The node stops no task by itself, because only the placer knows whether a task can run elsewhere.

use model::{
    mirror::{CopyReport, CopyState},
    task::{Report, State},
};

use super::{NodeCore, task::Task};

/// Why a task cannot run here, or cannot be trusted to work.
pub(super) const DISK_FAILED_REASON: &str = "its node's disk has failed";
/// Why the node's copies of mirrored volumes are unusable, and why it can hold no others.
const MIRROR_PROBLEM: &str = "the node's disk has failed";

impl NodeCore {
    /// Whether the disk has failed since the agent's start.
    pub fn has_failed_disk(&self) -> bool {
        self.config.node.disk_failed
    }

    pub(super) fn on_disk_failed(&mut self, error: &str) {
        self.set_info(|node| &mut node.disk_failed, true);
        let text =
            format!("its disk has failed ({error}): the node gives up its tasks and accepts no new ones");
        self.record_node_event("disk_failed", text);
        self.on_mirrors_changed(self.config.node.mirrors.clone(), None);
        self.dirty.extend(self.keys());
        self.reconcile_all();
    }

    /// A copy that nobody writes to does not notice that its disk has failed, so the node reports that for it.
    pub(super) fn on_mirrors_changed(&mut self, mut copies: Vec<CopyReport>, mut obstacle: Option<String>) {
        if self.has_failed_disk() {
            obstacle = Some(MIRROR_PROBLEM.to_owned());
            for copy in &mut copies {
                copy.state = CopyState::Failed;
                copy.problem = Some(MIRROR_PROBLEM.to_owned());
            }
        }
        self.set_info(|node| &mut node.mirrors, copies);
        self.set_info(|node| &mut node.mirror_obstacle, obstacle);
    }

    /// A task whose data is on the failed disk is unhealthy, whatever its own checks say.
    pub(super) fn note_failed_disk(&self, task: &Task, report: &mut Report) {
        let has_data = task.record.spec.container.waits_for_node();
        if self.has_failed_disk() && has_data && report.state == State::Running {
            report.healthy = Some(false);
            report.reason = Some(format!("{DISK_FAILED_REASON}, so it cannot write to its volumes"));
            report.symptom = None;
        }
    }
}
