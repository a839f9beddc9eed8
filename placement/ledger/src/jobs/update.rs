//! Updates move a job's tasks from one version to the next (docs/protocol.md, Updates).
//!
//! An update is a list of the indexes that have the new version. All other indexes run the old version,
//! wherever they start. The placer extends the list step by step (`plan::update_step`). A rollback simply
//! drops the list, in a single entry that nothing can block.

mod cause;
pub(crate) mod verbs;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::{Generation, JobKey, NodeId, Uid, Version},
    image::{Pinned, has_same_images},
    job::document::with_job_settings,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{gang::GangEnd, record::FinishedRun, submit_all::first_state};
use crate::{
    Answer, CurrentDocument, JobRecord, Ledger, NodeUse, UnknownFields, VersionRecord,
    answer::{CHANGED, UNCHANGED},
    context::Context,
};

pub use self::cause::{StuckTask, UpdateCause};
pub use self::verbs::UpdateVerb;

/// An update that is open, or the last one.
#[serde_with::apply(BTreeMap => #[serde(default, skip_serializing_if = "BTreeMap::is_empty")])]
#[serde_with::apply(BTreeSet => #[serde(default, skip_serializing_if = "BTreeSet::is_empty")])]
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Update {
    /// The ledger index of the entry that began the update.
    pub id: u64,
    /// The rollback target, which is the last version that passed.
    pub from: Version,
    pub to: Version,
    pub state: UpdateState,
    /// Why it was halted or went back.
    pub reason: Option<UpdateCause>,
    /// The names of the first secrets that got their earlier values back with the rollback.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restored_secrets: Vec<String>,
    /// The index whose failure caused the halt or rollback.
    pub failed: Option<u32>,
    /// The indexes that should run the new version.
    pub released: BTreeSet<u32>,
    /// The current position in the job's stages. Past the last stage, the remaining tasks are updated.
    #[serde(default)]
    pub stage: u32,
    /// Number of the next step.
    #[serde(default)]
    pub seq: u32,
    /// Whether the job belongs to a stack, and gets a new image that may convert the data in its volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_convert_data: bool,
    /// For the joint rollback of covey 2.0.0: identifies the updates that were submitted together and are connected by `after`,
    /// by the index of their entry. 0 if the update stands alone.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub group: u64,
    /// For each failed task index that a user retried by resuming the update, the ledger index of that
    /// request. Only tasks of the new version restart.
    pub retried: BTreeMap<u32, u64>,
    /// Versions of earlier updates that this one replaced. Their healthy tasks stay until they are released.
    pub given_up: BTreeSet<Version>,
    /// The nodes that were lost during the watch period of a task of the new version, each with the newest
    /// such copy.
    pub lost_nodes: BTreeMap<NodeId, Generation>,
    /// How many node losses count against the update. Resuming the update resets the count.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub losses: u32,
    /// When the update began, in milliseconds since 1970. `progress_ms` and `ended_ms` use the same clock.
    pub began_ms: u64,
    pub progress_ms: u64,
    pub ended_ms: Option<u64>,
    /// How often a new placer has extended the deadline since the last progress.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub extensions: u32,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// Whether an update is in progress, and if not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    /// Waiting for the jobs in `after`.
    Queued,
    #[default]
    Moving,
    /// Paused by a user. Running tasks are left as they are.
    Paused,
    /// Failed, and waiting for a user.
    Halted,
    Done,
    /// Rolled back: every index has the old version again.
    Back,
}

/// Why a release has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// The name of the job that has failed it.
    pub job: String,
    /// The task whose log shows the failure, if a single task is to blame.
    pub index: Option<u32>,
    pub cause: UpdateCause,
}

impl UpdateState {
    /// Whether the update has neither completed nor rolled back.
    pub fn is_open(self) -> bool {
        !matches!(self, UpdateState::Done | UpdateState::Back)
    }
}

/// The placer's next step in an update. The command also names the update and the step number, because a user
/// may have changed the update in the meantime.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpdateStep {
    /// The version passed without an update, because one of its tasks became ready. Later updates can roll
    /// back to it.
    Passed {
        version: Version,
    },
    /// Every task now has this version's limits, so earlier limits no longer count against the quota.
    Replaced {
        version: Version,
    },
    /// All tasks requested during the freeze, up to entry `at`, are running.
    Served {
        at: u64,
    },
    /// These tasks of a service have finished. The step belongs to no update.
    TasksFinished {
        runs: Vec<FinishedRun>,
    },
    /// Ends this attempt of a gang, which may fail `retries` times. The step belongs to no update.
    EndAttempt {
        attempt: u32,
        retries: u32,
        end: Box<GangEnd>,
    },
    /// The jobs in `after` are ready.
    Begin,
    /// Gives `indexes` the new version, and returns `withdrawn` to the old one.
    Release {
        indexes: BTreeSet<u32>,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        withdrawn: BTreeSet<u32>,
    },
    /// These nodes were lost during the watch period of a task of the new version. Each is listed with that
    /// copy's generation.
    LostNodes {
        nodes: BTreeMap<NodeId, Generation>,
    },
    /// Changes the nodes of a system job. It belongs to no update, and is numbered by `SystemNodes::seq`.
    Nodes(BTreeMap<NodeId, NodeUse>),
    /// A task of an update that may convert data has become ready.
    Ready,
    /// The stage is complete.
    NextStage,
    Finish,
    GoBack {
        reason: UpdateCause,
        /// The index that has failed.
        index: Option<u32>,
    },
    Halt {
        reason: UpdateCause,
        /// The index that has failed.
        index: Option<u32>,
    },
}

impl Ledger {
    /// Applies a step from the placer. The step has no effect if the update has changed in the meantime.
    pub(crate) fn step_update(
        &mut self,
        at: &Context<'_>,
        uid: Uid,
        id: u64,
        seq: u32,
        step: &UpdateStep,
    ) -> Answer {
        let level = self.level;
        let Some(key) = self.update_index().by_uid.get(&uid).cloned() else { return UNCHANGED };
        let is_in_stack = self.has_releases() && self.stack_of(&key).is_some();
        let kept =
            self.jobs.get(&key).and_then(|record| record.rollback_target()).and_then(|target| {
                self.version_to_keep(&key, target.version, &target.document, &target.images)
            });
        let Some(record) = self.jobs.get_mut(&key) else { return UNCHANGED };
        if record.is_ended() || self.freeze.is_some() && record.step_waits_for_thaw(step) {
            return UNCHANGED;
        }
        let record = Arc::make_mut(record);
        if let (UpdateStep::Nodes(changes), true) = (step, seq == record.nodes.seq + 1) {
            record.change_nodes(changes, |id| self.roster.contains_key(id));
            return CHANGED;
        }
        if let Some(changed) = record.step_without_update(at, id, step) {
            if changed && is_in_stack && matches!(step, UpdateStep::Passed { .. }) {
                record.ready_version = Some(record.version);
            }
            return Answer::done(changed);
        }
        let count = record.count();
        let expected = if *step == UpdateStep::Begin { UpdateState::Queued } else { UpdateState::Moving };
        let current = |update: &&mut Update| update.state == expected && (update.id, update.seq) == (id, seq);
        let Some(update) = record.update.as_mut().filter(current) else { return UNCHANGED };
        update.seq = seq.saturating_add(1);
        match step {
            UpdateStep::Passed { .. } | UpdateStep::Replaced { .. } | UpdateStep::Nodes(_) => {}
            UpdateStep::Served { .. } | UpdateStep::TasksFinished { .. } | UpdateStep::EndAttempt { .. } => {}
            UpdateStep::Begin => {
                update.state = UpdateState::Moving;
                update.progressed(at.ms);
            }
            UpdateStep::Release { indexes, withdrawn } => {
                update.released.retain(|index| !withdrawn.contains(index));
                update.released.extend(indexes.iter().copied().filter(|index| *index < count));
                update.progressed(at.ms);
            }
            UpdateStep::LostNodes { nodes } => {
                for (node, copy) in nodes {
                    if !update.knows_loss(*node, *copy) {
                        update.lost_nodes.insert(*node, *copy);
                        update.losses = update.losses.saturating_add(1);
                    }
                }
            }
            UpdateStep::Ready => record.ready_version = Some(update.to),
            UpdateStep::NextStage => {
                update.stage = update.stage.saturating_add(1);
                update.progressed(at.ms);
            }
            UpdateStep::Finish => {
                let to = update.to;
                let released = update.released.clone();
                update.end(UpdateState::Done, at.ms, None);
                // If the released tasks have been stopped in the meantime, nothing has tested the version.
                if record.desired_indexes().any(|index| released.contains(&index)) {
                    record.mark_passed(to);
                }
            }
            UpdateStep::GoBack { reason, index } => {
                let reason = &reason.at_level(level);
                update.failed = *index;
                let group = update.group;
                let target = kept.unwrap_or(update.from);
                record.return_to(target, at, reason);
                self.roll_back_group(group, at.ms, &key.name);
                let failure = Failure { job: key.name.clone(), index: *index, cause: reason.clone() };
                self.fail_release(at, &key, failure, true);
            }
            UpdateStep::Halt { reason, index } => {
                let reason = &reason.at_level(level);
                update.failed = *index;
                update.state = UpdateState::Halted;
                update.set_reason(Some(reason));
                let failure = Failure { job: key.name.clone(), index: *index, cause: reason.clone() };
                self.fail_release(at, &key, failure, false);
            }
        }
        CHANGED
    }
}

impl Update {
    pub(crate) fn new(at: &Context<'_>, from: Version, to: Version, given_up: BTreeSet<Version>) -> Update {
        Update { id: at.index, from, to, given_up, began_ms: at.ms, progress_ms: at.ms, ..Update::default() }
    }

    /// Whether the loss of this copy's node has already been counted.
    pub fn knows_loss(&self, node: NodeId, copy: Generation) -> bool {
        self.lost_nodes.get(&node).is_some_and(|newest| *newest >= copy)
    }

    fn progressed(&mut self, now_ms: u64) {
        self.progress_ms = now_ms;
        self.extensions = 0;
    }

    fn end(&mut self, state: UpdateState, now_ms: u64, reason: Option<&UpdateCause>) {
        self.state = state;
        self.set_reason(reason);
        self.ended_ms = Some(now_ms);
        self.released.clear();
        self.given_up.clear();
    }
}

impl JobRecord {
    /// Returns the job's update unless it has completed or rolled back.
    pub fn open_update(&self) -> Option<&Update> {
        self.update.as_ref().filter(|update| update.state.is_open())
    }

    pub fn version_record(&self, version: Version) -> Option<&VersionRecord> {
        self.versions.iter().find(|record| record.version == version)
    }

    /// Returns the version to which the open update can roll back.
    pub fn rollback_target(&self) -> Option<&VersionRecord> {
        self.version_record(self.open_update()?.from)
    }

    /// Counts a change by a user, for compare-and-set.
    pub fn changed(&mut self, now_ms: u64) {
        self.revision = self.revision.saturating_add(1);
        self.changed_ms = now_ms;
    }

    /// The present version, or the last one before it that has passed.
    fn last_passed(&self) -> Option<Version> {
        let mut known = self.versions.iter().rev().filter(|known| known.version <= self.version);
        known.find(|known| known.passed).map(|known| known.version)
    }

    /// Applies a step that is independent of any update, and returns whether it changed anything. Returns
    /// `None` for a step that belongs to an update.
    fn step_without_update(&mut self, at: &Context<'_>, id: u64, step: &UpdateStep) -> Option<bool> {
        Some(match *step {
            UpdateStep::Passed { version } => {
                self.open_update().is_none() && self.version == version && self.mark_passed(version)
            }
            UpdateStep::Replaced { version } => {
                self.version == version && !take(&mut self.earlier_limits).is_empty()
            }
            UpdateStep::Served { at } => self.asked.take_if(|asked| asked.at == at).is_some(),
            UpdateStep::TasksFinished { ref runs } => self.record_finished_runs(runs),
            UpdateStep::EndAttempt { attempt, retries, ref end } => {
                self.end_attempt(at, attempt, retries, end)
            }
            UpdateStep::Begin if id == 0 => take(&mut self.queued).then(|| self.begin(at)).is_some(),
            _ => return None,
        })
    }

    /// Marks a version as passed, and returns whether that is a change.
    fn mark_passed(&mut self, version: Version) -> bool {
        let record = self.versions.iter_mut().find(|record| record.version == version);
        record.is_some_and(|record| !std::mem::replace(&mut record.passed, true))
    }

    /// Rolls all tasks back to the old version, even if the update has completed. Job-level settings keep
    /// their current values.
    pub(crate) fn roll_back_update(&mut self, now_ms: u64, reason: &UpdateCause) {
        let Some(update) = self.update.as_mut().filter(|update| update.state != UpdateState::Back) else {
            return;
        };
        let from = update.from;
        let to = update.to;
        update.end(UpdateState::Back, now_ms, Some(reason));
        self.set_version(from, to, reason);
    }

    /// Takes all tasks back to a version at once. If that is the version to which the open update leads, the update only halts.
    pub(crate) fn return_to(&mut self, version: Version, at: &Context<'_>, reason: &UpdateCause) {
        let present = self.version;
        match self.update.as_mut().filter(|update| update.state.is_open()) {
            Some(update) if version == present => {
                if update.state != UpdateState::Halted {
                    update.state = UpdateState::Halted;
                    update.set_reason(Some(reason));
                }
            }
            Some(update) => {
                update.from = version;
                self.roll_back_update(at.ms, reason);
            }
            None if version == present => {}
            None => {
                self.update = Some(Update::new(at, version, present, BTreeSet::new()));
                self.roll_back_update(at.ms, reason);
            }
        }
    }

    /// Makes `version` current, and marks `left` as rolled back.
    fn set_version(&mut self, version: Version, left: Version, reason: &UpdateCause) {
        if let Some(record) = self.versions.iter_mut().find(|record| record.version == left) {
            record.went_back = Some(reason.bounded());
        }
        let Some(record) = self.version_record(version) else { return };
        let document = with_job_settings(&record.document.value(), &self.document);
        let images = record.images.clone();
        self.version = version;
        self.ready_version.take_if(|ready| *ready > version);
        self.document = document.into();
        self.images = images;
    }

    /// Adopts images that equal the job's own but support more architectures, which a waiting task may need. This
    /// makes no new version. Returns whether the job has changed.
    pub(crate) fn add_variants(&mut self, at: &Context<'_>, images: BTreeMap<String, String>) -> bool {
        let variants = |images: &BTreeMap<String, String>| -> usize {
            images.values().map(|image| Pinned(image).manifests().count()).sum()
        };
        let has_more = has_same_images(&self.images, &images) && variants(&images) > variants(&self.images);
        if has_more {
            self.images = images;
            self.changed(at.ms);
        }
        has_more
    }

    /// Changes an existing job. A new version is rolled out by an update if there is a version to roll back
    /// to.
    pub(crate) fn submit_again(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        document: &CurrentDocument,
        images: BTreeMap<String, String>,
        again: bool,
    ) -> Result<Answer, Refusal> {
        let count = self.count();
        let keeps_count = !self.is_system() && !document.stored().has_count();
        let settings = if keeps_count { document.with_count(count) } else { document.clone() };
        let same = |other: &CurrentDocument, theirs: &BTreeMap<String, String>| {
            theirs.len() == images.len()
                && has_same_images(theirs, &images)
                && document.is_same_version(other)
        };
        if same(&self.document, &self.images) {
            let changed = !self.document.is_equivalent(&settings);
            if changed {
                self.document = settings;
                self.changed(at.ms);
                self.keep_count(count);
            }
            return Ok(self.answer(changed));
        }
        let open = self.open_update().map(|update| (update.from, update.to, update.given_up.clone()));
        let by = at.by.map_or("covey", |by| by.0.as_str());
        if let Some((from, ..)) = open
            && self.version_record(from).is_some_and(|old| same(&old.document.load(), &old.images))
        {
            self.roll_back_update(at.ms, &UpdateCause::Resubmitted { by: by.into() });
            self.document = with_job_settings(&self.document, &settings).into();
            self.keep_count(count);
            self.changed(at.ms);
            return Ok(self.answer(true));
        }
        let failed = self.versions.iter().rev().find(|old| {
            old.went_back.is_some() && old.version != self.version && same(&old.document.load(), &old.images)
        });
        if let (false, Some(failed)) = (again, failed)
            && let Some(cause) = &failed.went_back
        {
            let number = failed.version.number;
            let why = cause.text();
            let message = format!("this is version {number} of job {key}, which was rolled back: {why}");
            return Err(Refusal::conflict(message, "`covey run FILE --again` tries it again"));
        }
        let (from, mut given_up) = match open {
            Some((from, _, earlier)) => (Some(from), earlier),
            None => (self.last_passed(), BTreeSet::new()),
        };
        given_up.insert(self.version);
        given_up.retain(|version| Some(*version) != from);
        self.change(at, document.clone(), images);
        self.document = settings;
        self.keep_count(count);
        self.changed(at.ms);
        self.update = from.filter(|_| !self.is_batch()).map(|from| {
            let state = first_state(&self.document);
            Update { state, ..Update::new(at, from, self.version, given_up) }
        });
        Ok(self.answer(true))
    }

    /// Returns the pinned images that the job's tasks need now or would need after a rollback, each after its name.
    pub fn needed_images(&self) -> impl Iterator<Item = (&String, &String)> {
        let mut needed = self.versions_that_may_run();
        // Only a service with data returns to the version that was ready on it (PROTOCOL no-downgrade).
        needed.extend(self.ready_version.filter(|_| self.job().is_ok_and(|job| job.keeps_data())));
        let versions = self.versions.iter().filter(move |record| needed.contains(&record.version));
        self.images.iter().chain(versions.flat_map(|record| record.images.iter()))
    }

    /// The versions that must stay stored.
    pub(crate) fn needed_versions(&self) -> Vec<Version> {
        self.versions_that_may_run().into_iter().chain(self.ready_version).collect()
    }

    /// The present version, those of the update, and the last one that passed.
    fn versions_that_may_run(&self) -> Vec<Version> {
        let update = self.update.iter().flat_map(|update| [update.from, update.to]);
        let passed = self.versions.iter().rev().find(|record| record.passed).map(|record| record.version);
        update.chain(passed).chain([self.version]).collect()
    }
}

// The deadlines of updates when the placer changes.

/// How often a new placer may extend the deadline without progress in between. More would keep an update open for ever in a
/// cell whose placer changes all the time.
const MAX_EXTENSIONS: u32 = 8;

impl Ledger {
    /// Restarts the deadlines when a new placer takes over, because updates could not progress without a
    /// placer.
    pub(crate) fn extend_deadlines(&mut self, now_ms: u64) {
        for (key, record) in &self.jobs.clone() {
            let moving =
                |update: &Update| update.state == UpdateState::Moving && update.extensions < MAX_EXTENSIONS;
            if record.update.as_ref().is_some_and(moving)
                && let Some(update) = self.job_mut(key).and_then(|record| record.update.as_mut())
            {
                update.extensions += 1;
                update.progress_ms = now_ms;
            }
        }
    }
}
