//! Stacks and their releases (docs/protocol.md, Releases).
//!
//! A stack is the set of an owner's jobs that have the same `stack` key. The jobs remain the unit of everything else, and a
//! [`Stack`] only records which definitions they had together. `begin` turns each change of those jobs into a [`Release`],
//! and `progress` takes a release to its end, or back to the last release that was done.

mod begin;
mod copies;
mod data_history;
mod edits;
mod following;
mod previews;
mod progress;
mod restore;
mod stopped;
mod tags;
mod wording;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    ids::{JobKey, Principal, Version},
    image::Pinned,
    job::Job,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    begin::shares_address,
    following::{FollowStep, NewFollowing, credential_of, follower_of},
    progress::{ReleaseStep, dependencies},
    restore::StackPiece,
    tags::{FollowedTag, TagOutcome, TagRecord, TagTrouble, TagVerdict},
};
use crate::{
    JobRecord, Ledger, SecretKey, StoredDocument, UnknownFields, UpdateState, jobs::share::RECORD_BYTES,
};
pub use crate::{
    followed::{
        Attempt, FOLLOWER_SUFFIX, FailedCommit, Followed, Following, MAX_FOLLOW_ITEMS, MAX_GIT_NAME,
        MAX_LISTED_BRANCHES, MAX_REPORT_TEXT, OUTPUT_HEADING, Previews, Report, Tried, Trouble,
    },
    jobs::update::Failure,
    new_release::{Edit, NewRelease, NewSecret, NodeFolder, ReleaseKind, Source},
    stack_copy::{COPY_LEASE_MS, CopyState, CopyStep, NewCopy, StackCopy, name_in_copy, rehearsal_prefix},
};

/// Stacks are named like jobs: by an owner and a name.
pub type StackKey = JobKey;

/// How many releases a stack keeps.
pub const MAX_RELEASES: usize = 20;
/// The bytes that are charged for each job of a release.
const RELEASED_JOB_BYTES: u64 = 128;
/// Follows the stack's name in the name of the secret that holds its variables.
pub const VARIABLES_SUFFIX: &str = ".covey-variables";

/// The history of a stack.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stack {
    /// Oldest first. A stack that was removed keeps them for as long as it has volumes or a folder.
    pub releases: Vec<Release>,
    /// The number of the last release before the stack was removed. Only a rollback by number goes back that far.
    #[serde(skip_serializing_if = "model::is_default")]
    removed_after: u64,
    /// The definitions that the releases refer to, by their hashes.
    definitions: BTreeMap<String, Definition>,
    /// The sources that the releases refer to, by their hashes.
    sources: BTreeMap<String, Source>,
    /// Set if the stack is a copy of another one. All its jobs are then confined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<StackCopy>,
    /// The checks of the tags that its jobs follow, by the names of the images.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, TagRecord>,
    /// Whose rights and limits apply to those tags.
    #[serde(skip_serializing_if = "Option::is_none")]
    deployer: Option<Principal>,
    /// The folder in which the stack ran when it was last removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_folder: Option<NodeFolder>,
    /// The keys that the stack ignored when it was last removed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    left_ignored: BTreeSet<String>,
    /// Whether the stack was removed, and nothing but `left_ignored` remains. Any variables are for its next release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_cleared: bool,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    unknown_fields: UnknownFields,
}

/// All that is needed to submit a job again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    pub document: StoredDocument,
    /// The digest of each image, by its name.
    pub images: BTreeMap<String, String>,
}

/// One change of a stack.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Release {
    /// Counts from 1.
    pub number: u64,
    pub state: ReleaseState,
    pub kind: ReleaseKind,
    pub by: Option<Principal>,
    /// When the release began, in milliseconds since 1970. The other times use the same clock.
    pub at_ms: u64,
    pub ended_ms: Option<u64>,
    pub message: Option<String>,
    /// The commit of the repository that the source was in.
    pub commit: Option<String>,
    /// The hash of the source, if the stack has one (see [`Stack::source`]).
    pub source: Option<String>,
    /// Identifies the values that were used, within the stack's [`variables_secret`].
    pub variables: Option<u64>,
    /// How the jobs differ from what the source describes, oldest first.
    pub edits: Vec<Edit>,
    /// All jobs of the stack, by name.
    pub jobs: BTreeMap<String, ReleasedJob>,
    /// The jobs whose tasks must become ready. Only these can fail the release.
    pub changed: BTreeSet<String>,
    /// The jobs that are stopped once the rest is done.
    pub removed: BTreeSet<String>,
    /// The jobs that left the stack when the release began.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub left: BTreeSet<String>,
    /// The stopped jobs whose definitions have not run yet. The release runs again when they start.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub deferred: BTreeSet<String>,
    /// The secrets that got new values. No rollback restores them.
    pub secrets: BTreeSet<String>,
    pub failure: Option<Failure>,
    /// Set once the release has begun to return. Its state is `Running` until that is complete.
    pub rollback: Option<Rollback>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// How far a release has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ReleaseState {
    #[default]
    Running,
    /// All tasks that it changed were ready.
    Done,
    /// It failed, and the stack has returned to the last release that was done.
    RolledBack,
    /// It failed, and the stack stays on it. It is still done if its tasks become ready later.
    Failed,
    /// A newer release began before it had ended.
    Superseded,
}

/// One job of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedJob {
    pub version: Version,
    /// The hash of its definition (see [`Stack::definition`]).
    pub definition: String,
}

/// The return of a failed release.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollback {
    /// The number of the release to which the stack returns.
    pub to: u64,
    /// The jobs whose turn has not come yet.
    pub waiting: BTreeSet<String>,
    /// What was done with each of the other jobs.
    pub outcomes: BTreeMap<String, Outcome>,
    /// When jobs last had their turn.
    pub progress_ms: u64,
}

/// What a rollback has done with one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It has its earlier definition again.
    Returned,
    /// The release had added it, or it is a step that had not begun. It keeps its volumes.
    Stopped,
    /// It stays on its new image, which may have converted the data in its volumes (PROTOCOL no-downgrade).
    KeptImage,
    /// It is a step that has run, and is neither undone nor repeated.
    StepRan,
    /// The cell no longer accepts its earlier definition, for example because another job has taken its port.
    Rejected,
}

/// Returns the secret that holds the variables of a stack. As a secret, they are encrypted, resealed by a rotation, and
/// included in snapshots.
pub fn variables_secret(stack: &StackKey) -> SecretKey {
    SecretKey { owner: stack.owner.clone(), name: format!("{}{VARIABLES_SUFFIX}", stack.name) }
}

impl Stack {
    /// The releases since the stack was last removed.
    pub fn present(&self) -> &[Release] {
        &self.releases[self.releases.partition_point(|release| release.number <= self.removed_after)..]
    }

    pub fn latest(&self) -> Option<&Release> {
        self.present().last()
    }

    fn latest_mut(&mut self) -> Option<&mut Release> {
        self.releases.last_mut().filter(|release| release.number > self.removed_after)
    }

    fn next_number(&self) -> u64 {
        self.releases.last().map_or(0, |last| last.number) + 1
    }

    pub fn release(&self, number: u64) -> Option<&Release> {
        self.releases.iter().find(|release| release.number == number)
    }

    /// The target of an automatic rollback.
    pub fn last_done(&self) -> Option<&Release> {
        self.present().iter().rfind(|release| release.state == ReleaseState::Done)
    }

    /// The release that the stack is on: the latest one, unless that one returns or has returned.
    pub fn current(&self) -> Option<&Release> {
        let latest = self.latest()?;
        latest.rollback.as_ref().map_or(Some(latest), |rollback| self.release(rollback.to))
    }

    /// The release that was done before the current one, which is the target of `covey rollback STACK`.
    pub fn previous(&self) -> Option<&Release> {
        let current = self.current()?.number;
        self.present().iter().rfind(|release| release.state == ReleaseState::Done && release.number < current)
    }

    pub fn source(&self, release: &Release) -> Option<&Source> {
        self.sources.get(release.source.as_ref()?)
    }

    /// The folder in which the stack runs in place, or ran before it was removed.
    pub fn folder(&self) -> Option<&NodeFolder> {
        let source = self.current().and_then(|release| self.source(release));
        source.map_or(self.left_folder.as_ref(), |source| source.folder.as_ref())
    }

    /// The keys that the stack leaves out of its Compose files, or left out before it was removed.
    pub fn ignored(&self) -> &BTreeSet<String> {
        let source = self.current().and_then(|release| self.source(release));
        source.map_or(&self.left_ignored, |source| &source.ignored)
    }

    /// Returns `None` if the release lacks the job, or if the job had already shrunk to a summary.
    pub fn definition(&self, release: &Release, job: &str) -> Option<&Definition> {
        self.definitions.get(&release.jobs.get(job)?.definition)
    }

    /// The names and pinned images of the current and the previous release, which must not be pruned.
    pub fn needed_images(&self) -> impl Iterator<Item = (&String, &String)> {
        let jobs =
            self.current().into_iter().chain(self.previous()).flat_map(|release| release.jobs.values());
        let definitions = jobs.filter_map(|job| self.definitions.get(&job.definition));
        definitions.flat_map(|definition| definition.images.iter())
    }

    /// The pinned images of all releases, which are kept while the disk has room.
    pub fn history_images(&self) -> impl Iterator<Item = &String> {
        self.definitions.values().flat_map(|definition| definition.images.values())
    }

    /// The size that counts against the owner's share of the ledger.
    pub(crate) fn bytes(&self) -> u64 {
        let of_release = |release: &Release| {
            let edits: u64 = release.edits.iter().map(Edit::bytes).sum();
            RECORD_BYTES + RELEASED_JOB_BYTES * release.jobs.len() as u64 + edits
        };
        let releases: u64 = self.releases.iter().map(of_release).sum();
        let definitions: usize = self.definitions.values().map(|it| it.document.charged_bytes).sum();
        let sources: usize = self.sources.values().map(|source| source.json.len()).sum();
        let folder = self.left_folder.as_ref().map_or(0, |folder| RECORD_BYTES + folder.path.len() as u64);
        let ignored: u64 = self.left_ignored.iter().map(|key| RECORD_BYTES + key.len() as u64).sum();
        let claimed = self.copy.as_ref().map_or(0, |copy| RELEASED_JOB_BYTES * copy.jobs.len() as u64);
        releases + folder + ignored + claimed + (definitions + sources) as u64
    }

    /// Adds a release, and forgets the oldest ones. The last release that was done always stays.
    fn push(&mut self, release: Release) {
        self.is_cleared = false;
        self.releases.push(release);
        if self.releases.len() > MAX_RELEASES {
            let needed = self.last_done().map(|done| done.number);
            let oldest = self.releases.iter().position(|release| Some(release.number) != needed);
            self.releases.remove(oldest.unwrap_or_default());
        }
        self.forget_unused();
    }

    /// Deletes the definitions and sources to which no release refers.
    fn forget_unused(&mut self) {
        let jobs = self.releases.iter().flat_map(|release| release.jobs.values());
        let used: BTreeSet<&String> = jobs.map(|job| &job.definition).collect();
        self.definitions.retain(|hash, _| used.contains(hash));
        self.sources.retain(|hash, _| self.releases.iter().any(|it| it.source.as_ref() == Some(hash)));
    }
}

impl Release {
    /// Whether the release waits for its tasks. A failed one still does, because they may recover.
    pub fn awaits_tasks(&self) -> bool {
        matches!(self.state, ReleaseState::Running | ReleaseState::Failed) && self.rollback.is_none()
    }

    /// Returns the rollback while it is in progress.
    pub fn open_rollback(&self) -> Option<&Rollback> {
        self.rollback.as_ref().filter(|_| self.state == ReleaseState::Running)
    }

    fn end(&mut self, state: ReleaseState, now_ms: u64) {
        self.state = state;
        self.ended_ms = Some(now_ms);
    }
}

impl JobRecord {
    /// The name of the stack whose releases include this job. A pruned job has left its stack, and a one-off job
    /// never joins it (PROTOCOL one-off).
    pub fn released_with(&self) -> Option<&str> {
        self.stored().stack().filter(|_| !self.pruned && self.run.is_none() && !self.stored().is_one_off())
    }

    /// Tells a user how to repeat the job once it has ended. `covey up` does not repeat a step that has succeeded.
    pub fn how_to_run_again(&self, key: &JobKey) -> String {
        if self.stays_startable() && !self.runs_once() {
            return format!("`covey start {key}` starts it again");
        }
        let stack = self.stored().stack().filter(|_| self.origin().is_some_and(crate::Origin::is_compose));
        match stack.and_then(|stack| key.name.strip_prefix(stack)?.strip_prefix('-')) {
            Some(service) => format!("`covey run {service}` in the folder of its Compose file runs it again"),
            None => "`covey run FILE` runs the job again once it has ended".into(),
        }
    }

    /// Whether the job runs once, as a migration does. A rollback neither undoes nor repeats such a job.
    pub fn runs_once(&self) -> bool {
        self.is_batch() && self.schedule.is_none()
    }

    /// Whether a task has been given a new image that may be converting its data, and has not been ready yet. Only the job's own
    /// update may interrupt it (PROTOCOL no-downgrade).
    pub fn is_converting_data(&self) -> bool {
        self.open_update().is_some_and(|update| {
            update.may_convert_data
                && update.state != UpdateState::Halted
                && !update.released.is_empty()
                && self.ready_version != Some(update.to)
                && !self.stopped
        })
    }

    /// Whether a task has been ready on a new image that may have converted its data, and the update is still open. The indexes
    /// that it has released must not start the old version again (PROTOCOL no-downgrade).
    pub fn has_converted_data(&self) -> bool {
        self.open_update()
            .is_some_and(|update| update.may_convert_data && self.ready_version == Some(update.to))
    }
}

impl Ledger {
    /// Returns the stacks of an owner, in the order of their names.
    pub fn stacks_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = (&'a StackKey, &'a Arc<Stack>)> {
        let first = StackKey { owner: owner.into(), name: String::new() };
        self.stacks.range(first..).take_while(move |(key, _)| key.owner == owner)
    }

    /// Returns the jobs of a stack, including the stopped ones.
    pub fn members<'a>(
        &'a self,
        stack: &'a StackKey,
    ) -> impl Iterator<Item = (&'a JobKey, &'a Arc<JobRecord>)> {
        self.jobs_of(&stack.owner).filter(|(_, record)| record.released_with() == Some(stack.name.as_str()))
    }

    /// Returns the stack that a job belongs to.
    pub fn stack_of(&self, job: &JobKey) -> Option<StackKey> {
        Some(job.sibling(self.jobs.get(job)?.released_with()?))
    }

    /// Returns the version that a job must keep instead of returning to the version `target` with the given images
    /// (PROTOCOL no-downgrade).
    pub fn version_to_keep(
        &self,
        job: &JobKey,
        target: Version,
        document: &StoredDocument,
        images: &BTreeMap<String, String>,
    ) -> Option<Version> {
        let record = self.jobs.get(job)?;
        let ready = record.version_record(record.ready_version?)?;
        let ready_job = ready.job()?;
        let target_job = document.job().ok()?;
        let has_new_image = !has_same_image(&ready_job, &ready.images, &target_job, images);
        (ready.version > target && has_new_image && self.is_data_service(job, &ready_job))
            .then_some(ready.version)
    }

    /// Whether a job has stayed on a newer image than it had in `release`, because of its data (PROTOCOL no-downgrade).
    pub fn keeps_newer_image(&self, job: &JobKey, stack: &Stack, release: &Release) -> bool {
        let Some(released) = release.jobs.get(&job.name) else { return false };
        let Some(old) = stack.definition(release, &job.name) else { return false };
        self.version_to_keep(job, released.version, &old.document, &old.images).is_some()
    }

    /// Whether a job belongs to a stack whose failures are all over, because a later release is done.
    pub fn has_outlived_failures(&self, job: &JobKey) -> bool {
        let stack = self.stack_of(job).and_then(|stack| self.stacks.get(&stack));
        stack.is_some_and(|stack| stack.failed_release().is_none())
    }

    /// Whether a version of a job keeps data with a program that is not the user's own code. That code is an image that the stack
    /// builds, or that one of its jobs runs without a volume.
    fn is_data_service(&self, key: &JobKey, job: &Job) -> bool {
        let Some(stack) = self.stack_of(key).and_then(|stack| self.stacks.get(&stack)) else { return false };
        let Some(release) = stack.latest() else { return false };
        let image = &job.task.image;
        let is_built = stack.source(release).is_some_and(|source| source.builds.contains(image));
        let definitions = release.jobs.keys().filter_map(|name| stack.definition(release, name));
        let mut jobs = definitions.filter_map(|definition| definition.document.job().ok());
        let is_own_code = is_built || jobs.any(|other| other.task.image == *image && !other.keeps_data());
        job.keeps_data() && !is_own_code
    }

    fn stack_mut(&mut self, key: &StackKey) -> Option<&mut Stack> {
        self.stacks.get_mut(key).map(Arc::make_mut)
    }

    fn latest_release_mut(&mut self, key: &StackKey) -> Option<&mut Release> {
        self.stack_mut(key)?.latest_mut()
    }

    /// Forgets the stacks that have no jobs left. Their variables, secrets and releases stay for as long as their volumes do,
    /// because the data is useless without the password of its database. A stack that ran in place keeps them too, because
    /// covey never deletes the data in its folder. The ignored keys always stay.
    pub(crate) fn forget_removed_stacks(&mut self) {
        for (key, stack) in &self.stacks.clone() {
            let latest = stack.latest().into_iter().flat_map(|release| release.jobs.keys());
            let mut known_jobs = latest.map(|name| key.sibling(name));
            // A copy must stay confined until its first release, and only the placer ends its removal. A preview stays
            // as long as its branch.
            let keeps_copy = stack.copy.as_ref().is_some_and(|copy| {
                copy.preview.is_some()
                    || copy.state != CopyState::Permanent
                    || !copy.has_had_jobs
                    || self.has_jobs_of(key, copy)
            });
            if stack.is_cleared
                || keeps_copy
                || stack.copy.is_some() && self.followed.contains_key(key)
                || known_jobs.any(|job| self.jobs.contains_key(&job))
                || self.members(key).next().is_some()
            {
                continue;
            }
            let has_volumes =
                self.volumes.of_owner(&key.owner).any(|(_, it)| it.stack.as_ref() == Some(&key.name));
            let left_folder = stack.folder().filter(|_| stack.copy.is_none()).cloned();
            let left_ignored = stack.ignored().clone();
            let is_cleared = left_folder.is_none() && !self.has_copied_volumes(key) && !has_volumes;
            if is_cleared {
                self.secrets.remove(&variables_secret(key));
                if self.has_operations() {
                    // The cell may have the only copy of a value that did not come from a file.
                    self.remove_unused_secrets(key, |secret| secret.by_run);
                }
            }
            if is_cleared && left_ignored.is_empty() {
                self.stacks.remove(key);
            } else if is_cleared || stack.latest().is_some() {
                let copy = stack.copy.clone().filter(|_| !is_cleared);
                let mut left = Stack { copy, left_folder, left_ignored, is_cleared, ..Stack::default() };
                if self.has_operations() && !is_cleared {
                    left.removed_after = stack.next_number() - 1;
                    left.releases.clone_from(&stack.releases);
                    left.definitions.clone_from(&stack.definitions);
                    left.sources.clone_from(&stack.sources);
                }
                self.stacks.insert(key.clone(), Arc::new(left));
            }
        }
    }
}

/// Whether the tasks of two versions run the same image.
fn has_same_image(
    one: &Job,
    images_of_one: &BTreeMap<String, String>,
    other: &Job,
    images_of_other: &BTreeMap<String, String>,
) -> bool {
    match (images_of_one.get(&one.task.image), images_of_other.get(&other.task.image)) {
        (Some(one), Some(other)) => Pinned(one).is_same(Pinned(other)),
        _ => false,
    }
}
