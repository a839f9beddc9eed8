//! Until one task of a new version has passed its watch period, at most one index of the job runs that
//! version anywhere in the cell (PROTOCOL release-first, numbered-steps, watch-on-node, untried-version).
//! Promoting the first stage lifts this limit.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::event::RunId;
use model::{
    change::Change,
    ids::{Generation, JobKey, NodeId, TaskKey, Uid, Version},
    job::update::Stage,
    task::Report,
};
use placement::intent::{DesiredJob, Intent, Verdict};

use super::{super::machine::Machine, CheckResult};

#[derive(Default)]
pub(in super::super) struct FirstTask {
    /// The versions for which a node has reported that a task passed its watch period.
    watched: BTreeSet<(Uid, Version)>,
    promoted: BTreeSet<JobKey>,
    /// The copies that were told to stop because their task was no longer wanted.
    unwanted: BTreeSet<(TaskKey, Generation)>,
    on: BTreeMap<NodeId, Vec<(RunId, Version)>>,
}

impl FirstTask {
    pub(in super::super) fn reported(&mut self, reports: &[Report]) {
        let watched = reports.iter().filter(|report| report.watched);
        self.watched.extend(watched.map(|report| (report.key.uid, report.version)));
    }

    /// Records that a user has promoted an update of the job. The check cannot tell which update the request
    /// applies to.
    pub(in super::super) fn promoted(&mut self, job: &JobKey) {
        self.promoted.insert(job.clone());
    }

    /// Records that the placer stops a copy whose task is no longer wanted. The stop is final (PROTOCOL
    /// final-stop), so the copy does not count again if the job is scaled up before the stop arrives.
    pub(super) fn stops_unwanted(&mut self, key: TaskKey, generation: Generation) {
        self.unwanted.insert((key, generation));
    }

    /// Checks the jobs that run on a machine. `given_up` returns whether a run is on a node that was
    /// considered lost.
    pub(super) fn check_machine(
        &mut self,
        id: NodeId,
        machine: &Machine,
        intent: &Intent,
        given_up: impl Fn(NodeId, RunId) -> bool,
    ) -> CheckResult {
        let here: Vec<_> = machine.living().map(|(run, container)| (run, container.version)).collect();
        if self.on.get(&id) == Some(&here) {
            return Ok(());
        }
        let jobs: BTreeSet<Uid> = here.iter().map(|(run, _)| run.key.uid).collect();
        self.on.insert(id, here);
        jobs.into_iter().filter_map(|uid| intent.by_uid(uid)).try_for_each(|job| self.check(job, &given_up))
    }

    fn check(&self, job: &DesiredJob, given_up: &impl Fn(NodeId, RunId) -> bool) -> CheckResult {
        let Some(update) = job.record.open_update().filter(|update| update.stage == 0) else { return Ok(()) };
        let stages = job.job.as_ref().map_or(&[][..], |job| &job.update.stages);
        let one_first = matches!(stages.first(), Some(Stage::Tasks(_) | Stage::Label { .. }));
        if !one_first || self.promoted.contains(&job.key) || self.watched.contains(&(job.uid(), update.to)) {
            return Ok(());
        }
        let runs =
            self.on.iter().flat_map(|(id, here)| here.iter().map(|(run, version)| (*id, *run, *version)));
        let new = runs.filter(|(id, run, version)| {
            (run.key.uid, *version) == (job.uid(), update.to)
                && job.verdict(run.key.index) == Verdict::Wanted
                && !self.unwanted.contains(&(run.key, run.generation))
                && job.update_change(run.key.index) == Some(Change::Restart)
                && !given_up(*id, *run)
        });
        let new: BTreeMap<u32, (NodeId, RunId)> =
            new.map(|(id, run, _)| (run.key.index, (id, run))).collect();
        match new.len() {
            0 | 1 => Ok(()),
            _ => Err(format!("{} runs untried version {} as {new:?}: {update:?}", job.key, update.to.number)
                .into()),
        }
    }
}
