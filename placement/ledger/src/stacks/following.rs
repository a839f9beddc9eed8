//! Stacks that follow a git branch (docs/following.md). One entry changes the record, the credential and the follower together.

use std::sync::Arc;

use model::{error::Refusal, ids::JobKey, preview::REMOVAL_HINT};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Attempt, FOLLOWER_SUFFIX, FailedCommit, Following, NewSecret, Report, StackKey, Tried, Trouble};
use crate::{
    Answer, Ledger, SecretKey, Submission, Submissions,
    answer::{CHANGED, UNCHANGED},
    context::Context,
};

/// The bytes that are charged for a followed stack. Reports cannot fail, so this covers the largest record.
const FOLLOWING_BYTES: u64 = 64 << 10;

/// A change of what a stack follows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FollowStep {
    /// Replaces the record, and starts a new follower.
    Begin(Box<NewFollowing>),
    Report(Report),
    /// Deletes the record, the follower and the credential.
    End,
}

/// All that a stack needs to follow a branch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewFollowing {
    pub following: Following,
    /// A new value for the stack's [`credential_of`].
    pub credential: Option<NewSecret>,
    pub follower: Submission,
}

/// Returns the job that keeps a stack at the head of its branch.
pub fn follower_of(stack: &StackKey) -> JobKey {
    stack.sibling(&format!("{}{FOLLOWER_SUFFIX}", stack.name))
}

/// Returns the secret with a stack's deploy key or password. Its name has no dot, so it belongs to no stack, and no file in a
/// repository can mount it.
pub fn credential_of(stack: &StackKey) -> SecretKey {
    stack.sibling(&format!("{}-covey-git", stack.name))
}

impl Following {
    fn record(&mut self, report: &Report, now_ms: u64) {
        self.reported_ms = now_ms;
        match report {
            Report::Listed { host_key, .. } => {
                self.checked_ms = Some(now_ms);
                self.trouble = None;
                self.host_key = self.host_key.take().or_else(|| host_key.clone());
            }
            Report::Unreachable { text } => {
                let since_ms = self.trouble.as_ref().map_or(now_ms, |trouble| trouble.since_ms);
                self.trouble = Some(Trouble { since_ms, text: text.clone() });
            }
            Report::Tried(tried) => {
                let Tried { commit, outcome } = tried;
                match outcome {
                    Attempt::Running => {}
                    Attempt::Released { .. } => self.failed = None,
                    Attempt::Failed { text, .. } => {
                        self.failed =
                            Some(FailedCommit { commit: commit.clone(), text: text.clone(), at_ms: now_ms });
                    }
                }
                self.tried = Some(tried.clone());
            }
        }
    }
}

impl Ledger {
    /// Returns what a stack follows. The stack may have no jobs and no record in `stacks` yet.
    pub fn following(&self, stack: &StackKey) -> Option<&Following> {
        self.followed.get(stack).map(|following| &**following)
    }

    /// Returns the stack whose follower this job is.
    pub fn stack_followed_by(&self, job: &JobKey) -> Option<StackKey> {
        let stack = job.sibling(job.name.strip_suffix(FOLLOWER_SUFFIX)?);
        self.followed.contains_key(&stack).then_some(stack)
    }

    /// The size that an owner's followed stacks add to their share of the ledger.
    pub(crate) fn followed_bytes(&self, owner: &str) -> u64 {
        let first = StackKey { owner: owner.into(), name: String::new() };
        FOLLOWING_BYTES
            * self.followed.range(first..).take_while(|(key, _)| key.owner == owner).count() as u64
    }

    /// Keeps a follower for as long as its record. It thereby also reserves the name of a removed owner.
    pub(crate) fn check_not_follower(&self, job: &JobKey) -> Result<(), Refusal> {
        let Some(stack) = self.stack_followed_by(job) else { return Ok(()) };
        let hint = format!("`covey stack unfollow {stack}` removes it");
        Err(Refusal::conflict(format!("{job} is the follower of the stack {stack}"), &hint))
    }

    /// Checks that a stack follows no branch, because the next commit would bring it back after its removal.
    ///
    /// # Errors
    /// Says how to end that.
    pub fn check_not_followed(&self, stack: &StackKey) -> Result<(), Refusal> {
        if self.following(stack).is_none() {
            return Ok(());
        }
        if self.preview(stack).is_some() {
            return Err(Refusal::conflict(format!("{stack} is the preview of a branch"), REMOVAL_HINT));
        }
        let message = format!("{stack} follows a git branch, so the next commit would deploy it again");
        Err(Refusal::conflict(message, &format!("first run `covey stack unfollow {stack}`")))
    }

    pub(crate) fn step_following(
        &mut self,
        at: &Context<'_>,
        stack: &StackKey,
        step: &FollowStep,
    ) -> Result<Answer, Refusal> {
        match step {
            FollowStep::Begin(new) => {
                let before = self.clone();
                self.begin_following(at, stack, new).inspect_err(|_| *self = before)
            }
            FollowStep::Report(report) => {
                let mut report = report.clone();
                if let Report::Tried(Tried { outcome: Attempt::Failed { missing_variables, .. }, .. }) =
                    &mut report
                    && !self.has_operations()
                {
                    missing_variables.clear();
                }
                let Some(following) = self.followed.get_mut(stack) else { return Ok(UNCHANGED) };
                Arc::make_mut(following).record(&report, at.ms);
                Ok(CHANGED)
            }
            FollowStep::End => Ok(Answer::done(self.end_following(stack))),
        }
    }

    fn begin_following(
        &mut self,
        at: &Context<'_>,
        stack: &StackKey,
        new: &NewFollowing,
    ) -> Result<Answer, Refusal> {
        if self.stack_copy(stack).is_some_and(|copy| copy.state == super::CopyState::Removing) {
            return Err(Refusal::conflict(format!("the copy {stack} is being removed"), "try again later"));
        }
        let follower = follower_of(stack);
        if self.jobs.get(&follower).is_some_and(|job| !job.stored().has_identity()) {
            let message = format!("the follower of {stack} needs the name of the job {follower}");
            return Err(Refusal::conflict(message, "remove that job first"));
        }
        // A new job ends the identity of the old task at once, so that task cannot report under the new settings.
        self.jobs.remove(&follower);
        let secret = credential_of(stack);
        if let Some(credential) = &new.credential {
            self.set_secret(at, &secret, &credential.sealed, credential.bytes, false)?;
        } else if new.following.secret.is_none() {
            self.forget_credential(stack);
        }
        self.submit_all(at, &Submissions { jobs: vec![new.follower.clone()], ..Submissions::default() })?;
        self.followed
            .insert(stack.clone(), Arc::new(Following { reported_ms: at.ms, ..new.following.clone() }));
        Ok(CHANGED)
    }

    /// Returns whether the stack was followed. The placer then stops the follower's task, whose uid it no longer knows.
    pub(super) fn end_following(&mut self, stack: &StackKey) -> bool {
        if !self.followed.contains_key(stack) {
            return false;
        }
        self.jobs.remove(&follower_of(stack));
        self.forget_credential(stack);
        self.followed.remove(stack);
        true
    }

    /// A preview uses the credential of its original, which stays.
    fn forget_credential(&mut self, stack: &StackKey) {
        let secret = credential_of(stack);
        if self.following(stack).is_some_and(|following| following.secret.as_ref() == Some(&secret.name)) {
            self.secrets.remove(&secret);
        }
    }
}
