//! The decisions of `covey volume move` while the tasks are down (PROTOCOL volume-move).
//!
//! The source records each phase on its disk before it acts. [`Switch::conclude`] needs only that record, so a move ends in the same
//! way after success, after a failure, and after a restart of the agent. A [`Switch`] reaches its disk, its clock and the other nodes
//! only through the trait [`Source`], which both the agent and the simulation implement.

use std::{sync::Arc, time::SystemTime};

use api::{JobName, calls};
use ledger::{JobRecord, Ledger, VolumeCopy};
use model::{
    error::{ErrorCode, Refusal},
    ids::{Generation, JobKey, NodeId, Principal, Uid},
    job::Job,
    volume::VolumeKey,
};
use placement::{
    view::{NodeStatus, NodeView},
    volume_affinity::KnownVolumes,
};
use serde::{Deserialize, Serialize};
use wire::backups::{Holder, Step};

use crate::place::PlacerCore;

/// How long the placer may take to learn of a change of volumes.
pub const REPORT_TIMEOUT_MS: u64 = 10_000;
/// How long a stop may take beyond the task's grace period.
pub const STOP_MARGIN_MS: u64 = 10_000;
/// How long the target may take to accept the task.
const PLACEMENT_TIMEOUT_MS: u64 = 20_000;
/// How long the stopped tasks wait for a target that has already failed once.
const FAILED_TARGET_TIMEOUT_MS: u64 = 2_000;

/// A move whose tasks are stopped, or are about to be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    pub job: JobKey,
    pub index: u32,
    pub to: NodeId,
    pub by: Principal,
    /// The generation of the target's copy, which is higher than that of every other copy.
    generation: Generation,
    tasks: Vec<StoppedTask>,
    /// The longest grace period of the tasks.
    grace_ms: u64,
    /// When a task last started with the volumes, as read before the last pass. A later start makes the
    /// target's copy stale.
    last_start: Option<SystemTime>,
    phase: Phase,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoppedTask {
    job: JobKey,
    uid: Uid,
    index: u32,
    /// The task's last requested restart before the move.
    restart_at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Phase {
    /// The target has not been asked to install its copy.
    Copying,
    /// The target may have installed its copy.
    Installing,
    /// The placer knows the target's copy, and the tasks may have started there.
    Starting,
    /// The target's copy is authoritative. The source's copy may be half deleted.
    Deleting,
    /// The source's copy is authoritative, regardless of what the target has.
    Returning,
}

/// How a move has ended.
#[derive(Debug)]
pub enum Ending {
    Moved {
        /// When the target accepted a task, by [`Source::now_ms`]. `None` if no task was running.
        accepted_ms: Option<u64>,
        warning: Option<String>,
    },
    /// The tasks use the source's volumes again.
    Stayed {
        /// Whether the copy was complete, and only the placement on the target has failed.
        was_not_placed: bool,
        /// Set if the ledger has refused to start a task again.
        not_restarted: Option<Refusal>,
    },
    /// The target has failed after the tasks were sent to it. They may have written there, so they cannot simply return.
    TargetLost(Refusal),
    /// The source was away for so long that the cell has set its copy aside.
    SetAside,
}

/// A task that should run, and that mounts the volumes.
#[derive(Debug)]
pub struct Task {
    pub key: JobKey,
    pub index: u32,
    pub record: Arc<JobRecord>,
    pub job: Arc<Job>,
}

/// Returns the tasks that mount the volumes of an index, starting with the index's own task.
pub fn tasks(ledger: &Ledger, volume_key: &VolumeKey) -> Vec<Task> {
    let mut tasks = Vec::new();
    for (key, record) in ledger.jobs_of(&volume_key.job.owner).filter(|(_, record)| !record.is_ended()) {
        let Ok(job) = record.job() else { continue };
        let mounts = |index: &u32| {
            let container = &job.template(*index).container;
            container.kept_volumes().next().is_some() && ledger.volumes_mounted_by(key, *index) == *volume_key
        };
        let task = |index| Task { key: key.clone(), index, record: record.clone(), job: job.clone() };
        tasks.extend(record.desired_indexes().filter(mounts).map(task));
    }
    tasks.sort_by_key(|task| task.key != volume_key.job);
    tasks
}

impl Switch {
    /// Prepares the switch. This needs a placer, so a move without one fails before it stops anything.
    pub async fn new(
        source: &impl Source,
        key: &VolumeKey,
        to: NodeId,
        by: &Principal,
        tasks: &[Task],
    ) -> Result<Switch, Refusal> {
        let stopped = |task: &Task| StoppedTask {
            job: task.key.clone(),
            uid: task.record.uid,
            index: task.index,
            restart_at: task.record.restart_at(task.index),
        };
        Ok(Switch {
            job: key.job.clone(),
            index: key.index,
            to,
            by: by.clone(),
            generation: next_generation(source, key).await?,
            tasks: tasks.iter().map(stopped).collect(),
            grace_ms: tasks.iter().map(|task| task.job.template(task.index).grace_ms).max().unwrap_or(0),
            last_start: None,
            phase: Phase::Copying,
        })
    }

    /// The volumes that move.
    pub fn key(&self) -> VolumeKey {
        VolumeKey { job: self.job.clone(), index: self.index }
    }

    /// Records the phase on the disk.
    async fn enter(&mut self, source: &impl Source, phase: Phase) -> Result<(), Refusal> {
        source.write_move(Switch { phase, ..self.clone() }).await.map_err(|why| {
            Refusal::failed(format_args!("{} cannot record the move on its disk: {why}", source.name()))
        })?;
        self.phase = phase;
        Ok(())
    }

    /// Stops the tasks, and waits until none of them uses the volumes.
    pub async fn stop_tasks(&mut self, source: &impl Source) -> Result<(), Refusal> {
        if let Err(why) = self.enter(source, Phase::Copying).await {
            // Nothing was stopped, so nothing must be restarted.
            self.tasks.clear();
            return Err(why);
        }
        // The owner of the volumes stops last, because the others may be its clients.
        for task in self.tasks.iter().rev() {
            source
                .stop(&self.by, calls::Stop { job: task.name(), index: Some(task.index), prune: false })
                .await?;
        }
        let key = self.key();
        let is_unused = || async { Ok(!source.is_in_use(&key).await?) };
        if !poll_until(source, self.grace_ms + STOP_MARGIN_MS, is_unused).await? {
            return Err(Refusal::conflict(
                "a task still uses the volumes",
                "repeat the command when it has ended",
            ));
        }
        self.last_start = source.local_volumes(&key).await?.last_start;
        self.check_unused(source).await
    }

    /// To be called after the last pass. Returns the generation with which the target may install its copy.
    pub async fn allow_install(&mut self, source: &impl Source) -> Result<Generation, Refusal> {
        self.check_unused(source).await?;
        self.generation = self.generation.max(next_generation(source, &self.key()).await?);
        self.enter(source, Phase::Installing).await?;
        Ok(self.generation)
    }

    /// Fails if a task has used the source's volumes since the last pass began, for example after `covey restart`.
    async fn check_unused(&self, source: &impl Source) -> Result<(), Refusal> {
        let key = self.key();
        if source.is_in_use(&key).await? || source.local_volumes(&key).await?.last_start != self.last_start {
            let message = format!("a task started on {} during the move", source.name());
            return Err(Refusal::conflict(message, "repeat the command"));
        }
        Ok(())
    }

    /// Restarts the tasks: on the target if the placer knows its copy, and on the source otherwise.
    ///
    /// # Errors
    /// Fails if no placer responds or the disk fails. The tasks may still be stopped, so the call must be
    /// retried.
    pub async fn conclude(&mut self, source: &impl Source) -> Result<Ending, Refusal> {
        let is_set_aside = self.is_set_aside(source).await?;
        if self.phase == Phase::Installing && !is_set_aside {
            let is_complete =
                self.target_reports_copy(source).await? && self.check_unused(source).await.is_ok();
            self.enter(source, if is_complete { Phase::Starting } else { Phase::Returning }).await?;
        }
        let ending = match self.phase {
            Phase::Deleting => self.clean_up_source(source, None, None).await,
            // The target's copy is the current one, and must not be discarded.
            _ if is_set_aside => self.restart_tasks(source).await.map(|_| Ending::SetAside)?,
            Phase::Starting => self.start_on_target(source).await?,
            Phase::Copying | Phase::Installing | Phase::Returning => {
                if self.phase == Phase::Returning {
                    self.go_back_to_source(source).await?;
                }
                Ending::Stayed { was_not_placed: false, not_restarted: self.restart_tasks(source).await? }
            }
        };
        source.delete_move(&self.key()).await?;
        Ok(ending)
    }

    /// Whether this node's copy was set aside, so that it no longer has the task's name (PROTOCOL set-aside).
    async fn is_set_aside(&self, source: &impl Source) -> Result<bool, Refusal> {
        let key = self.key();
        source.holders(&key).await?;
        source.catch_up().await;
        if source.ledger().volumes.new_name(&key, source.me()).is_some() {
            return Ok(true);
        }
        Ok(!source.local_volumes(&key).await?.may_exist)
    }

    /// Whether the placer has learned of the target's copy. Waits for the report only while the target is alive.
    async fn target_reports_copy(&self, source: &impl Source) -> Result<bool, Refusal> {
        let is_known = || async {
            let newest = source.holders(&self.key()).await?.pop();
            Ok::<_, Refusal>(newest.is_some_and(|it| it.node == self.to && it.generation >= self.generation))
        };
        let is_decided = || async { Ok(is_known().await? || !source.is_alive(self.to)) };
        poll_until(source, REPORT_TIMEOUT_MS, is_decided).await?;
        is_known().await
    }

    async fn start_on_target(&mut self, source: &impl Source) -> Result<Ending, Refusal> {
        let not_restarted = self.restart_tasks(source).await?;
        let mut accepted_ms = None;
        if not_restarted.is_none() && !self.tasks.is_empty() {
            match self.wait_accepted(source).await {
                Ok(true) => accepted_ms = Some(source.now_ms()),
                Ok(false) => {
                    self.enter(source, Phase::Returning).await?;
                    self.go_back_to_source(source).await?;
                    return Ok(Ending::Stayed { was_not_placed: true, not_restarted });
                }
                Err(why) => return Ok(Ending::TargetLost(why)),
            }
        }
        self.enter(source, Phase::Deleting).await?;
        Ok(self.clean_up_source(source, accepted_ms, not_restarted).await)
    }

    /// Finishes a successful move by deleting the source's copy. The move's record must still exist, or the
    /// placer would set that copy aside.
    async fn clean_up_source(
        &self,
        source: &impl Source,
        accepted_ms: Option<u64>,
        not_restarted: Option<Refusal>,
    ) -> Ending {
        let not_deleted = self.delete_source_copy(source).await.err();
        let warnings = [
            not_restarted.map(|why| format!("a task is still stopped: {why}")),
            not_deleted.map(|why| format!("the old volumes on {} were not deleted: {why}", source.name())),
        ];
        Ending::Moved { accepted_ms, warning: warnings.into_iter().flatten().reduce(|a, b| a + "; " + &b) }
    }

    /// Waits until the target accepts a task. Returns false on timeout, in which case the target has deleted
    /// its unused copy.
    async fn wait_accepted(&self, source: &impl Source) -> Result<bool, Refusal> {
        let key = self.key();
        let is_done = |task: &StoppedTask| {
            task.job_record(&source.ledger()).is_some_and(|it| it.finished.contains_key(&task.index))
        };
        let is_accepted = || async {
            Ok(source.ask_in_use(self.to, &key, Step::Look, None).await? || self.tasks.iter().all(is_done))
        };
        Ok(poll_until(source, PLACEMENT_TIMEOUT_MS, is_accepted).await?
            || self.discard_target_copy(source, None).await?)
    }

    /// Tells the target to delete its copy. Returns true instead if the copy must stay, because a task has
    /// used it or the source's copy has been deleted.
    async fn discard_target_copy(
        &self,
        source: &impl Source,
        timeout_ms: Option<u64>,
    ) -> Result<bool, Refusal> {
        let key = self.key();
        if !source.local_volumes(&key).await?.exist {
            return Ok(true);
        }
        source.ask_in_use(self.to, &key, Step::Discard { generation: self.generation }, timeout_ms).await
    }

    /// Deletes the source's copy, unless it may have data that the target lacks.
    async fn delete_source_copy(&self, source: &impl Source) -> Result<(), Refusal> {
        let key = self.key();
        if !source.local_volumes(&key).await?.may_exist {
            // An earlier agent has already deleted the copy.
            return Ok(());
        }
        self.check_unused(source).await?;
        if source.holders(&key).await?.last().is_none_or(|newest| newest.node != self.to) {
            return Err(Refusal::failed("the placer does not report the new ones"));
        }
        source.delete_volumes(&key).await
    }

    /// Makes the source's copy the current one again, even if the target reports its copy later.
    async fn go_back_to_source(&self, source: &impl Source) -> Result<(), Refusal> {
        let key = self.key();
        if source.is_alive(self.to)
            && self.discard_target_copy(source, Some(FAILED_TARGET_TIMEOUT_MS)).await == Ok(true)
        {
            // Somebody has started a task on the target, so its copy has the newest data. Both copies stay.
            return Ok(());
        }
        let generation = Generation { seq: self.generation.seq.saturating_add(1), ..self.generation };
        source.mark_used(&key, generation).await?;
        let is_known = || async {
            let holders = source.holders(&key).await?;
            Ok(holders.iter().any(|it| it.node == source.me() && it.generation >= generation))
        };
        match poll_until(source, REPORT_TIMEOUT_MS, is_known).await? {
            true => Ok(()),
            false => Err(no_quorum("the placer has not received this node's report")),
        }
    }

    /// Restarts the tasks that nobody has restarted or replaced in the meantime. Returns the last permanent
    /// refusal, if any.
    async fn restart_tasks(&self, source: &impl Source) -> Result<Option<Refusal>, Refusal> {
        // After an agent restart, the ledger copy is empty until a placer responds.
        source.holders(&self.key()).await?;
        source.catch_up().await;
        if source.ledger().cell.is_none() {
            return Err(no_quorum("this node has no copy of the ledger yet"));
        }
        let mut refused = None;
        for task in &self.tasks {
            // A stop may be committed although this node does not see it yet, so a task that seems to run is restarted too.
            let is_left = |record: Arc<JobRecord>| {
                !record.stopped
                    && record.restart_at(task.index) == task.restart_at
                    && !record.has_succeeded(task.index)
            };
            if !task.job_record(&source.ledger()).is_some_and(is_left) {
                continue;
            }
            match source.restart(&self.by, calls::Restart { job: task.name(), index: Some(task.index) }).await
            {
                Err(why) if why.code == ErrorCode::NoQuorum => return Err(why),
                restarted => refused = restarted.err().or(refused),
            }
        }
        Ok(refused)
    }
}

/// The client never sees a hint, because the source repeats the step by itself.
fn no_quorum(why: &str) -> Refusal {
    Refusal::new(ErrorCode::NoQuorum, why, None)
}

impl StoppedTask {
    fn name(&self) -> JobName {
        JobName { owner: Some(self.job.owner.clone()), name: self.job.name.clone() }
    }

    /// Returns the task's job record, or `None` if the job was deleted or replaced by another with the same
    /// name.
    fn job_record(&self, ledger: &Ledger) -> Option<Arc<JobRecord>> {
        ledger.jobs.get(&self.job).filter(|record| record.uid == self.uid).cloned()
    }
}

// What a move needs from the node that has the volumes, and what it asks the placer.

const POLL_INTERVAL_MS: u64 = 50;

/// The result of an operation of a [`Source`].
pub trait Pending<T>: Future<Output = Result<T, Refusal>> + Send {}

impl<T, F: Future<Output = Result<T, Refusal>> + Send> Pending<T> for F {}

/// What the source's disk has of the volumes of an index.
#[derive(Debug, Clone, Copy)]
pub struct LocalVolumes {
    pub exist: bool,
    /// They exist, or their pool is not mounted.
    pub may_exist: bool,
    /// When a task last started with them.
    pub last_start: Option<SystemTime>,
}

/// The node that leads a move. Each change of its disk is durable when the method returns.
pub trait Source: Sync {
    fn me(&self) -> NodeId;
    fn name(&self) -> String;
    fn is_alive(&self, node: NodeId) -> bool;
    /// The time of a monotonic clock.
    fn now_ms(&self) -> u64;
    fn sleep(&self, millis: u64) -> impl Future<Output = ()> + Send;

    /// The node's copy of the ledger, which may be old or empty.
    fn ledger(&self) -> Arc<Ledger>;
    /// Waits briefly until that copy has all that the placer's has.
    fn catch_up(&self) -> impl Future<Output = ()> + Send;
    /// Asks the placer for the result of [`holders`].
    fn holders(&self, key: &VolumeKey) -> impl Pending<Vec<Holder>>;
    /// Stops a task on behalf of a user. Returns when the change is committed.
    fn stop(&self, by: &Principal, call: calls::Stop) -> impl Pending<()>;
    /// Starts a task again on behalf of a user. Returns when the change is committed.
    fn restart(&self, by: &Principal, call: calls::Restart) -> impl Pending<()>;
    /// Runs a step that copies nothing on another node. Returns whether a task there uses or has used the volumes.
    fn ask_in_use(
        &self,
        node: NodeId,
        key: &VolumeKey,
        step: Step,
        timeout_ms: Option<u64>,
    ) -> impl Pending<bool>;

    /// Whether a task on this node uses the volumes.
    fn is_in_use(&self, key: &VolumeKey) -> impl Pending<bool>;
    fn local_volumes(&self, key: &VolumeKey) -> impl Pending<LocalVolumes>;
    /// Raises the generation of the volumes, and reports it.
    fn mark_used(&self, key: &VolumeKey, generation: Generation) -> impl Pending<()>;
    /// Fails if a task uses the volumes.
    fn delete_volumes(&self, key: &VolumeKey) -> impl Pending<()>;
    /// Stores the record from which a later agent concludes the move.
    fn write_move(&self, switch: Switch) -> impl Pending<()>;
    fn delete_move(&self, key: &VolumeKey) -> impl Pending<()>;
}

/// Lists the nodes that hold the volumes of an index, with the newest data last. Returns `None` unless this node is
/// the placer, and has the nodes' reports.
pub fn holders(core: &PlacerCore, key: &VolumeKey) -> Option<Vec<Holder>> {
    let (intent, view) = core.view().filter(|(_, view)| !view.gathering)?;
    let known = KnownVolumes::new(key, &intent.volumes, view, view.nodes.keys().copied());
    let is_away = |node| view.nodes.get(node).is_some_and(|node| node.status != NodeStatus::Live);
    // The placer may never have seen the report of a node that is away, and a primary reports only a mounted mirror.
    let is_mirrored = intent.volumes.get(key).is_some_and(|record| record.mirror.is_some());
    let recorded = intent.volumes.get(key).map(|record| &record.copy).filter(|copy| {
        (is_mirrored || is_away(&copy.node))
            && known.reported.iter().all(|reported| reported.node != copy.node)
    });
    let copies = known.reported.iter().chain(recorded);
    // Only the ledger stores the generation of a mirror.
    let current = known.current().filter(|_| is_mirrored);
    let copies = copies.map(|copy| current.as_ref().filter(|it| it.node == copy.node).unwrap_or(copy));
    let holder = |copy: &VolumeCopy| Holder {
        generation: copy.generation,
        node: copy.node,
        has_failed_disk: view.nodes.get(&copy.node).is_some_and(NodeView::has_failed_disk),
    };
    let mut holders: Vec<Holder> = copies.map(holder).collect();
    holders.sort();
    Some(holders)
}

/// Returns the generation just above those of all existing copies. If a task later starts with an older copy,
/// that copy reaches this generation too, and so remains the current one.
pub async fn next_generation(source: &impl Source, key: &VolumeKey) -> Result<Generation, Refusal> {
    let reported = source.holders(key).await?.pop().map(|holder| holder.generation);
    source.catch_up().await;
    let recorded = source.ledger().volumes.get(key).map(|record| record.copy.generation);
    let newest = reported.max(recorded).unwrap_or_default();
    Ok(Generation { seq: newest.seq.saturating_add(1), ..newest })
}

/// Polls `holds` until it returns true. Returns false if `patience_ms` runs out first.
pub async fn poll_until<F>(
    source: &impl Source,
    patience_ms: u64,
    holds: impl Fn() -> F,
) -> Result<bool, Refusal>
where
    F: Future<Output = Result<bool, Refusal>>,
{
    let deadline_ms = source.now_ms().saturating_add(patience_ms);
    while !holds().await? {
        if source.now_ms() >= deadline_ms {
            return Ok(false);
        }
        source.sleep(POLL_INTERVAL_MS).await;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The agent that finishes a move may be of a later version.
    #[test]
    fn the_record_of_a_move_is_as_it_was() {
        let job = JobKey { owner: "ann".into(), name: "db".into() };
        let task = StoppedTask {
            job: job.clone(),
            uid: Uid { cell: 1, index: 7, part: 0 },
            index: 0,
            restart_at: 9,
        };
        let switch = Switch {
            job,
            index: 0,
            to: NodeId(2),
            by: Principal("ann".into()),
            generation: Generation { cell: 1, activation: 2, seq: 3 },
            tasks: vec![task],
            grace_ms: 10_000,
            last_start: Some(SystemTime::UNIX_EPOCH),
            phase: Phase::Installing,
        };
        let golden = concat!(
            r#"{"job":{"owner":"ann","name":"db"},"index":0,"to":"0000000000000002","by":"ann","generation":[1,2,3],"#,
            r#""tasks":[{"job":{"owner":"ann","name":"db"},"uid":"1.7","index":0,"restart_at":9}],"grace_ms":10000,"#,
            r#""last_start":{"secs_since_epoch":0,"nanos_since_epoch":0},"phase":"installing"}"#
        );
        assert_eq!(serde_json::to_string(&switch).unwrap(), golden);
    }
}
