//! Decides which logs of ended runs a node deletes. Logs of failed runs outlive the others, and a job with many runs loses its
//! own logs before any other job does.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use model::ids::{JobKey, TaskKey};

use crate::{
    event::{RunId, RunOutcome},
    fair,
};

/// `covey logs` shows only the last two runs of a task.
const MAX_PER_TASK: usize = 2;
/// The limit for a job's failed runs, and separately for its other runs.
const MAX_PER_JOB: usize = 200;
const MAX_PER_NODE: usize = 2_000;
/// When the node has too many logs, this many of each job's newest logs per outcome are deleted last.
const PROTECTED_PER_JOB: usize = 10;
/// Deleting a smaller log would hide a failure without relieving the disk.
const LARGE_LOG_BYTES: u64 = 1 << 20;

/// The log of an ended run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainedLog {
    pub run: RunId,
    /// The run's job, if known. All runs of a schedule count as one job.
    pub job: Option<JobKey>,
    pub outcome: RunOutcome,
    /// When the run ended, in milliseconds since 1970.
    pub ended_ms: u64,
    pub bytes: u64,
}

/// How long logs are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaxAges {
    pub normal: Duration,
    pub failed: Duration,
}

/// Why disk space is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskNeed {
    /// The disk is above the threshold of the garbage collection.
    Tidy,
    /// Tasks are evicted unless space is freed.
    Urgent,
}

/// A log, and its position among comparable ones. Position 0 is the newest.
struct Ranked<'a> {
    log: &'a RetainedLog,
    /// A failure counts as normal once a later run of the task has ended normally. If its log outlived that of the later run,
    /// `covey logs` would show it as the task's last output.
    outcome: RunOutcome,
    in_task: usize,
    /// The position among the job's logs with the same outcome.
    in_job: usize,
}

/// Ranks the logs, and returns them newest first.
fn rank(logs: &[RetainedLog]) -> Vec<Ranked<'_>> {
    let mut ranked: Vec<Ranked<'_>> =
        logs.iter().map(|log| Ranked { log, outcome: log.outcome, in_task: 0, in_job: 0 }).collect();
    ranked.sort_by_key(|one| Reverse(one.log.run));
    for of_task in ranked.chunk_by_mut(|a, b| task_of(a) == task_of(b)) {
        let mut outcome = RunOutcome::Failed;
        for (position, one) in of_task.iter_mut().enumerate() {
            outcome = outcome.min(one.outcome);
            one.outcome = outcome;
            one.in_task = position;
        }
    }
    ranked.sort_by_key(|one| Reverse(one.log.ended_ms));
    let mut counts = BTreeMap::new();
    for one in ranked.iter_mut().filter(|one| one.in_task < MAX_PER_TASK) {
        let count = counts.entry((&one.log.job, one.outcome)).or_insert(0);
        one.in_job = *count;
        *count += 1;
    }
    ranked
}

fn task_of(one: &Ranked<'_>) -> TaskKey {
    one.log.run.key
}

/// The logs that exceed the limits of their task, their job or the node.
pub fn over_limits(logs: &[RetainedLog]) -> Vec<RunId> {
    let mut kept = rank(logs);
    let is_over = |one: &mut Ranked<'_>| one.in_task >= MAX_PER_TASK || one.in_job >= MAX_PER_JOB;
    let mut over: Vec<Ranked<'_>> = kept.extract_if(.., is_over).collect();
    if kept.len() > MAX_PER_NODE {
        // The most valuable first. The sort is stable, so among equals the oldest log goes.
        kept.sort_by_key(|one| (one.in_job >= PROTECTED_PER_JOB, Reverse(one.outcome), one.in_job));
        over.extend(fair::remove_excess(&mut kept, MAX_PER_NODE, |one| owner_of(one.log)));
    }
    over.iter().map(|one| one.log.run).collect()
}

fn owner_of(log: &RetainedLog) -> Option<&str> {
    log.job.as_ref().map(|job| job.owner.as_str())
}

/// The oldest logs of `owner`, without which the others take at most `max_bytes`.
pub fn over_share(logs: &[RetainedLog], owner: &str, max_bytes: u64) -> Vec<RunId> {
    let mut total = 0;
    let mut over = Vec::new();
    for one in rank(logs).iter().filter(|one| owner_of(one.log) == Some(owner)) {
        total += one.log.bytes;
        if total > max_bytes {
            over.push(one.log.run);
        }
    }
    over
}

/// The logs that are too old at `now_ms`.
pub fn expired(logs: &[RetainedLog], ages: MaxAges, now_ms: u64) -> Vec<RunId> {
    let is_expired = |one: &&Ranked<'_>| {
        let max_age = match one.outcome {
            RunOutcome::Normal => ages.normal,
            RunOutcome::Failed => ages.failed.max(ages.normal),
        };
        Duration::from_millis(now_ms.saturating_sub(one.log.ended_ms)) > max_age
    };
    rank(logs).iter().filter(is_expired).map(|one| one.log.run).collect()
}

/// The logs that may be deleted to free disk space, in that order. The caller stops when enough is free.
pub fn expendable(logs: &[RetainedLog], need: DiskNeed) -> Vec<RunId> {
    let mut ranked = rank(logs);
    ranked.retain(|one| {
        let is_large = one.log.bytes >= LARGE_LOG_BYTES;
        match one.outcome {
            RunOutcome::Normal => is_large || one.in_job >= PROTECTED_PER_JOB,
            RunOutcome::Failed => is_large && need == DiskNeed::Urgent,
        }
    });
    ranked.sort_by_key(|one| (one.outcome, Reverse(one.log.bytes), one.log.ended_ms));
    ranked.iter().map(|one| one.log.run).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use RunOutcome::{Failed, Normal};

    /// The first run of the task `index` of job number `job`, which ended at the time `index`.
    fn log(job: u32, index: u32, outcome: RunOutcome) -> RetainedLog {
        RetainedLog {
            run: format!("1.{job}.{index}-1.2.3-0").parse().unwrap(),
            job: Some(JobKey { owner: "ann".into(), name: format!("job{job}") }),
            outcome,
            ended_ms: index.into(),
            bytes: 100,
        }
    }

    fn rerun(first: &RetainedLog, run: u32, outcome: RunOutcome) -> RetainedLog {
        RetainedLog { run: RunId { run, ..first.run }, outcome, ..first.clone() }
    }

    #[test]
    fn a_job_with_many_runs_loses_only_its_own_successes() {
        let mut logs = vec![log(1, 0, Failed), log(2, 0, Normal)];
        logs.extend((1..=1500).map(|index| log(3, index, if index == 7 { Failed } else { Normal })));
        let over = over_limits(&logs);
        assert_eq!(over.len(), 1499 - MAX_PER_JOB);
        assert!(over.iter().all(|run| run.key.uid.index == 3 && run.key.index != 7 && run.key.index <= 1300));
    }

    #[test]
    fn a_full_node_takes_from_the_jobs_with_the_most_logs() {
        let mut logs = vec![log(1, 0, Failed), log(2, 0, Normal)];
        logs.extend((3..14).flat_map(|job| (1..=200).map(move |index| log(job, index, Failed))));
        let over = over_limits(&logs);
        assert_eq!(logs.len() - over.len(), MAX_PER_NODE);
        assert!(over.iter().all(|run| run.key.uid.index >= 3 && run.key.index < 20));

        // Among jobs with one run each, the oldest success goes first.
        let mut logs = vec![log(1, 0, Failed)];
        logs.extend((2..2002).map(|job| log(job, job, Normal)));
        assert_eq!(over_limits(&logs), [logs[1].run]);
    }

    #[test]
    fn a_task_keeps_its_last_two_runs() {
        let logs: Vec<_> = (0..3).map(|run| rerun(&log(1, 0, Failed), run, Failed)).collect();
        assert_eq!(over_limits(&logs), [logs[0].run]);
    }

    #[test]
    fn a_failure_outlives_successes_unless_its_task_has_succeeded_since() {
        let retried = log(3, 0, Failed);
        let logs = [log(1, 0, Failed), log(2, 0, Normal), rerun(&retried, 1, Normal), retried];
        let ages = MaxAges { normal: Duration::from_secs(1), failed: Duration::from_secs(7) };
        assert_eq!(expired(&logs, ages, 1_000), []);
        let after_two_seconds = expired(&logs, ages, 2_000);
        assert!(after_two_seconds.len() == 3 && !after_two_seconds.contains(&logs[0].run));
        assert_eq!(expired(&logs, ages, 8_000).len(), 4);
    }

    #[test]
    fn a_full_disk_costs_a_failure_its_log_only_if_that_helps() {
        let large = |log| RetainedLog { bytes: LARGE_LOG_BYTES, ..log };
        let logs = [log(1, 0, Failed), log(2, 0, Normal), large(log(3, 0, Failed)), large(log(4, 0, Normal))];
        assert_eq!(expendable(&logs, DiskNeed::Tidy), [logs[3].run]);
        assert_eq!(expendable(&logs, DiskNeed::Urgent), [logs[3].run, logs[2].run]);
    }

    #[test]
    fn a_tenant_pushes_out_only_their_own_logs() {
        let job = Some(JobKey { owner: "bob".into(), name: "web".into() });
        let mut logs = vec![RetainedLog { job, ..log(1, 0, Normal) }];
        logs.extend((2..2002).map(|job| log(job, job, Failed)));
        assert_eq!(over_limits(&logs), [logs[1].run]);
        assert_eq!(over_share(&logs, "ann", 1998 * 100), [logs[2].run, logs[1].run]);
    }
}
