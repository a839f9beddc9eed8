//! The problems of a job's mirrored volumes.

use api::{
    documents::mirrors::{MirrorState, TaskMirror},
    observe::problems::ProblemKind,
};
use model::{job::quantity::format_bytes, util::text::counted};

use super::{Found, Job};
use crate::explain::mirrors::all_of_job;

impl Job<'_> {
    pub(super) fn mirror_problems(&self) -> [Option<Found>; 2] {
        let mirrors = all_of_job(self.census.intent(), self.view, self.key);
        [self.degraded(&mirrors), self.almost_full(&mirrors)]
    }

    /// A resync counts too, so that an alert is resolved only when a failover is possible again.
    fn degraded(&self, mirrors: &[TaskMirror]) -> Option<Found> {
        let affected: Vec<_> = mirrors.iter().filter(|it| !it.status.state.is(MirrorState::InSync)).collect();
        let state = format!("are {}", affected.first()?.status.summary());
        let mut found = self.volume_problem(ProblemKind::VolumeDegraded, &affected, &state)?;
        found.fix("covey volume ls", "shows the copies; there is no failover until they are in sync");
        Some(found)
    }

    fn almost_full(&self, mirrors: &[TaskMirror]) -> Option<Found> {
        let affected: Vec<_> = mirrors.iter().filter(|it| it.status.is_almost_full()).collect();
        let first = affected.first()?;
        let state =
            format!("use {} % of {}", first.status.used_percent?, format_bytes(first.status.size_bytes));
        let mut found = self.volume_problem(ProblemKind::VolumeFull, &affected, &state)?;
        found.fix(
            format!("covey volume show {}/{}", self.key, first.index),
            "shows the volumes; raise their `size` in the job file, or delete files",
        );
        Some(found)
    }

    /// `state` describes the first of the affected tasks.
    fn volume_problem(&self, kind: ProblemKind, affected: &[&TaskMirror], state: &str) -> Option<Found> {
        let (first, others) = affected.split_first()?;
        let mut found = self.problem(kind, format!("the volumes of {}/{} {state}", first.job, first.index));
        if !others.is_empty() {
            found.problem.cause += &format!("; likewise {}", counted(others.len(), "more task"));
        }
        found.problem.index = Some(first.index);
        found.problem.tasks = affected.len() as u32;
        Some(found)
    }
}
