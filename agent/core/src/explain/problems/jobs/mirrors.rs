//! The problems of a job's mirrored volumes.

use api::{
    documents::mirrors::{MirrorState, TaskMirror},
    observe::problems::{ProblemKind, ProblemSeverity},
};
use model::{job::quantity::format_bytes, util::text::counted};

use super::{Found, Job};
use crate::explain::mirrors::all_of_job;

impl Job<'_> {
    pub(super) fn mirror_problems(&self) -> [Option<Found>; 3] {
        let mirrors = all_of_job(self.census.intent(), self.view, self.key);
        [self.degraded(&mirrors), self.diverged(), self.almost_full(&mirrors)]
    }

    /// A resync counts too, so that an alert is resolved only when a failover is possible again.
    fn degraded(&self, mirrors: &[TaskMirror]) -> Option<Found> {
        let affected: Vec<_> = mirrors.iter().filter(|it| !it.status.state.is(MirrorState::InSync)).collect();
        let first = affected.first()?;
        let state = format!("are {}", first.status.summary());
        let mut found = self.volume_problem(ProblemKind::VolumeDegraded, &affected, &state)?;
        if first.status.differing_bytes.is_some() {
            found.fix(
                format!("covey volume verify {}/{} --repair", self.key, first.index),
                "overwrites the secondary; first check that the task's data is intact",
            );
        } else {
            found.fix("covey volume ls", "shows the copies; there is no failover until they are in sync");
        }
        Some(found)
    }

    /// PROTOCOL mirror-divergence
    fn diverged(&self) -> Option<Found> {
        let intent = self.census.intent();
        // This spares most jobs the search.
        self.census.wanted.templates().find_map(|task| task.container.mirror_bytes())?;
        let mut records = intent.volumes.mirrors().filter(|(_, mirror)| mirror.has_diverged);
        let (aside, from, node) = records.find_map(|(aside, _)| {
            let record = intent.volumes.get(aside)?;
            let from = record.set_aside_from.as_ref().filter(|from| from.job == *self.key)?;
            Some((aside, from, &record.node_name))
        })?;
        let cause = format!(
            "{}/{} lacks some acknowledged writes; they are in the copy {}/{} on {node}",
            from.job.name, from.index, aside.job.name, aside.index
        );
        let mut found = self.problem(ProblemKind::VolumeDiverged, cause);
        found.problem.index = Some(from.index);
        let has_reader = intent.jobs.contains_key(&aside.job);
        let steps = [
            has_reader.then(|| format!("covey stop {aside} --wait")),
            Some(format!("covey stop {from} --wait")),
            intent.volumes.get(from).map(|_| format!("covey volume start-empty {from}")),
            Some(format!("covey volume rename {aside} {from}")),
            Some(format!("covey restart {from}")),
        ];
        let steps: Vec<String> = steps.into_iter().flatten().collect();
        found.fix(steps.join(" && "), "continues with that copy, and sets the present data aside");
        found.fix(format!("covey volume rm {aside}"), "deletes that copy, if you do not need its data");
        Some(Found { severity: ProblemSeverity::Broken, ..found })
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
