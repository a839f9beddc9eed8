//! Looks for what is wrong with the node's tasks although they run.

use agent_core::fair;
use api::documents::mirrors::ALMOST_FULL_PERCENT;
use tokio::task::spawn_blocking;
use wire::diagnosis::JobIssue;

use super::Examiner;

/// The maximum number of issues in a diagnosis. The owners of the jobs share it.
const MAX_ISSUES: usize = 64;

pub(super) async fn issues(examiner: &Examiner) -> Vec<JobIssue> {
    let sized = examiner.node.read(|core| core.sized_volumes()).await.unwrap_or_default();
    let volumes = examiner.containers.storage.volumes.clone();
    let measured = spawn_blocking(move || {
        let mut found = Vec::new();
        for (key, name) in sized {
            let used = volumes.used_percent(&key.job, key.index, &name);
            if let Some(used_percent) = used.filter(|used| *used >= ALMOST_FULL_PERCENT) {
                found.push(JobIssue::VolumeUse { job: key.job, index: key.index, name, used_percent });
            }
        }
        found
    });
    let mut issues = measured.await.unwrap_or_default();
    let ledger = examiner.cell.state();
    for (job, grace_ms) in examiner.node.read(|core| core.killed_jobs()).await.unwrap_or_default() {
        let current =
            ledger.jobs.get(&job).filter(|record| !record.stopped).and_then(|record| record.job().ok());
        if current.is_some_and(|current| current.templates().any(|task| task.grace_ms == grace_ms)) {
            issues.push(JobIssue::Killed { job, grace_ms });
        }
    }
    let owner = |issue: &JobIssue| {
        let (JobIssue::VolumeUse { job, .. } | JobIssue::Killed { job, .. }) = issue;
        job.owner.clone()
    };
    fair::take(issues, MAX_ISSUES, owner)
}
