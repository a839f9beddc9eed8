//! Follows the tags of the jobs that have `pull_every` (docs/following.md). The placer asks the registries, and everything
//! that it decides is here.

use std::collections::BTreeMap;

use model::{
    ids::{JobKey, Principal, TaskKey},
    image::Pinned,
    job::document::identity_in,
    util::text::truncate,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{NewRelease, Release, ReleaseKind, ReleaseState, Stack, StackKey, follower_of};
use crate::{
    Answer, Expect, JobRecord, Ledger, Role, Submission, Submissions,
    answer::{CHANGED, UNCHANGED},
    context::Context,
};

/// The delay after a first failure, unless the tag is checked more often anyway.
const RETRY_MS: u64 = 300_000;
/// Failures are a problem after this many intervals, or after `MAX_PATIENCE_MS`.
const PATIENT_INTERVALS: u64 = 10;
const MAX_PATIENCE_MS: u64 = 3_600_000;
const MAX_TROUBLE_BYTES: usize = 1024;

/// What the cell remembers about a followed tag. Times are in milliseconds since 1970.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TagRecord {
    /// When the last check has succeeded.
    pub checked_ms: Option<u64>,
    /// The text of the `Pinned` that was dealt with last. It is not released until the tag moves again.
    pub settled: Option<String>,
    /// The number of the stack's latest release at that time.
    pub settled_release: u64,
    /// Whether the last check has made a release. The next one follows as soon as that has ended.
    pub has_released: bool,
    pub trouble: Option<TagTrouble>,
}

/// Why the checks of a tag fail.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TagTrouble {
    pub since_ms: u64,
    pub last_ms: u64,
    pub text: String,
}

/// The result of checking a tag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TagOutcome {
    /// The tag means this image, which needs no release.
    Settled {
        pinned: String,
    },
    /// The tag has moved, and a release has begun.
    Released,
    Failed {
        text: String,
    },
}

/// What to do about the image that a tag means now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TagVerdict {
    /// The jobs have it already.
    Current,
    /// Its release has failed or was undone.
    Held,
    Moved,
}

/// A tag that the running jobs of a stack follow.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FollowedTag {
    /// The shortest interval that a job asks for.
    pub every_ms: u64,
    /// The text of the `Pinned` that each job has, by the job's name.
    pub jobs: BTreeMap<String, String>,
    pub record: TagRecord,
}

impl FollowedTag {
    /// When the registry is to be asked next. The delay after a failure grows, because each attempt may make backups.
    pub fn due_ms(&self) -> u64 {
        if let Some(trouble) = &self.record.trouble {
            let failing_ms = trouble.last_ms.saturating_sub(trouble.since_ms);
            return trouble.last_ms.saturating_add(failing_ms.max(RETRY_MS).min(self.every_ms));
        }
        let checked_ms = self.record.checked_ms.filter(|_| !self.record.has_released);
        checked_ms.map_or(0, |checked_ms| checked_ms.saturating_add(self.every_ms))
    }

    /// Returns the trouble once it has lasted long enough to be a problem.
    pub fn lasting_trouble(&self, now_ms: u64) -> Option<&TagTrouble> {
        let patience_ms = self.every_ms.saturating_mul(PATIENT_INTERVALS).min(MAX_PATIENCE_MS);
        self.record.trouble.as_ref().filter(|it| now_ms.saturating_sub(it.since_ms) >= patience_ms)
    }

    /// Whether all jobs that follow the tag have this image.
    pub fn runs(&self, image: Pinned<'_>) -> bool {
        self.jobs.values().all(|own| image.includes(Pinned(own)))
    }

    /// Whether the tag meant this image when it was last dealt with.
    pub fn has_settled(&self, image: Pinned<'_>) -> bool {
        self.record.settled.as_ref().is_some_and(|settled| image.includes(Pinned(settled)))
    }

    /// Decides about the image that the registry has for the tag `name`. The releases tell what was tried, so the
    /// decision holds even if a placer was lost before it could record its own release.
    pub fn verdict(&self, stack: &Stack, name: &str, image: Pinned<'_>) -> TagVerdict {
        if self.runs(image) {
            return TagVerdict::Current;
        }
        let has_tried = |release: &Release| {
            let counts = release.number > self.record.settled_release || release.failure.is_some();
            let mut pins =
                self.jobs.keys().filter_map(|job| stack.definition(release, job)?.images.get(name));
            counts && pins.any(|pinned| image.includes(Pinned(pinned)))
        };
        if self.has_settled(image) || stack.releases.iter().any(has_tried) {
            TagVerdict::Held
        } else {
            TagVerdict::Moved
        }
    }
}

/// Returns the tag that a job would follow while it runs, and the interval.
fn tag_of<'a>(stack: &Stack, record: &'a JobRecord) -> Option<(&'a str, u64)> {
    let every_ms = record.stored().pull_every_ms()?;
    let name = record.document["task"]["image"].as_str()?;
    let source = stack.current().and_then(|release| stack.source(release));
    let is_built = source.is_some_and(|source| source.builds.contains(name));
    let is_tag = !name.contains('@') && !name.starts_with("sha256:") && !name.starts_with("file://");
    (is_tag && !is_built).then_some((name, every_ms))
}

impl Ledger {
    /// Returns the principal whose rights and limits apply to a stack's tags, unless it has lost its access.
    pub fn deployer(&self, key: &StackKey) -> Option<Principal> {
        let deployer = self.stacks.get(key)?.deployer.as_ref()?;
        let follower = follower_of(key);
        if deployer.task().is_none_or(|task| task.job != follower) {
            return self.role(deployer).map(|_| deployer.clone());
        }
        // Following again replaces the follower.
        let record = self.jobs.get(&follower)?;
        let task = TaskKey { uid: record.uid, index: 0 };
        Some(Principal::of_task(&follower, task, &identity_in(&record.document)?))
    }

    /// Returns the deployer after `release`. An admin lends their rights only to tags that they have chosen, and only
    /// until somebody else changes the stack.
    pub(super) fn next_deployer(
        &self,
        at: &Context<'_>,
        key: &StackKey,
        stack: &Stack,
        release: &Release,
    ) -> Option<Principal> {
        let has_tags = self.members(key).any(|(_, record)| record.stored().pull_every_ms().is_some());
        let mut own_edits = release.edits.iter().filter(|edit| edit.release == release.number);
        let chooses_tags = release.kind == ReleaseKind::Deploy
            || own_edits.any(|edit| edit.path == ["pull_every"] || edit.path == ["task", "image"]);
        let takes_over = |by: &&Principal| chooses_tags || self.role(by) != Some(Role::Admin);
        at.principal.filter(takes_over).or(stack.deployer.as_ref()).filter(|_| has_tags).cloned()
    }

    /// Returns the tags that a stack follows, by the names of the images.
    pub fn followed_tags(&self, key: &StackKey) -> BTreeMap<String, FollowedTag> {
        let mut tags = BTreeMap::new();
        let Some(stack) = self.stacks.get(key) else { return tags };
        for (job, record) in self.members(key).filter(|(_, record)| !record.is_finished()) {
            let Some((name, every_ms)) = tag_of(stack, record) else { continue };
            let Some(pinned) = record.images.get(name) else { continue };
            let tag = tags.entry(name.to_owned()).or_insert_with(|| FollowedTag {
                every_ms,
                jobs: BTreeMap::new(),
                record: stack.tags.get(name).cloned().unwrap_or_default(),
            });
            tag.every_ms = tag.every_ms.min(every_ms);
            tag.jobs.insert(job.name.clone(), pinned.clone());
        }
        tags
    }

    /// Returns a job of the stack that follows the tag `name`, even if it is stopped, and the image that it has.
    pub fn followed_image<'a>(&'a self, key: &'a StackKey, name: &str) -> Option<(&'a JobKey, &'a String)> {
        let stack = self.stacks.get(key)?;
        let followers = self.members(key).filter(|(_, record)| {
            !record.runs_once() && tag_of(stack, record).is_some_and(|(own, _)| own == name)
        });
        let (job, record) = followers.min_by_key(|(_, record)| record.is_ended())?;
        Some((job, record.images.get(name)?))
    }

    /// Whether covey may begin a release of the stack by itself.
    pub fn may_follow_tags(&self, key: &StackKey) -> bool {
        let latest = self.stacks.get(key).and_then(|stack| stack.latest());
        self.freeze.is_none() && latest.is_some_and(|latest| latest.state != ReleaseState::Running)
    }

    /// Returns the release that gives new images to all jobs that use their tags, as `covey up` would. Stopped services
    /// stay stopped. `moved` has the text of a `Pinned` for each name.
    pub fn release_of_tags(&self, key: &StackKey, moved: &BTreeMap<String, String>) -> Option<Submissions> {
        let stack = self.stacks.get(key)?;
        let base = stack.current()?;
        let mut jobs = Vec::new();
        for (job, record) in self.members(key) {
            let (document, mut images) = match (&record.summary, stack.definition(base, &job.name)) {
                (None, _) => (Value::clone(&record.document), record.images.clone()),
                (Some(_), Some(definition)) => (definition.document.value(), definition.images.clone()),
                (Some(_), None) => continue,
            };
            let name = document["task"]["image"].as_str().unwrap_or_default();
            let Some(pinned) = moved.get(name) else { continue };
            images.insert(name.to_owned(), pinned.clone());
            let expect = match record.stopped {
                true => Expect::Absent,
                false => {
                    Expect::Version { uid: record.uid, version: record.version, revision: record.revision }
                }
            };
            let origin = record.origin().cloned();
            jobs.push(Submission { job: job.clone(), document, images, expect, origin });
        }
        let moves: Vec<String> = moved
            .iter()
            .map(|(name, pinned)| format!("{name} moved to {}", Pinned(pinned).short_digest()))
            .collect();
        let release = NewRelease {
            stack: key.name.clone(),
            read: Some(stack.latest()?.number),
            message: Some(moves.join(", ")),
            commit: base.commit.clone(),
            source: stack.source(base).cloned(),
            variables: base.variables,
            edits: self.edits_since(key, stack, base),
            ..NewRelease::default()
        };
        let keeps_stopped = self.may_meet_stopped_jobs(&jobs);
        Some(Submissions {
            jobs,
            again: true,
            keeps_stopped,
            release: Some(Box::new(release)),
            ..Submissions::default()
        })
    }

    /// Records the checks of some tags, and forgets the tags that no job has any more.
    pub(crate) fn record_tags(
        &mut self,
        at: &Context<'_>,
        key: &StackKey,
        outcomes: &BTreeMap<String, TagOutcome>,
    ) -> Answer {
        let Some(stack) = self.stacks.get(key) else { return UNCHANGED };
        let latest = stack.latest().map_or(0, |latest| latest.number);
        let mut tags = stack.tags.clone();
        for (name, outcome) in outcomes {
            let record = tags.entry(name.clone()).or_default();
            let earlier_trouble = record.trouble.take();
            record.has_released = *outcome == TagOutcome::Released;
            match outcome {
                TagOutcome::Settled { pinned } => {
                    record.checked_ms = Some(at.ms);
                    record.settled = Some(pinned.clone());
                    record.settled_release = latest;
                }
                TagOutcome::Released => record.checked_ms = Some(at.ms),
                TagOutcome::Failed { text } => {
                    let since_ms = earlier_trouble.map_or(at.ms, |trouble| trouble.since_ms);
                    let text = truncate(text.clone(), MAX_TROUBLE_BYTES);
                    record.trouble = Some(TagTrouble { since_ms, last_ms: at.ms, text });
                }
            }
        }
        tags.retain(|name, _| self.members(key).any(|(_, record)| record.images.contains_key(name)));
        if let Some(stack) = self.stack_mut(key) {
            stack.tags = tags;
        }
        CHANGED
    }
}
