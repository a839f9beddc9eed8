//! Requests that show stacks and their releases.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::{
    explain::documents::Seen,
    place::{PlacerCore, RolloutStatus, describe_changes},
};
use agent_images::Images;
use api::{
    calls,
    documents::{
        Single,
        diff::{Diff, JobDiff},
        job::JobSummary,
        stack::{ReleaseFailure, ReleaseItem, StackDetails, TagItem},
    },
};
use host::clock::rfc3339;
use ledger::{
    Ledger,
    stacks::{Release, ReleaseState, Stack, StackKey},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
    image::{Pinned, folder},
};

use crate::{
    following, operations,
    request::{
        context::Context,
        encoded::Encoded,
        gather,
        read::{Query, ReadHandler, list},
    },
};

/// The state of a stack's jobs, as the placer sees it.
struct Members {
    jobs: Vec<JobSummary>,
    /// Why a job's rollout is not complete, by the job's name.
    waiting: BTreeMap<String, String>,
}

impl Members {
    fn new(core: &PlacerCore, ledger: &Ledger, key: &StackKey) -> Members {
        let jobs = ledger.members(key).filter_map(|(job, _)| core.job(job)).collect();
        let mut waiting = BTreeMap::new();
        for (job, _) in ledger.members(key) {
            if let Some(RolloutStatus::InProgress(why)) = core.rollout_status(job) {
                waiting.insert(job.name.clone(), why);
            }
        }
        Members { jobs, waiting }
    }

    fn by_label(core: &PlacerCore, ledger: &Ledger, key: &StackKey) -> Members {
        let owned = ledger.jobs_of(&key.owner).filter_map(|(job, _)| core.job(job));
        Members { jobs: owned.filter(|job| job.is_member_of(key)).collect(), waiting: BTreeMap::new() }
    }

    fn without_release(self, ledger: &Ledger, key: &StackKey) -> StackDetails {
        let open = ledger.operations_on_stack(key);
        StackDetails {
            name: key.name.clone(),
            owner: key.owner.clone(),
            git: following::shown(ledger, key),
            jobs: self.jobs,
            operations: open.map(|(id, operation)| operations::describe(ledger, id, operation)).collect(),
            ..StackDetails::default()
        }
    }

    /// Describes the stack with the release `number`, or else with its latest one.
    fn into_details(
        self,
        seen: &Seen,
        reader: &Principal,
        key: &StackKey,
        number: Option<u64>,
    ) -> Result<StackDetails, Refusal> {
        let mut waiting = self.waiting.clone();
        let details = self.without_release(&seen.ledger, key);
        let found = readable_stack(&seen.ledger, reader, key).and_then(|stack| match number {
            None if stack.latest().is_none() => Err(no_stack(key)),
            _ => Ok(stack),
        });
        let is_in_use = details.git.following.is_some() || !details.operations.is_empty();
        let stack = match found {
            Err(why) if why.code == ErrorCode::NotFound && is_in_use && number.is_none() => {
                return Ok(details);
            }
            stack => stack?,
        };
        let release = number.map_or(stack.latest(), |number| stack.release(number));
        let release = release.ok_or_else(|| no_release(seen, key))?;
        let has_returned =
            |job: &String| release.open_rollback().is_some_and(|it| it.outcomes.contains_key(job));
        let is_running = release.state == ReleaseState::Running;
        waiting.retain(|job, _| is_running && release.changed.contains(job) || has_returned(job));
        Ok(StackDetails {
            release: describe(release, key, reader),
            last_done: stack.last_done().map(|done| done.number),
            tags: describe_tags(&seen.ledger, key),
            waiting,
            ..details
        })
    }
}

impl ReadHandler for calls::ShowStack {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let key = cx.key(&self.stack);
        let reader = cx.stamp.principal.clone();
        let ledger = cx.ledger();
        Query::from_state(move |core| {
            let members = Members::new(core, &ledger, &key);
            Box::new(move |seen, coverage| {
                Ok(Single { coverage, document: members.into_details(seen, &reader, &key, self.release)? })
            })
        })
    }
}

impl ReadHandler for calls::ListReleases {
    type State = Images;

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let key = cx.key(&self.stack);
        let reader = cx.stamp.principal.clone();
        Query::from_ledger(move |seen, coverage| {
            let releases = readable_stack(&seen.ledger, &reader, &key)?.releases.iter().rev();
            Ok(list(seen, coverage, releases.map(|release| describe(release, &key, &reader)).collect()))
        })
    }

    async fn receive(self, cx: Context<'_>, images: &Images) -> Result<Encoded<Self::Response>, Refusal> {
        let key = cx.key(&self.stack);
        let response = gather::read(&cx, self).await?;
        let mut releases = response.decode()?;
        if let Some(stack) = cx.ledger().stacks.get(&key) {
            mark_gone_images(&mut releases.items, stack, images).await;
        }
        response.map(|_| releases)
    }
}

impl ReadHandler for calls::SummarizeStack {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let key = cx.key(&self.stack);
        let reader = cx.stamp.principal.clone();
        Query::from_survey(move |view| {
            let ledger = &view.seen.ledger;
            let details =
                match Members::new(view.core, ledger, &key).into_details(view.seen, &reader, &key, None) {
                    // Jobs that only share the stack's label have no release, and neither do those of covey 2.0.0.
                    Err(why) if why.code != ErrorCode::Denied => {
                        let labelled = Members::by_label(view.core, ledger, &key);
                        if labelled.jobs.is_empty() {
                            return Err(why);
                        }
                        labelled.without_release(ledger, &key)
                    }
                    details => details?,
                };
            let mut overview = view.survey.stack(view.core, view.seen, details, view.may_read);
            let releases = ledger.stacks.get(&key).into_iter().flat_map(|stack| stack.releases.iter().rev());
            overview.releases = releases.map(|release| describe(release, &key, &reader)).collect();
            Ok(overview)
        })
    }
}

impl ReadHandler for calls::DiffRelease {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let key = cx.key(&self.stack);
        let reader = cx.stamp.principal.clone();
        let number = self.release;
        let query = Query::from_ledger(move |seen, _| {
            let stack = readable_stack(&seen.ledger, &reader, &key)?;
            let release = stack.release(number).ok_or_else(|| no_release(seen, &key))?;
            Ok(diff_with_previous(&key, stack, release))
        });
        query.in_own_thread()
    }
}

/// Names the images of the earlier releases that no node has any more. A seed is not needed again.
async fn mark_gone_images(releases: &mut [ReleaseItem], stack: &Stack, images: &Images) {
    let needed: BTreeSet<&String> = stack.needed_images().map(|(_, image)| image).collect();
    let earlier = stack.history_images().filter(|image| !needed.contains(image));
    let gone = images.gone(earlier.map(String::as_str).collect()).await;
    for item in releases {
        let Some(release) = stack.release(item.release) else { continue };
        let definitions = release.jobs.keys().filter_map(|job| stack.definition(release, job));
        let all = definitions.flat_map(|definition| &definition.images);
        let missing = all.filter(|(name, image)| gone.contains(image.as_str()) && !folder::is_seed(name));
        item.gone_images = Vec::from_iter(missing.map(|(name, _)| name.clone()).collect::<BTreeSet<_>>());
    }
}

/// The access check has covered the stack's owner, but not the limit of an API token (PROTOCOL stack-limit).
fn readable_stack<'a>(ledger: &'a Ledger, reader: &Principal, key: &StackKey) -> Result<&'a Stack, Refusal> {
    if !ledger.is_stack_within_limit(reader, &key.name) {
        return Err(ledger.outside_limit(reader, format!("the stack {key}")));
    }
    match ledger.stacks.get(key).filter(|stack| !stack.releases.is_empty()) {
        Some(stack) => Ok(stack),
        None if ledger.has_releases() => Err(no_stack(key)),
        None => Err(Refusal::conflict(
            "the cell records no releases until its upgrade is finished",
            "`covey cell upgrade` shows the state of the upgrade",
        )),
    }
}

fn no_stack(key: &StackKey) -> Refusal {
    Refusal::not_found(format!("there is no stack {key}"), "`covey stack ls` lists the stacks")
}

fn no_release(seen: &Seen, key: &StackKey) -> Refusal {
    // Without a placer, the ledger may lack the newest release.
    let code = if seen.stale { ErrorCode::NoQuorum } else { ErrorCode::NotFound };
    let hint = format!("`covey stack history {key}` lists its releases");
    Refusal::new(code, format!("{key} has no such release"), Some(&hint))
}

fn describe(release: &Release, key: &StackKey, reader: &Principal) -> ReleaseItem {
    let name = if key.owner == reader.owner() { key.name.clone() } else { key.to_string() };
    let mut edited = BTreeMap::<String, Vec<String>>::new();
    for edit in &release.edits {
        edited.entry(edit.job.clone()).or_default().push(edit.path.join("."));
    }
    let outcomes = release.rollback.iter().flat_map(|rollback| &rollback.outcomes);
    ReleaseItem {
        release: release.number,
        state: release.state.into(),
        kind: release.kind.into(),
        by: release.by.as_ref().map(|by| by.name().to_owned()),
        time: rfc3339(release.at_ms),
        ended: release.ended_ms.map(rfc3339),
        message: release.message.clone(),
        commit: release.commit.clone(),
        has_source: release.source.is_some(),
        gone_images: Vec::new(),
        versions: release.jobs.iter().map(|(name, job)| (name.clone(), job.version.number)).collect(),
        changed: release.changed.iter().cloned().collect(),
        edited,
        failure: release.failure.as_ref().map(|failure| ReleaseFailure {
            job: failure.job.clone(),
            index: failure.index,
            cause: failure.cause.text(),
        }),
        rolled_back_to: release.rollback.as_ref().map(|rollback| rollback.to),
        outcomes: outcomes.map(|(job, outcome)| (job.clone(), (*outcome).into())).collect(),
        summary: release.change_text(),
        explanation: release.outcome_sentences(&name),
    }
}

/// Lists the jobs that were added, changed or removed. An added job has no `from`, and a removed one has no `to`.
fn diff_with_previous(key: &StackKey, stack: &Stack, release: &Release) -> Diff {
    let empty = Release::default();
    let previous = match release.number.saturating_sub(1) {
        0 => Some(&empty),
        number => stack.release(number),
    };
    let Some(previous) = previous else {
        let note = format!("the cell no longer keeps the release before release {}", release.number);
        return Diff { notes: vec![note], ..Diff::default() };
    };
    let names: BTreeSet<&String> = previous.jobs.keys().chain(release.jobs.keys()).collect();
    let mut jobs = Vec::new();
    for name in names {
        let from = previous.jobs.get(name).map(|job| job.version.number);
        let to = release.jobs.get(name).map(|job| job.version.number);
        let definitions = stack.definition(previous, name).zip(stack.definition(release, name));
        let changed = definitions.map_or(String::new(), |(old, new)| {
            describe_changes(&old.document.value(), &old.images, &new.document.value(), &new.images)
        });
        if from != to || !changed.is_empty() {
            let owner = key.owner.clone();
            jobs.push(JobDiff { job: name.clone(), owner, from, to, changed, ..JobDiff::default() });
        }
    }
    Diff { jobs, ..Diff::default() }
}

fn describe_tags(ledger: &Ledger, key: &StackKey) -> Vec<TagItem> {
    let mut items = Vec::new();
    for (image, tag) in ledger.followed_tags(key) {
        let record = &tag.record;
        let held = record.settled.as_deref().map(Pinned).filter(|settled| !tag.runs(*settled));
        items.push(TagItem {
            image,
            jobs: tag.jobs.keys().cloned().collect(),
            every_ms: tag.every_ms,
            checked: record.checked_ms.map(rfc3339),
            held: held.filter(|_| !record.has_released).map(|held| held.digest().to_owned()),
            trouble: record.trouble.as_ref().map(|trouble| trouble.text.clone()),
            trouble_since: record.trouble.as_ref().map(|trouble| rfc3339(trouble.since_ms)),
        });
    }
    items
}
