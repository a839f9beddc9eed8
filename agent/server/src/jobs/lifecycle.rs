//! Changes to an existing job: stop, restart, scale, delete, trigger, and the control of its update.

use std::collections::{BTreeMap, BTreeSet};

use agent_images::Images;
use agent_member::{cell::Cell, journal::of_job};
use api::{
    EventRecord, calls,
    documents::change::{Changed, ReleaseName},
};
use host::clock;
use ledger::{Command, Expect, Ledger, RunTime, UpdateVerb, stacks::ReleaseState};
use model::{
    error::Refusal,
    ids::JobKey,
    image::{Pinned, folder},
};

use super::submit::{as_read, check_count};
use crate::request::{
    change::{self, ChangeHandler},
    connection::{Decided, Out, Stopped},
    context::Context,
    encoded::Encoded,
};

impl ChangeHandler for calls::ControlUpdate {
    type State = Images;

    async fn receive(
        self,
        cx: Context<'_>,
        images: &Images,
        _: &mut Out,
    ) -> Result<Encoded<Self::Response>, Stopped> {
        let job = cx.key(&self.job);
        let ledger = cx.ledger();
        // The placer reports a missing right or version.
        if let UpdateVerb::Rollback { to } = self.verb
            && ledger.may_read_job(&cx.stamp.principal, &job)
            && let Some(record) =
                ledger.jobs.get(&job).filter(|it| to.is_some() || it.open_update().is_none())
            && let Some(target) =
                record.version_that_ran(&job, to).ok().and_then(|it| record.version_record(it))
        {
            let stack = ledger.stack_of(&job).and_then(|stack| ledger.stacks.get(&stack));
            let builds = stack.and_then(|stack| Some(&stack.source(stack.current()?)?.builds));
            Box::pin(check_returning_images(&ledger, images, &job, &target.images, builds)).await?;
        }
        Ok(change::submit(cx, self).await?)
    }

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        let verb = self.verb;
        let has_schedule = has_schedule(cx.cell, &job);
        let (kind, text) = match verb {
            UpdateVerb::Pause if has_schedule => ("schedule_paused", "paused its schedule".to_string()),
            UpdateVerb::Resume if has_schedule => ("schedule_resumed", "resumed its schedule".to_string()),
            UpdateVerb::Pause => ("update_paused", "paused its update".to_string()),
            UpdateVerb::Resume => ("update_resumed", "resumed its update".to_string()),
            UpdateVerb::Promote => ("update_promoted", "passed the stage of its update".to_string()),
            UpdateVerb::Abort | UpdateVerb::Rollback { to: None } => {
                ("rolled_back", "rolled back its version".to_string())
            }
            UpdateVerb::Rollback { to: Some(to) } => ("rolled_back", format!("rolled back to version {to}")),
        };
        commit_change(cx, Command::ControlUpdate { job: job.clone(), verb }, job, kind, &text).await
    }
}

/// Checks that those of the `wanted` images exist that a job does not run now. `builds` are the names that its stack builds.
pub(super) async fn check_returning_images(
    ledger: &Ledger,
    images: &Images,
    job: &JobKey,
    wanted: &BTreeMap<String, String>,
    builds: Option<&BTreeSet<String>>,
) -> Result<(), Refusal> {
    let present = ledger.jobs.get(job).map(|record| &record.images);
    for (name, pinned) in wanted {
        // A seed is deleted once it has filled its volume.
        if !folder::is_seed(name) && present.and_then(|images| images.get(name)) != Some(pinned) {
            let was_built = builds.is_some_and(|builds| builds.contains(name));
            images.check_available(name, Pinned(pinned), was_built).await?;
        }
    }
    Ok(())
}

pub(crate) fn describe_action(done: &str, index: Option<u32>) -> String {
    match index {
        Some(index) => format!("{done} index {index}"),
        None => format!("{done} it"),
    }
}

pub(crate) async fn commit_change(
    cx: &Context<'_>,
    command: Command,
    key: JobKey,
    kind: &str,
    text: &str,
) -> Decided<Changed> {
    let by = cx.stamp.principal.name();
    let index = match &command {
        Command::Stop { index, .. } | Command::Restart { index, .. } => *index,
        _ => None,
    };
    let ends_job =
        matches!(command, Command::Stop { index: None, .. } | Command::Prune { .. } | Command::Delete { .. });
    let text = format!("{by} {text}{}", cx.remark());
    let before = cx.ledger();
    let (done, changed) = cx.propose(command).await?;
    let release = begun_release(cx, &before, &key);
    if changed {
        cx.record(EventRecord { index, ..of_job(kind, &key, text) });
    }
    let version = done.map(|(_, version)| version.number);
    let scheduled = has_schedule(cx.cell, &key);
    let keeps_volumes =
        ends_job && cx.ledger().volumes.of_job(&key).any(|(_, record)| !record.copy.names.is_empty());
    Ok(Changed {
        name: key.name,
        owner: key.owner,
        version,
        scheduled,
        keeps_volumes,
        pinned: false,
        changed,
        release,
    })
}

impl ChangeHandler for calls::Scale {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        let calls::Scale { count, read, .. } = *self;
        check_count(count)?;
        let warning = cx.ledger().warning_for_scaling(&job, count);
        warning.filter(|_| !self.shared_writes).map_or(Ok(()), Err)?;
        let command = Command::Scale { job: job.clone(), count, expect: read.map_or(Expect::Any, as_read) };
        let pinned = cx.ledger().jobs.get(&job).is_some_and(|record| record.count_range().is_some());
        let text =
            if pinned { format!("pinned its count at {count}") } else { format!("scaled it to {count}") };
        let done = commit_change(cx, command, job, "scaled", &text).await?;
        Ok(Changed { pinned, ..done })
    }
}

impl ChangeHandler for calls::UnpinCount {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        let command = Command::Unpin { job: job.clone(), expect: self.read.map_or(Expect::Any, as_read) };
        commit_change(cx, command, job, "scaled", "let its count follow the load again").await
    }
}

fn has_schedule(cell: &Cell, job: &JobKey) -> bool {
    cell.state().jobs.get(job).is_some_and(|record| record.schedule.is_some())
}

impl ChangeHandler for calls::Trigger {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        let calendar = || cx.ledger().jobs.get(&job)?.job().ok()?.timing.schedule.as_ref()?.calendar();
        let ms = clock::now().wall_ms;
        let time =
            RunTime { ms, local: calendar().map_or_else(|| clock::rfc3339(ms), |zone| zone.format(ms)) };
        let (done, changed) = cx.propose(Command::Trigger { job: job.clone(), time }).await?;
        let run = done.and_then(|(uid, _)| Some(cx.ledger().job_by_uid(uid)?.0.clone()));
        let run = run.unwrap_or(job);
        cx.record(of_job("triggered", &run, format!("{} started it", cx.stamp.principal.name())));
        let version = done.map(|(_, version)| version.number);
        Ok(Changed { name: run.name, owner: run.owner, version, changed, ..Changed::default() })
    }
}

/// Returns the release that this request has begun in the stack of a job. `before` is the ledger before the proposal.
pub(super) fn begun_release(cx: &Context<'_>, before: &Ledger, job: &JobKey) -> Option<ReleaseName> {
    let now = cx.ledger();
    let key = now.stack_of(job)?;
    let latest = now.stacks.get(&key)?.latest()?;
    let earlier = before.stacks.get(&key).and_then(|stack| stack.release(latest.number));
    // A repeated request began its release in an earlier attempt.
    let is_own = earlier.is_none() || before.previous_answer(&cx.stamp).is_some();
    is_own.then_some(ReleaseName { stack: key.name, number: latest.number })
}

/// Returns the release that is still running in the stack of a job.
pub(super) fn running_release(ledger: &Ledger, job: &JobKey) -> Option<ReleaseName> {
    let key = ledger.stack_of(job)?;
    let latest = ledger.stacks.get(&key)?.latest().filter(|it| it.state == ReleaseState::Running)?;
    Some(ReleaseName { stack: key.name, number: latest.number })
}
