//! Makes a release when a followed tag has moved (docs/following.md). The ledger has the rules and all the state, so any
//! placer can continue.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use agent_control::backups::{Backups, volumes};
use agent_images::Images;
use api::{JobDocument, calls};
use host::clock;
use ledger::{
    Command, Ledger, Submissions,
    stacks::{FollowedTag, Stack, StackKey, TagOutcome, TagVerdict},
};
use model::{
    error::{ErrorCode, Refusal},
    image::Pinned,
    volume::VolumeKey,
};
use tokio::{task::JoinHandle, time::sleep};

use crate::{
    jobs::submit::NewJobs,
    request::{
        context::{Common, Context},
        forward::ForwardError,
    },
    storage::{images::tags, on_behalf},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many stacks are checked at the same time.
const MAX_CHECKS: usize = 8;

/// What following tags needs.
#[derive(Clone)]
pub(crate) struct Tags {
    pub(crate) common: Common,
    pub(crate) images: Images,
    pub(crate) backups: Arc<Backups>,
}

impl Tags {
    /// Runs on every node, and acts while that node is the placer.
    pub(crate) async fn run(self) {
        let cell = &self.common.cell;
        let mut applied = cell.ledger.applied_index();
        let mut checks = BTreeMap::<StackKey, JoinHandle<()>>::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            applied.mark_unchanged();
            checks.retain(|_, check| !check.is_finished());
            let following = following_stacks(&cell.state());
            if following.is_empty() {
                // This fails only when the agent shuts down.
                let _ = applied.changed().await;
            } else if cell.has_quorum() {
                for key in due_stacks(&cell.state(), following, clock::now().wall_ms) {
                    if checks.len() < MAX_CHECKS && !checks.contains_key(&key) {
                        checks.insert(key.clone(), tokio::spawn(self.clone().check_stack(key)));
                    }
                }
            }
        }
    }

    /// Checks the tags of a stack, and records the outcomes. All are checked together, so that they share a release.
    async fn check_stack(self, key: StackKey) {
        self.common.cell.catch_up().await;
        let ledger = self.common.cell.state();
        let Some(stack) = ledger.stacks.get(&key).filter(|_| ledger.may_follow_tags(&key)) else { return };
        let now_ms = clock::now().wall_ms;
        let mut outcomes = BTreeMap::new();
        let mut moved = BTreeMap::new();
        for (name, tag) in ledger.followed_tags(&key) {
            if tag.due_ms() > now_ms {
                continue;
            }
            let checked = Box::pin(self.check_tag(&key, stack, &name, &tag)).await;
            match checked {
                Ok((TagVerdict::Moved, pinned)) => _ = moved.insert(name, pinned),
                Ok((_, pinned)) => _ = outcomes.insert(name, TagOutcome::Settled { pinned }),
                Err(why) => _ = outcomes.insert(name, TagOutcome::Failed { text: why.message }),
            }
        }
        if let Some(first) = moved.keys().next()
            && let Some(new) = ledger.release_of_tags(&key, &moved)
        {
            let outcome = match Box::pin(self.release(&key, first, new)).await {
                Ok(()) => TagOutcome::Released,
                Err(why) => {
                    let text = format!("the tag has moved, but no release was made: {why}");
                    TagOutcome::Failed { text }
                }
            };
            outcomes.extend(moved.keys().map(|name| (name.clone(), outcome.clone())));
        }
        // If this fails, the tags stay due.
        let _ = self.common.cell.propose(Command::CheckTags { stack: key, outcomes }).await;
    }

    /// Returns the verdict about a tag, and the text of the `Pinned` that its registry has.
    async fn check_tag(
        &self,
        key: &StackKey,
        stack: &Stack,
        name: &str,
        tag: &FollowedTag,
    ) -> Result<(TagVerdict, String), Refusal> {
        let cx = self.as_deployer(key, name)?;
        let pinned = tags::ask_registry(&cx, &self.images, name).await?;
        let verdict = tag.verdict(stack, name, Pinned(&pinned));
        // Only now does the name in the cell move, so that nobody gets an image whose release or backup has failed.
        if verdict == TagVerdict::Current && !tag.has_settled(Pinned(&pinned)) {
            tags::adopt(&cx, &self.images, name, Pinned(&pinned)).await?;
        }
        Ok((verdict, pinned))
    }

    /// Returns a request of the stack's deployer to pull an image.
    fn as_deployer(&self, key: &StackKey, name: &str) -> Result<Context<'_>, Refusal> {
        let ledger = self.common.cell.state();
        let Some(by) = &ledger.deployer(key) else {
            return Err(Refusal::failed(
                "whoever deployed the stack has no access any more; deploy a change",
            ));
        };
        if by.is_api_token() {
            ledger.check_api_token(by, clock::now().wall_ms)?;
        }
        on_behalf(&self.common, by, calls::PullImage { reference: name.to_owned() }.into())
    }

    /// Completes the jobs with what their new images declare, backs them up, and submits them.
    async fn release(&self, key: &StackKey, image: &str, mut new: Submissions) -> Result<(), ForwardError> {
        let mut cx = self.as_deployer(key, image)?;
        let mut documents: Vec<JobDocument> =
            new.jobs.iter().map(|job| job.document.clone().into()).collect();
        cx.forwarded.images = Some(new.jobs.iter().flat_map(|job| job.images.clone()).collect());
        let members: Vec<String> = cx.ledger().members(key).map(|(job, _)| job.name.clone()).collect();
        let left_out: Vec<String> =
            members.into_iter().filter(|name| new.jobs.iter().all(|job| job.job.name != *name)).collect();
        let jobs = NewJobs {
            documents: documents.iter_mut().collect(),
            left_out: &left_out,
            owner: Some(&key.owner),
            keep_images: true,
        };
        jobs.prepare(&mut cx, &self.images).await?;
        for (job, document) in new.jobs.iter_mut().zip(&documents) {
            job.document = document.json().clone();
        }

        let command = Command::Submit(new.clone());
        cx.ledger().authorize(&cx.stamp.principal, &command)?;
        self.back_up(&cx, &new).await?;
        if !cx.ledger().may_follow_tags(key) {
            return Err(Refusal::failed("a freeze or another release has begun").into());
        }
        cx.propose(command).await.map(drop)
    }

    /// Backs up each task of the jobs that have a `backup`.
    async fn back_up(&self, cx: &Context<'_>, new: &Submissions) -> Result<(), Refusal> {
        let ledger = cx.ledger();
        let by = &cx.stamp.principal;
        for submission in &new.jobs {
            let job = &submission.job;
            let record = ledger.jobs.get(job).filter(|it| it.stored().has_backup() && !it.is_finished());
            let Some(record) = record else { continue };
            ledger.authorize_entry(by, job)?;
            for index in 0..record.count().max(1) {
                let task = VolumeKey { job: job.clone(), index };
                if let Err(why) = Box::pin(volumes::save(&self.backups, by, &task)).await {
                    // This text reaches problems and alerts, but these errors may name files or quote a task's output.
                    let is_private = why.code == ErrorCode::Failed;
                    let why =
                        if is_private { "`covey volume backup` shows why" } else { why.message.as_str() };
                    return Err(Refusal::failed(format!("the backup of {job}/{index} failed: {why}")));
                }
            }
        }
        Ok(())
    }
}

/// Returns the stacks in which a job has `pull_every`.
fn following_stacks(ledger: &Ledger) -> BTreeSet<StackKey> {
    let jobs =
        ledger.jobs.iter().filter(|(_, it)| it.stored().pull_every_ms().is_some() && !it.is_finished());
    jobs.filter_map(|(job, _)| ledger.stack_of(job)).collect()
}

/// Returns the stacks that have a tag to check now. The one that has waited longest is first.
fn due_stacks(ledger: &Ledger, following: BTreeSet<StackKey>, now_ms: u64) -> Vec<StackKey> {
    let mut due = BTreeSet::new();
    for key in following.into_iter().filter(|key| ledger.may_follow_tags(key)) {
        let due_ms = ledger.followed_tags(&key).values().map(FollowedTag::due_ms).min();
        due.extend(due_ms.filter(|due_ms| *due_ms <= now_ms).map(|due_ms| (due_ms, key)));
    }
    due.into_iter().map(|(_, key)| key).collect()
}
