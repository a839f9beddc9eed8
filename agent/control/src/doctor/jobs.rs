//! Looks for what is wrong with the node's tasks although they run.

use std::time::Duration;

use agent_core::fair;
use api::documents::mirrors::ALMOST_FULL_PERCENT;
use model::task::{Report, State};
use tokio::{task::spawn_blocking, time::sleep};
use wire::diagnosis::JobIssue;

use super::Examiner;

/// The maximum number of issues in a diagnosis. The owners of the jobs share it.
const MAX_ISSUES: usize = 64;
/// A run that is starting or ending lacks its network interface too, but only for a moment.
const LINK_RECHECK_DELAY: Duration = Duration::from_millis(500);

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
    issues.extend(unlinked(examiner).await);
    let owner = |issue: &JobIssue| {
        let (JobIssue::VolumeUse { job, .. } | JobIssue::Killed { job, .. } | JobIssue::Unlinked { job, .. }) =
            issue;
        job.owner.clone()
    };
    fair::take(issues, MAX_ISSUES, owner)
}

async fn unlinked(examiner: &Examiner) -> Vec<JobIssue> {
    let look = || examiner.containers.networks.unlinked().unwrap_or_default();
    let first = look();
    if first.is_empty() {
        return Vec::new();
    }
    sleep(LINK_RECHECK_DELAY).await;
    let second = look();
    let reports = examiner.node.read(|core| core.reports()).await.unwrap_or_default();
    let is_unlinked = |report: &Report| {
        report.state == State::Running
            && report.address.is_some_and(|address| first.contains(&address) && second.contains(&address))
    };
    let affected = reports.into_iter().filter(is_unlinked);
    affected.map(|report| JobIssue::Unlinked { job: report.job, index: report.key.index }).collect()
}
