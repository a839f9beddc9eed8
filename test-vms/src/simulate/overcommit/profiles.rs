//! The usage profiles of a trace's jobs, from which the estimator starts new tasks.

use std::{collections::BTreeMap, sync::Arc};

use estimate::{CPU, JobProfile, MEMORY, PresentTask};

use super::trace::{NodeTrace, Sample};

/// The profiles by the job's name.
#[derive(Debug, Default)]
pub(super) struct Profiles<'a>(BTreeMap<&'a str, JobProfile>);

impl<'a> Profiles<'a> {
    /// Lists the tasks of the node's `at`-th time for the estimator. A task that has just arrived gets its job's profile.
    pub(super) fn present(&self, node: &NodeTrace, at: usize) -> Vec<PresentTask> {
        let before = at.checked_sub(1).map_or(&[][..], |last| node.at(last));
        let present = |sample: &Sample| {
            let task = Arc::clone(node.task(sample));
            let is_new = before.iter().all(|before| before.task != sample.task);
            let profile = if is_new { self.0.get(job(&task)) } else { None };
            let usual = profile.and_then(JobProfile::usual);
            PresentTask { task, limit: sample.limit.map(f64::from), usual }
        };
        node.at(at).iter().map(present).collect()
    }

    /// Adds the samples of the node's `at`-th time.
    pub(super) fn observe(&mut self, node: &'a NodeTrace, at: usize) {
        let now_ms = node.times_ms[at];
        let since_ms = at.checked_sub(1).map_or(0, |last| now_ms - node.times_ms[last]);
        for sample in node.at(at) {
            let profile = self.0.entry(job(node.task(sample))).or_default();
            profile.record_observed(now_ms, since_ms);
            profile.cpu.add(sample.usage[CPU].into(), since_ms.max(1) as f64 / 1000.0, now_ms);
            profile.memory.add(sample.usage[MEMORY].into(), 1.0, now_ms);
        }
    }
}

fn job(task: &str) -> &str {
    task.rsplit_once('/').map_or(task, |(job, _)| job)
}
