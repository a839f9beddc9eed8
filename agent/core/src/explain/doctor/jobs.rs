//! Findings about jobs whose tasks look well in their reports, but that only their nodes can see.

use api::documents::mirrors::{ALMOST_FULL_PERCENT, FULL_PERCENT};
use model::fix::{Action, JobVerb};
use model::job::quantity::format_duration;
use wire::diagnosis::{JobIssue, NodeDiagnosis};

use super::{Problem, ProblemKind, at_risk, broken, note};

/// The smallest grace period that is suggested. Databases commonly need tens of seconds.
const MIN_SUGGESTED_GRACE_MS: u64 = 60_000;
const MAX_GRACE_MS: u64 = 24 * 3_600_000;

/// Returns the problems that a node has found with jobs. The topic of each is its job, as `OWNER/NAME`.
pub fn findings(node: &NodeDiagnosis) -> Vec<Problem> {
    node.job_issues.iter().filter_map(|issue| finding(issue, &node.name)).collect()
}

fn finding(issue: &JobIssue, node: &str) -> Option<Problem> {
    let nodes = vec![node.to_owned()];
    let (job, problem) = match issue {
        JobIssue::VolumeUse { used_percent: ..ALMOST_FULL_PERCENT, .. } => return None,
        // A build prunes its own cache.
        JobIssue::VolumeUse { name, .. } if name == model::job::builder::CACHE_VOLUME => return None,
        JobIssue::VolumeUse { job, index, name, used_percent } => {
            let kind = ProblemKind::VolumeFull;
            let volume = format!("the volume {name} of {job}/{index}");
            let hint = "raise the volume's `size` in its file and deploy it again, or delete files";
            let problem = if *used_percent >= FULL_PERCENT {
                broken(kind, nodes, format!("{volume} is full"), "the task's writes fail", hint)
            } else {
                let cause = format!("{volume} is {used_percent} % full");
                at_risk(kind, nodes, cause, "the task's writes fail when it is full", hint)
            };
            (job, problem)
        }
        JobIssue::Unlinked { job, index } => {
            let cause = format!("another program has deleted the network interface of {job}/{index}");
            let effect = "the task can neither accept nor open connections";
            let hint = format!("give it a new one with `covey restart {job}/{index}`");
            let problem = broken(ProblemKind::TaskNetwork, nodes, cause, effect, &hint);
            (job, problem.with_fix(JobVerb::Restart.on_task(job, *index), "give it a new one"))
        }
        JobIssue::Killed { job, grace_ms } => {
            let grace = format_duration(*grace_ms);
            let cause = format!("{job} did not end within its grace period of {grace}, and got SIGKILL");
            let effect =
                "each stop and update may cut off its requests, or lose data that it has not written";
            let longer =
                format_duration(grace_ms.saturating_mul(2).clamp(MIN_SUGGESTED_GRACE_MS, MAX_GRACE_MS));
            let other = "if it ignores SIGTERM, set `task.stop_signal`";
            let hint = format!("give it more time with `covey set {job} task.grace={longer}`; {other}");
            let problem = note(ProblemKind::Killed, nodes, cause, effect, &hint);
            (
                job,
                problem.with_fix(
                    Action::set(job, "task.grace", longer, false),
                    format!("give it more time; {other}"),
                ),
            )
        }
    };
    Some(Problem { topic: Some(job.to_string()), ..problem.of_job(job) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::{ids::JobKey, problem::Severity};

    use super::*;

    fn db() -> JobKey {
        JobKey { owner: "ann".into(), name: "db".into() }
    }

    #[test]
    fn a_full_volume_is_broken_and_an_almost_full_one_is_at_risk() {
        let severity = |used_percent| {
            let issue = JobIssue::VolumeUse { job: db(), index: 0, name: "data".into(), used_percent };
            finding(&issue, "n1").map(|problem| problem.severity)
        };
        assert_eq!([79, 80, 99].map(severity), [None, Some(Severity::Waiting), Some(Severity::Broken)]);
    }

    #[test]
    fn only_a_reader_of_the_job_sees_the_texts_of_its_finding() {
        let issue = JobIssue::VolumeUse { job: db(), index: 0, name: "payroll".into(), used_percent: 99 };
        let found = finding(&issue, "n1").unwrap();
        assert!(found.clone().for_reader(|_| true).cause.contains("payroll"));
        assert!(!format!("{:?}", found.for_reader(|_| false)).contains("payroll"));
    }

    #[test]
    fn a_killed_task_is_offered_a_longer_grace_period() {
        let hint = |grace_ms| finding(&JobIssue::Killed { job: db(), grace_ms }, "n1").unwrap().hint;
        assert!(hint(10_000).contains("`covey set ann/db task.grace=1m`"));
        assert!(hint(60_000).contains("`covey set ann/db task.grace=2m`"));
    }
}
