//! Starts the backups of this node's volumes when they are due and, on the placer, the cell's snapshots. Also
//! tracks their status for `covey cell doctor`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_node::storage::volumes::Volumes;
use host::{clock, sync::locked};
use ledger::Ledger;
use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
    job::cron::Calendar,
    volume::VolumeKey,
};
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::sleep};
use wire::backups::{MissedBackup, Step};

use super::{Backups, dump::Dump, moving, process, snapshots, step, volumes::holders};
use crate::errors::blocking;

/// The minimum interval between two checks of the schedules.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The retry delay after a failure, unless the next scheduled time comes sooner.
const RETRY_INTERVAL_MS: u64 = 300_000;
/// The minimum delay after a backup needed too long a pause, because finding that out reads all changing files.
const LONG_PAUSE_RETRY_MS: u64 = 3_600_000;
/// A backup that has not finished this long after its scheduled time is reported as late.
const MAX_DELAY_MS: u64 = 3_600_000;
const MAX_REPORTED: usize = 100;

/// What is backed up: the volumes of an index, or the cell if `None`.
type Target = Option<(JobKey, u32)>;

/// The status of one schedule, or of a refused backup without one. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Status {
    /// All scheduled times up to this one have been handled.
    since_ms: u64,
    last_ms: Option<u64>,
    /// When and why the last attempt has failed.
    failure: Option<(u64, String)>,
    is_late: bool,
    /// The job's revision, if the last attempt needed too long a pause. Any change of the job may have solved that.
    #[serde(skip_serializing_if = "Option::is_none")]
    refused_revision: Option<u64>,
}

impl Status {
    /// Updates the status for the current time, and returns when the next attempt is due.
    fn advance(&mut self, calendar: &Calendar, now_ms: u64) -> u64 {
        let next = |after_ms: u64| calendar.next(after_ms).unwrap_or(u64::MAX);
        // The clock may have been set back.
        self.since_ms = self.since_ms.min(now_ms);
        self.is_late = now_ms.saturating_sub(next(self.since_ms)) > MAX_DELAY_MS;
        match &mut self.failure {
            Some((failed_ms, _)) => {
                *failed_ms = now_ms.min(*failed_ms);
                match self.refused_revision {
                    Some(_) => next(*failed_ms).max(*failed_ms + LONG_PAUSE_RETRY_MS),
                    None => next(*failed_ms).min(*failed_ms + RETRY_INTERVAL_MS),
                }
            }
            None => next(self.since_ms),
        }
    }
}

/// The statuses of all schedules on this node.
#[derive(Default)]
pub(crate) struct Statuses {
    all: Mutex<BTreeMap<Target, Status>>,
    running: Mutex<BTreeSet<Target>>,
}

impl Statuses {
    /// Records a successful backup, whether it was scheduled or started by a command.
    pub(super) fn succeeded(&self, target: &Target) {
        let now_ms = clock::now().wall_ms;
        self.change(target, |status| {
            *status = Status { since_ms: now_ms, last_ms: Some(now_ms), ..Status::default() }
        });
    }

    /// Records a backup that needed too long a pause, whether it was scheduled or started by a command.
    pub(super) fn refused(&self, target: Target, revision: u64, why: String, now_ms: u64) {
        let mut all = locked(&self.all);
        let status = all.entry(target).or_insert_with(|| Status { since_ms: now_ms, ..Status::default() });
        status.failure = Some((now_ms, why));
        status.refused_revision = Some(revision);
    }

    /// Turns the refusals of jobs that have changed into ordinary failures, which only a schedule reports and retries.
    fn forget_refusals(&self, revision_of: impl Fn(&JobKey) -> Option<u64>) {
        for (target, status) in locked(&self.all).iter_mut() {
            let revision = target.as_ref().and_then(|(job, _)| revision_of(job));
            status.refused_revision = status.refused_revision.filter(|refused| Some(*refused) == revision);
        }
    }

    fn change(&self, target: &Target, change: impl FnOnce(&mut Status)) {
        locked(&self.all).get_mut(target).map(change).unwrap_or_default();
    }

    pub(crate) fn missed(&self) -> Vec<MissedBackup> {
        let all = locked(&self.all);
        let missed = all.iter().filter(|(_, status)| status.is_late || status.failure.is_some());
        let report = |(task, status): (&Target, &Status)| MissedBackup {
            task: task.clone(),
            failure: status.failure.clone().map(|(_, why)| why),
            is_long_pause: status.refused_revision.is_some(),
            last_ms: status.last_ms,
        };
        missed.take(MAX_REPORTED).map(report).collect()
    }

    /// Replaces the set of schedules with `wanted`. Returns the targets to start now, and the earliest due
    /// time.
    fn advance(&self, wanted: &BTreeMap<Target, Calendar>, now_ms: u64) -> (Vec<Target>, u64) {
        let mut all = locked(&self.all);
        let mut running = locked(&self.running);
        all.retain(|target, status| wanted.contains_key(target) || status.refused_revision.is_some());
        let mut due = Vec::new();
        let mut next_ms = u64::MAX;
        for (target, calendar) in wanted {
            let status =
                all.entry(target.clone()).or_insert_with(|| Status { since_ms: now_ms, ..Status::default() });
            let at_ms = status.advance(calendar, now_ms);
            next_ms = next_ms.min(at_ms);
            due.extend((at_ms <= now_ms && running.insert(target.clone())).then(|| target.clone()));
        }
        (due, next_ms)
    }
}

/// Runs the scheduler for the lifetime of the agent. Without a store, it only waits for ledger changes.
pub(crate) async fn run(backups: Arc<Backups>) {
    let volumes = &backups.volumes;
    let tree = backups.containers.tree.clone();
    let disk = volumes.clone();
    let stored = spawn_blocking(move || {
        process::end_leftovers(&tree);
        disk.delete_work()
            .unwrap_or_else(|why| tracing::warn!("cannot delete the copies of interrupted backups: {why}"));
        disk.read_backup_state()
    });
    let mut stored: Vec<(Target, Status)> = stored.await.ok().flatten().unwrap_or_default();
    locked(&backups.statuses.all).extend(stored.clone());
    moving::resume_interrupted(&backups).await;
    backups.ready.send_replace(Arc::downgrade(&backups));
    let mut applied = backups.cell.ledger.applied_index();
    loop {
        applied.mark_unchanged();
        let ledger = backups.cell.state();
        let disk = volumes.clone();
        if ledger.settings.backups.store.is_none() {
            // Keep the statuses while the ledger copy is still empty, as it is after startup.
            locked(&backups.statuses.all).retain(|_, _| ledger.cell.is_none());
            drop(ledger);
            // This fails only when the agent shuts down, and the sleep prevents a busy loop.
            let _ = applied.changed().await;
            sleep(MIN_CHECK_INTERVAL).await;
            continue;
        }
        backups.statuses.forget_refusals(|job| Some(ledger.jobs.get(job)?.revision));
        let is_placer = backups.cell.placer() == Some(backups.cell.me());
        let tasks = backups.node.read(|core| core.unfinished_indexes()).await.unwrap_or_default();
        let wanted =
            spawn_blocking(move || schedules(&ledger, &disk, tasks, is_placer)).await.unwrap_or_default();
        let now_ms = clock::now().wall_ms;
        let (due, next_ms) = backups.statuses.advance(&wanted, now_ms);
        due.into_iter().for_each(|target| drop(tokio::spawn(attempt(backups.clone(), target))));
        let now: Vec<_> = locked(&backups.statuses.all).clone().into_iter().collect();
        if now != stored {
            let disk = volumes.clone();
            let new = now.clone();
            stored = now;
            let written = blocking(move || disk.write_backup_state(&new)).await;
            written.unwrap_or_else(|why| tracing::warn!("cannot write the state of backups: {why}"));
        }
        sleep(
            Duration::from_millis(next_ms.saturating_sub(now_ms))
                .clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL),
        )
        .await;
    }
}

/// `tasks` are the tasks of this node. Those with a dump command need no volumes.
fn schedules(
    ledger: &Ledger,
    volumes: &Volumes,
    mut tasks: Vec<(JobKey, u32)>,
    is_placer: bool,
) -> BTreeMap<Target, Calendar> {
    let record = |job: &JobKey| ledger.jobs.get(job).filter(|it| !it.is_ended() && it.stored().has_backup());
    let of_index = |(job, index): (JobKey, u32)| {
        let schedule =
            record(&job).filter(|record| index < record.count())?.job().ok()?.backup.schedule.clone()?;
        Some((Some((job, index)), schedule))
    };
    let of_cell =
        ledger.settings.backups.snapshots.clone().filter(|_| is_placer).map(|it| (None, it.schedule));
    tasks.retain(|(job, _)| {
        record(job).and_then(|it| it.job().ok()).is_some_and(|job| !job.backup.dump.is_empty())
    });
    let all = volumes
        .indexes(|job| record(job).is_some())
        .into_iter()
        .chain(tasks)
        .filter_map(of_index)
        .chain(of_cell);
    all.filter_map(|(target, schedule)| Some((target, schedule.calendar().ok()?))).collect()
}

async fn attempt(backups: Arc<Backups>, target: Target) {
    let made = match &target {
        Some((job, index)) => back_up(&backups, &VolumeKey { job: job.clone(), index: *index }).await,
        None => match backups.claim(backup::FIRST_REPOSITORY) {
            Ok(claim) => snapshots::save_claimed(&backups, claim, None).await.map(|_| true),
            // A command is saving a snapshot right now, which is not a failure of the schedule.
            Err(_) => Ok(true),
        },
    };
    let statuses = &backups.statuses;
    let now_ms = clock::now().wall_ms;
    match made {
        Ok(true) => {}
        // The step has recorded this.
        Err(why) if why.code == ErrorCode::LongPause => {}
        Ok(false) => {
            statuses.change(&target, |status| *status = Status { since_ms: now_ms, ..Status::default() })
        }
        Err(why) => {
            // All users can read the status, but these errors may name files in a volume or quote a task's
            // output.
            let is_private = why.code == ErrorCode::Failed && target.is_some();
            let why = if is_private { "the volumes could not be copied".into() } else { why.message };
            statuses.change(&target, |status| {
                status.failure = Some((now_ms, why));
                status.refused_revision = None;
            });
        }
    }
    locked(&statuses.running).remove(&target);
}

/// Runs a scheduled backup. Skips it and returns false if this node's volumes are not the newest, because
/// their backup would look newer than the correct one.
async fn back_up(backups: &Backups, index: &VolumeKey) -> Result<bool, Refusal> {
    let can_dump = Dump::find(backups, index).await.is_some();
    let is_newest = match holders(backups, index).await {
        _ if can_dump => true,
        Ok(all) => all.last().is_some_and(|newest| newest.node == backups.cell.me()),
        Err(_) if step::is_in_use(backups, index).await? => true,
        Err(why) => return Err(why),
    };
    // If a command has claimed the same volumes, this attempt is skipped and does not count as a failure.
    if is_newest
        && !backups.cell.state().is_being_restored(index)
        && let Ok(claim) = backups.claim(&step::repository(index))
    {
        step::run_claimed(backups, claim, index.clone(), Step::Save, None).await?;
    }
    Ok(is_newest)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::job::backup::BackupSchedule;

    use super::*;

    #[test]
    fn a_refusal_delays_the_schedule_and_is_reported_until_the_job_changes() {
        let target = Some((JobKey { owner: "ann".into(), name: "db".into() }, 0));
        let wanted = [(target.clone(), BackupSchedule("* * * * *".into()).calendar().unwrap())].into();
        let statuses = Statuses::default();
        statuses.refused(target.clone(), 7, "too long".into(), 0);
        statuses.forget_refusals(|_| Some(7));
        statuses.advance(&BTreeMap::new(), 0);
        assert!(statuses.missed()[0].is_long_pause, "also without a schedule");
        assert_eq!(statuses.advance(&wanted, RETRY_INTERVAL_MS), (vec![], LONG_PAUSE_RETRY_MS));
        statuses.forget_refusals(|_| Some(8));
        assert_eq!(statuses.advance(&wanted, RETRY_INTERVAL_MS).0, [target]);
        statuses.advance(&BTreeMap::new(), RETRY_INTERVAL_MS);
        assert_eq!(statuses.missed(), []);
    }

    #[test]
    fn a_backup_is_started_once_retried_after_a_failure_and_reported_when_it_is_late() {
        const HOUR: u64 = 3_600_000;
        let statuses = Statuses::default();
        let wanted = [(None, BackupSchedule("@daily".into()).calendar().unwrap())].into();
        assert_eq!(statuses.advance(&wanted, HOUR), (vec![], 24 * HOUR));
        assert_eq!((statuses.advance(&wanted, 24 * HOUR).0, statuses.missed()), (vec![None], vec![]));
        // The store is slow.
        assert_eq!(statuses.advance(&wanted, 26 * HOUR).0, []);
        assert_eq!(
            statuses.missed(),
            [MissedBackup { task: None, failure: None, is_long_pause: false, last_ms: None }]
        );
        statuses.change(&None, |status| status.failure = Some((44 * HOUR, "full".into())));
        locked(&statuses.running).clear();
        assert_eq!(statuses.advance(&wanted, 44 * HOUR), (vec![], 44 * HOUR + RETRY_INTERVAL_MS));
        assert_eq!(statuses.advance(&wanted, 45 * HOUR).0, [None]);
        assert_eq!(statuses.missed()[0].failure.as_deref(), Some("full"));
        statuses.succeeded(&None);
        assert_eq!(statuses.missed(), []);
        // The file `.backups`.
        let golden = r#"[[null,{"since_ms":1,"last_ms":2,"failure":[3,"full"],"is_late":true}]]"#;
        assert_eq!(
            serde_json::to_string(&serde_json::from_str::<Vec<(Target, Status)>>(golden).unwrap()).unwrap(),
            golden
        );
    }
}
