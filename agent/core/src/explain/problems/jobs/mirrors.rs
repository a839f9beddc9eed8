//! The problems of a job's mirrored volumes.

use api::documents::mirrors::MirrorState;
use model::{
    problem::{Problem, ProblemKind},
    util::text::counted,
};

use super::{Found, Job};
use crate::explain::{
    doctor::mirrors::{almost_full, state},
    mirrors::all_of_job,
};

impl Job<'_> {
    pub(super) fn mirror_problems(&self) -> [Option<Found>; 3] {
        let mirrors = all_of_job(self.census.intent(), self.view, self.key);
        // A resync counts too, so that an alert is resolved only when a failover is possible again.
        let out_of_sync = mirrors.iter().filter(|it| !it.status.state.is(MirrorState::InSync));
        [
            self.merge(ProblemKind::VolumeDegraded, out_of_sync.filter_map(state)),
            self.diverged(),
            self.merge(ProblemKind::VolumeFull, mirrors.iter().filter_map(almost_full)),
        ]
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
        Some(found.broken())
    }

    /// Makes one problem of the job from those of its tasks.
    fn merge(&self, kind: ProblemKind, mut of_tasks: impl Iterator<Item = Problem>) -> Option<Found> {
        let first = of_tasks.next()?;
        let others = of_tasks.count();
        let mut found = self.problem(kind, first.cause);
        if others > 0 {
            found.problem.cause += &format!("; likewise {}", counted(others, "more task"));
        }
        found.problem.index = first.index;
        found.problem.tasks = others as u32 + 1;
        found.problem.fixes = first.fixes;
        Some(found)
    }
}
