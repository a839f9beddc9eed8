//! Requests that change something. Each change becomes one ledger entry and is acknowledged when the entry is
//! committed.

mod digests;
mod image_volumes;

use std::{sync::Arc, time::Duration};

use agent_member::journal::of_job;
use api::{
    Envelope, EventRecord, JobDocument, JobName, ReadVersion,
    calls::{self, Declaration, RunJob, route},
    documents::change::{Changed, Submitted, SubmittedAll},
};
use futures_util::future::BoxFuture;
use host::clock;
use ledger::{Command, Expect, JobRecord, Ledger, Origin, RequestStamp, RunTime, Submission, UpdateVerb};
use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
    image::Pinned,
    job::{document::MAX_JOB_TASKS, name::is_label},
};
use raft::Role;
use serde_json::json;
use tokio::time::timeout;

use super::{
    Context, Decided, Out, Services, Stopped, access, alerts,
    encoded::Encoded,
    forward::{ForwardError, forward_with_retry},
    invalid, registries,
};

pub(super) use self::digests::digests_of;

pub(super) fn check_count(count: u32) -> Result<(), Refusal> {
    if count <= MAX_JOB_TASKS {
        return Ok(());
    }
    let message = format_args!("the count is {count}, and a job can have at most {MAX_JOB_TASKS} tasks");
    Err(Refusal::new(ErrorCode::Invalid, message, Some("split the work into several jobs")))
}

/// Handles a call that changes the ledger.
pub(super) trait ChangeHandler: Declaration<Route = route::Change> {
    /// Commits the change. Runs on the placer, which has already checked the right that the call declares.
    ///
    /// A change that may reuse a ciphertext of the ledger must hold `IdentityHandle::sealing` until it is committed.
    fn decide(&self, cx: &Context<'_>) -> impl Future<Output = Decided<Self::Response>> + Send;

    /// Runs on the node that receives the call. Override it to do something before or after [`submit`].
    fn receive(
        self,
        cx: Context<'_>,
        _: &mut Out,
    ) -> impl Future<Output = Result<Encoded<Self::Response>, Stopped>> + Send {
        async move { Ok(submit(cx, self).await?) }
    }
}

/// Forwards the change to the placer, which may be this node. The request keeps the id and the user of `cx`.
pub(super) async fn submit<C: ChangeHandler>(
    mut cx: Context<'_>,
    call: C,
) -> Result<Encoded<C::Response>, Refusal> {
    cx.forwarded.request.call = call.clone().into();
    let here = || decide(&cx, &call);
    // As a trait object, so that the retry loop is compiled once instead of once for each call.
    let here: &(dyn Fn() -> _ + Sync) = &here;
    forward_with_retry(cx.cell, &cx.forwarded, here).await.map(Encoded::cast)
}

/// Commits the change if this node is the leader. `call` must be the call of the request in `cx`.
pub(super) fn decide<'a>(
    cx: &'a Context<'a>,
    call: &'a impl ChangeHandler,
) -> BoxFuture<'a, Decided<Encoded>> {
    Box::pin(async move {
        check_is_leader(cx.services).await?;
        let action = cx.forwarded.request.call.action(cx.stamp.principal.owner());
        access::check_rights(&cx.ledger(), &cx.stamp.principal, &action)?;
        let document = call.decide(cx).await?;
        let frozen = agent_core::explain::documents::frozen(&cx.ledger());
        Ok(Encoded::new(Envelope { document, removed: false, frozen }).cast())
    })
}

/// The jobs that a call submits, or asks about.
pub(super) struct NewJobs<'a> {
    pub(super) documents: Vec<&'a mut JobDocument>,
    pub(super) owner: Option<&'a String>,
    /// The jobs keep the digests of their current versions, so no name is resolved.
    pub(super) keep_images: bool,
}

impl NewJobs<'_> {
    /// Resolves the jobs' images and adds the volumes that those declare, on the node that receives the call. Returns notes for
    /// the user.
    pub(super) async fn prepare(self, cx: &mut Context<'_>) -> Result<Vec<String>, Refusal> {
        if !self.keep_images {
            for document in &self.documents {
                registries::check_job(cx, document).await?;
            }
            cx.forwarded.images = Some(digests::images(cx, &self.documents).await?);
        }
        image_volumes::add_image_volumes(cx, self.documents, self.owner).await
    }
}

/// How long to wait until a new leader acts as placer. Before that, it may not have applied all entries that
/// earlier leaders committed.
const PLACER_START_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks that this node is the leader. Another node's ledger can be outdated, so it must not decide which
/// jobs exist or which principals may change them.
async fn check_is_leader(services: &Services) -> Result<(), ForwardError> {
    let me = services.cell.me();
    if let Role::Follower { leader } = *services.cell.ledger.role().borrow() {
        return Err(ForwardError::NotPlacer(leader.filter(|node| *node != me)));
    }
    let mut acting = services.cell.acting();
    let acts = acting.wait_for(|acting| acting.is_some_and(|acting| acting.node == me));
    // After a timeout, the ledger proposal reports the reason.
    let _ = timeout(PLACER_START_TIMEOUT, async { drop(acts.await) }).await;
    Ok(())
}

pub(super) async fn run(cx: &Context<'_>, call: &calls::Run) -> Decided<Submitted> {
    let job = call.document.job()?;
    check_count(job.count)?;
    alerts::check_rules(&job.alerts)?;
    let key = JobKey { owner: owner_of(&cx.stamp, call.owner.as_ref())?, name: job.name.clone() };
    let ledger = cx.ledger();
    let there = ledger.jobs.get(&key).filter(|r| !r.stopped);
    let images = match ledger.jobs.get(&key) {
        Some(record) if call.keep_images => record.images.clone(),
        _ => cx.forwarded.images.clone().unwrap_or_default(),
    };
    let was = there.map(|r| (r.uid, r.version));
    let by = cx.stamp.principal.name();
    // Only `SubmitAll` stores an origin, but it does not rerun a finished job.
    let kept = ledger.jobs.get(&key).filter(|record| call.keep_origin && !record.is_finished());
    let job = key.clone();
    let document = call.document.json().clone();
    let expect = call.read.filter(|_| !call.create).map_or(Expect::Absent, as_read);
    let calls::Run { again, force, .. } = *call;
    let command = match kept.and_then(|record| record.origin().cloned()) {
        None => Command::Submit { job, document, images, expect, again, force },
        origin => Command::SubmitAll {
            jobs: vec![Submission { job, document, images, expect, origin }],
            again,
            force,
        },
    };
    drop(ledger);
    let remark = cx.remark();
    let (done, changed) = cx.propose(command).await?;
    let done = done.or_else(|| cx.ledger().jobs.get(&key).map(|now| (now.uid, now.version)));
    let Some((uid, version)) = done else {
        return Err(invalid(format!("the ledger did not return the current version of {key}")).into());
    };
    let was = was.filter(|(old, _)| *old == uid).map(|(_, version)| version.number);
    if changed {
        let text = match was {
            Some(was) if was == version.number => format!("{by} changed its settings"),
            Some(was) => format!("{by} changed it from version {was} to {}", version.number),
            None => format!("{by} created it"),
        };
        record_submission(cx, &key, &call.document, text + &remark);
    }
    let JobKey { owner, name } = key;
    Ok(Submitted { name, owner, uid: Some(uid), version: version.number, was, changed, notes: Vec::new() })
}

/// Records what was submitted. The environment and the command are left out: they may contain passwords.
fn record_submission(cx: &Context<'_>, key: &JobKey, document: &JobDocument, text: String) {
    let mut event = of_job("submitted", key, text);
    if let Some(record) = cx.ledger().jobs.get(key)
        && let Ok(job) = document.job()
    {
        let detail = [
            ("version", json!(record.version.number)),
            ("kind", json!(job.kind)),
            ("count", json!(job.count)),
            ("band", json!(job.band)),
            ("priority", json!(job.priority)),
            ("image", json!(job.task.image)),
            ("digest", json!(record.images.get(&job.task.image).map(|it| Pinned(it).digest()))),
            ("limit", json!(job.task.limit)),
        ];
        event.detail.extend(detail.map(|(name, value)| (name.to_string(), value)));
    }
    cx.record(event);
}

/// Returns the owner of a new job: the one named in the request, or else the caller.
pub(super) fn owner_of(stamp: &RequestStamp, named: Option<&String>) -> Result<String, Refusal> {
    match named {
        Some(owner) if !is_label(owner) => {
            let what = format_args!("`{}` cannot own a job", owner.escape_debug());
            Err(Refusal::new(ErrorCode::Invalid, what, Some("an owner's name has letters, digits and `-`")))
        }
        _ => Ok(named.map_or(stamp.principal.owner(), String::as_str).into()),
    }
}

/// Submits several jobs in one entry.
pub(super) async fn run_all(
    cx: &Context<'_>,
    jobs: &[RunJob],
    owner: String,
    again: bool,
    force: bool,
) -> Decided<SubmittedAll> {
    let images = cx.forwarded.images.clone().unwrap_or_default();
    let submission = |RunJob { document, read, origin }: &RunJob| -> Result<Submission, Refusal> {
        let job = document.job()?;
        check_count(job.count)?;
        alerts::check_rules(&job.alerts)?;
        let expect = read.map_or(Expect::Absent, as_read);
        let document = document.json().clone();
        let images = digests_of(&job, &images);
        let origin = origin.clone();
        let job = JobKey { owner: owner.clone(), name: job.name.clone() };
        Ok(Submission { job, document, images, expect, origin })
    };
    let documents = jobs.iter().map(|job| &job.document).collect::<Vec<_>>();
    let jobs = jobs.iter().map(submission).collect::<Result<Vec<_>, Refusal>>()?;
    let before = cx.ledger();
    let command = Command::SubmitAll { jobs: jobs.clone(), again, force };
    cx.propose(command).await?;
    let now = cx.ledger();
    let submitted = |job: &JobKey, document: &JobDocument| {
        let record = now.jobs.get(job);
        let was = before.jobs.get(job).filter(|was| record.is_some_and(|now| now.uid == was.uid));
        let version = record.map_or(0, |now| now.version.number);
        let changed = was.map(|was| was.revision) != record.map(|now| now.revision);
        if changed {
            let by = cx.stamp.principal.name();
            let others = if jobs.len() > 1 { " together with other jobs" } else { "" };
            let text = format!("{by} submitted version {version}{others}");
            record_submission(cx, job, document, text);
        }
        Submitted {
            name: job.name.clone(),
            owner: job.owner.clone(),
            uid: record.map(|now| now.uid),
            version,
            was: was.map(|was| was.version.number),
            changed,
            notes: Vec::new(),
        }
    };
    let submitted = jobs.iter().zip(documents).map(|(new, document)| submitted(&new.job, document)).collect();
    Ok(SubmittedAll { jobs: submitted, dropped: dropped(&now, &jobs), notes: Vec::new() })
}

/// The jobs that earlier runs of the same configurations have submitted, and this one has not.
fn dropped(ledger: &Ledger, jobs: &[Submission]) -> Vec<String> {
    let mut origins: Vec<&Origin> = jobs.iter().filter_map(|job| job.origin.as_ref()).collect();
    origins.dedup();
    let Some(first) = jobs.first().filter(|_| !origins.is_empty()) else { return Vec::new() };
    let is_dropped = |(job, record): &(&JobKey, &Arc<JobRecord>)| {
        let is_from = |origin: &Origin| origins.iter().any(|new| new.is_same_set(origin));
        !record.is_ended() && !jobs.iter().any(|new| new.job == **job) && record.origin().is_some_and(is_from)
    };
    ledger.jobs_of(&first.job.owner).filter(is_dropped).map(|(job, _)| job.name.clone()).collect()
}

/// The full key of a job. A name without an owner is a job of the requesting principal.
pub(super) fn key(stamp: &RequestStamp, job: &JobName) -> JobKey {
    job.key(stamp.principal.owner())
}

pub(super) async fn update(cx: &Context<'_>, job: JobKey, verb: UpdateVerb) -> Decided<Changed> {
    let has_schedule = has_schedule(cx.services, &job);
    let (kind, text) = match verb {
        UpdateVerb::Pause if has_schedule => ("schedule_paused", "paused its schedule".to_string()),
        UpdateVerb::Resume if has_schedule => ("schedule_resumed", "resumed its schedule".to_string()),
        UpdateVerb::Pause => ("update_paused", "paused its update".to_string()),
        UpdateVerb::Resume => ("update_resumed", "resumed its update".to_string()),
        UpdateVerb::Promote => ("update_promoted", "passed the stage of its update".to_string()),
        UpdateVerb::Abort | UpdateVerb::Rollback { to: None } => {
            ("taken_back", "rolled back its version".to_string())
        }
        UpdateVerb::Rollback { to: Some(to) } => ("taken_back", format!("rolled back to version {to}")),
    };
    change(cx, Command::ControlUpdate { job: job.clone(), verb }, job, kind, &text).await
}

pub(super) fn describe_action(done: &str, index: Option<u32>) -> String {
    match index {
        Some(index) => format!("{done} index {index}"),
        None => format!("{done} it"),
    }
}

pub(super) async fn change(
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
    let ends_job = matches!(command, Command::Stop { index: None, .. } | Command::Delete { .. });
    let text = format!("{by} {text}{}", cx.remark());
    let (done, changed) = cx.propose(command).await?;
    if changed {
        cx.record(EventRecord { index, ..of_job(kind, &key, text) });
    }
    let version = done.map(|(_, version)| version.number);
    let scheduled = has_schedule(cx.services, &key);
    let keeps_volumes =
        ends_job && cx.ledger().volumes.of_job(&key).any(|(_, record)| !record.copy.names.is_empty());
    Ok(Changed { name: key.name, owner: key.owner, version, scheduled, keeps_volumes, changed })
}

pub(super) async fn scale(
    cx: &Context<'_>,
    job: JobKey,
    count: u32,
    read: Option<ReadVersion>,
) -> Decided<Changed> {
    check_count(count)?;
    let command = Command::Scale { job: job.clone(), count, expect: read.map_or(Expect::Any, as_read) };
    change(cx, command, job, "scaled", &format!("scaled it to {count}")).await
}

/// Expects the job to be unchanged since the client read it.
fn as_read(ReadVersion { uid, version, revision }: ReadVersion) -> Expect {
    Expect::Version { uid, version, revision }
}

fn has_schedule(services: &Services, job: &JobKey) -> bool {
    services.cell.state().jobs.get(job).is_some_and(|record| record.schedule.is_some())
}

pub(super) async fn trigger(cx: &Context<'_>, job: JobKey) -> Decided<Changed> {
    let calendar = || cx.ledger().jobs.get(&job)?.job().ok()?.timing.schedule?.calendar();
    let ms = clock::now().wall_ms;
    let time = RunTime { ms, local: calendar().map_or_else(|| clock::rfc3339(ms), |zone| zone.format(ms)) };
    let (done, changed) = cx.propose(Command::Trigger { job: job.clone(), time }).await?;
    let run = done.and_then(|(uid, _)| Some(cx.ledger().job_by_uid(uid)?.0.clone()));
    let run = run.unwrap_or(job);
    cx.record(of_job("triggered", &run, format!("{} started it", cx.stamp.principal.name())));
    let version = done.map(|(_, version)| version.number);
    Ok(Changed { name: run.name, owner: run.owner, version, changed, ..Changed::default() })
}

#[cfg(test)]
mod tests;
