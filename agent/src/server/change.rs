//! Requests that change something. Each change becomes one ledger entry and is acknowledged when the entry is
//! committed.

mod digests;
mod image_volumes;

use std::{sync::Arc, time::Duration};

use host::clock;
use ledger::Role;
use placement::{
    error::ErrorCode,
    ids::JobKey,
    image::Pinned,
    job::{Job, document::MAX_JOB_TASKS, name::is_label},
    ledger::{
        Command, Expect, JobRecord, Ledger, Origin, Refusal, RequestStamp, RunTime, Submission, UpdateVerb,
        VolumeKey,
    },
};
use serde_json::{Value, json};
use tokio::time::timeout;
use wire::{
    ChangeCall, EventRecord, JobName, ReadVersion, RunJob,
    access::Action,
    documents::change::{Changed, Submitted, SubmittedAll},
};

pub(super) use self::{
    digests::{digests_of, images},
    image_volumes::add_image_volumes,
};
use super::{
    Context, Decided, Services, access, alerts, cell,
    forward::{ForwardError, forward_with_retry},
    freeze, invalid, member, metrics, quota, recover, secret,
};
use crate::journal::of_job;

pub(super) fn check_count(count: u32) -> Result<(), Refusal> {
    if count <= MAX_JOB_TASKS {
        return Ok(());
    }
    let message = format_args!("the count is {count}, and a job can have at most {MAX_JOB_TASKS} tasks");
    Err(Refusal::new(ErrorCode::Invalid, message, Some("split the work into several jobs")))
}

/// Has the placer make the change that is the request's call.
pub(super) async fn submit(cx: &Context<'_>, call: &ChangeCall) -> Result<Value, Refusal> {
    forward_with_retry(cx.cell, &cx.forwarded, || decide(cx, call)).await
}

/// Decides about a change if this node is the leader. The change is committed when this function returns.
pub(super) async fn decide(cx: &Context<'_>, call: &ChangeCall) -> Decided {
    leads(cx.services).await?;
    let action = Action::of_change(call, cx.stamp.principal.owner());
    access::check_rights(&cx.ledger(), &cx.stamp.principal, &action)?;
    let _sealing = match call {
        ChangeCall::SetSecret { .. } | ChangeCall::SetAlerts { .. } | ChangeCall::Backup(_) => {
            Some(cx.services.identity.sealing().read().await)
        }
        _ => None,
    };
    let answer = execute(cx, call).await?;
    Ok(freeze::noted(answer, crate::api::frozen(&cx.ledger()).as_deref()))
}

async fn execute(cx: &Context<'_>, call: &ChangeCall) -> Decided {
    let key = |name| cx.key(name);
    match call {
        ChangeCall::Run { document, owner, create, read, keep_images, keep_origin, again, force } => {
            let keep_images = *keep_images;
            let keep_origin = *keep_origin;
            let again = *again;
            let force = *force;
            let expect = read.filter(|_| !create).map_or(Expect::Absent, as_read);
            let wish = Wish { owner: owner.as_ref(), expect, keep_images, keep_origin, again, force };
            run(cx, document, wish).await
        }
        ChangeCall::RunAll { jobs, owner, again, force } => {
            run_all(cx, jobs, owner_of(&cx.stamp, owner.as_ref())?, *again, *force).await
        }
        ChangeCall::Update { job, verb } => update(cx, key(job), *verb).await,
        ChangeCall::Stop { job, index } => {
            let command = Command::Stop { job: key(job), index: *index };
            change(cx, command, key(job), "stopped", &which("stopped", *index)).await
        }
        ChangeCall::Trigger { job } => trigger(cx, key(job)).await,
        ChangeCall::Delete { job } => {
            change(cx, Command::Delete { job: key(job) }, key(job), "deleted", "deleted it").await
        }
        ChangeCall::Restart { job, index } => {
            let command = Command::Restart { job: key(job), index: *index };
            change(cx, command, key(job), "restarted", &which("restarted", *index)).await
        }
        ChangeCall::Scale { job, count, read } => scale(cx, key(job), *count, *read).await,
        &ChangeCall::CellSet { lost_after_ms, host_network, node_loss, ref domains } => {
            let domains = domains.clone();
            cell::set(cx, Command::Set { lost_after_ms, host_network, node_loss, domains }).await
        }
        &ChangeCall::Freeze { for_ms } => freeze::change(cx, Command::Freeze { for_ms }).await,
        ChangeCall::Thaw => freeze::change(cx, Command::Thaw { until_ms: None }).await,
        ChangeCall::Rotate(call) => super::rotation::change(cx, *call).await,
        ChangeCall::SetSecret { secret, value, by_run } => secret::set(cx, key(secret), value, *by_run).await,
        ChangeCall::RemoveSecret { secret } => secret::remove(cx, key(secret)).await,
        ChangeCall::Volume { job, index, change } => {
            super::volume::change(cx, VolumeKey { job: key(job), index: *index }, change).await
        }
        ChangeCall::Backup(change) => super::backups::store::change(cx, change).await,
        ChangeCall::SetAlerts { owner, document } => alerts::set(cx, owner.as_ref(), document).await,
        ChangeCall::RemoveRule { rule } => alerts::remove_rule(cx, key(rule)).await,
        ChangeCall::RemoveReceiver { name } => alerts::remove_receiver(cx, name).await,
        ChangeCall::MetricsToken { hash, ttl_ms } => metrics::token(cx, hash, *ttl_ms).await,
        ChangeCall::Token { hash, role, name, uses, ttl_ms } => {
            cell::token(cx, hash, *role, name.clone(), *uses, *ttl_ms).await
        }
        ChangeCall::Grant { principal, give, take } => cell::grant(cx, principal, give, take).await,
        ChangeCall::SetQuota { owner, band, limits, until_ms, force } => {
            quota::set(cx, owner, *band, limits.clone(), *until_ms, *force).await
        }
        ChangeCall::RemoveQuota { owner, band } => quota::remove(cx, (owner, *band)).await,
        ChangeCall::SetBounds { owner, bounds } => quota::set_bounds(cx, owner, *bounds).await,
        ChangeCall::RemoveUser { principal, login } => quota::remove_user(cx, principal, login.clone()).await,
        ChangeCall::RemoveToken { id } => quota::remove_token(cx, id).await,
        ChangeCall::Label { node, labels } => member::label(cx, node, labels.clone()).await,
        ChangeCall::Worker { node, change } => super::worker::change(cx, node, change).await,
        ChangeCall::Upgrade(call) => super::upgrade::decide(cx, call).await,
        ChangeCall::Resolve { verb, names, all } => recover::resolve(cx, *verb, names, *all).await,
        ChangeCall::NodeRemove { node, leaves, force } => member::remove(cx, node, *leaves, *force).await,
        ChangeCall::Drain { node, on, leaves, deadline_ms } => {
            member::drain(cx, node, *on, *leaves, *deadline_ms).await
        }
    }
}

/// How long to wait until a new leader acts as placer. Before that, it may not have applied all entries that
/// earlier leaders committed.
const PLACER_START_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks that this node is the leader. Another node's ledger can be outdated, so it must not decide which
/// jobs exist or which principals may change them.
async fn leads(services: &Services) -> Result<(), ForwardError> {
    let me = services.cell.me();
    if let Role::Follower { leader } = *services.cell.ledger.role().borrow() {
        return Err(ForwardError::NotPlacer(leader.filter(|node| *node != me)));
    }
    let mut acting = services.cell.acting();
    let acts = acting.wait_for(|acting| acting.is_some_and(|acting| acting.node == me));
    // After the timeout, the proposal to the ledger returns the reason.
    let _ = timeout(PLACER_START_TIMEOUT, async { drop(acts.await) }).await;
    Ok(())
}

/// How a `Run` treats an existing job of the same name.
struct Wish<'a> {
    owner: Option<&'a String>,
    expect: Expect,
    keep_images: bool,
    keep_origin: bool,
    again: bool,
    force: bool,
}

async fn run(cx: &Context<'_>, document: &Value, wish: Wish<'_>) -> Decided {
    let job = Job::from_submission(document).map_err(Refusal::from)?;
    check_count(job.count)?;
    alerts::check_rules(&job.alerts)?;
    let key = JobKey { owner: owner_of(&cx.stamp, wish.owner)?, name: job.name.clone() };
    let ledger = cx.ledger();
    let there = ledger.jobs.get(&key).filter(|r| !r.stopped);
    let images = match ledger.jobs.get(&key) {
        Some(record) if wish.keep_images => record.images.clone(),
        _ => cx.forwarded.images.clone().unwrap_or_default(),
    };
    let was = there.map(|r| (r.uid, r.version));
    let by = cx.stamp.principal.name();
    // Only `SubmitAll` stores an origin, but it would not run a finished job again.
    let kept = ledger.jobs.get(&key).filter(|record| wish.keep_origin && !record.is_finished());
    let job = key.clone();
    let document = document.clone();
    let Wish { expect, again, force, .. } = wish;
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
        return Err(invalid(format!("the ledger did not say which version of {key} counts now")).into());
    };
    let was = was.filter(|(old, _)| *old == uid).map(|(_, version)| version.number);
    if changed {
        let text = match was {
            Some(was) if was == version.number => format!("{by} changed its settings"),
            Some(was) => format!("{by} changed it from version {was} to {}", version.number),
            None => format!("{by} created it"),
        };
        record_submission(cx, &key, text + &remark);
    }
    let JobKey { owner, name } = key;
    Ok(json!(Submitted {
        name,
        owner,
        uid: Some(uid),
        version: version.number,
        was,
        changed,
        notes: Vec::new()
    }))
}

/// Records what was submitted. The environment and the command are left out: they may contain passwords.
fn record_submission(cx: &Context<'_>, key: &JobKey, text: String) {
    let mut event = of_job("submitted", key, text);
    if let Some(record) = cx.ledger().jobs.get(key)
        && let Ok(job) = record.job()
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

/// The owner of a new job: the one that the request names, or who asks.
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
async fn run_all(cx: &Context<'_>, jobs: &[RunJob], owner: String, again: bool, force: bool) -> Decided {
    let images = cx.forwarded.images.clone().unwrap_or_default();
    let submission = |RunJob { document, read, origin }: &RunJob| -> Result<Submission, Refusal> {
        let job = Job::from_document(document)?;
        check_count(job.count)?;
        alerts::check_rules(&job.alerts)?;
        let expect = read.map_or(Expect::Absent, as_read);
        let document = document.clone();
        let images = digests_of(&job, &images);
        let origin = origin.clone();
        let job = JobKey { owner: owner.clone(), name: job.name };
        Ok(Submission { job, document, images, expect, origin })
    };
    let jobs = jobs.iter().map(submission).collect::<Result<Vec<_>, Refusal>>()?;
    let before = cx.ledger();
    let command = Command::SubmitAll { jobs: jobs.clone(), again, force };
    cx.propose(command).await?;
    let now = cx.ledger();
    let submitted = |Submission { job, .. }: &Submission| {
        let record = now.jobs.get(job);
        let was = before.jobs.get(job).filter(|was| record.is_some_and(|now| now.uid == was.uid));
        let version = record.map_or(0, |now| now.version.number);
        let changed = was.map(|was| was.revision) != record.map(|now| now.revision);
        if changed {
            let by = cx.stamp.principal.name();
            let others = if jobs.len() > 1 { " together with other jobs" } else { "" };
            let text = format!("{by} submitted version {version}{others}");
            record_submission(cx, job, text);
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
    let submitted = jobs.iter().map(submitted).collect();
    Ok(json!(SubmittedAll { jobs: submitted, dropped: dropped(&now, &jobs), notes: Vec::new() }))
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
    let owner = job.owner.clone().unwrap_or_else(|| stamp.principal.owner().into());
    JobKey { owner, name: job.name.clone() }
}

async fn update(cx: &Context<'_>, job: JobKey, verb: UpdateVerb) -> Decided {
    let has_schedule = has_schedule(cx.services, &job);
    let (kind, text) = match verb {
        UpdateVerb::Pause if has_schedule => ("schedule_paused", "paused its schedule".to_string()),
        UpdateVerb::Resume if has_schedule => ("schedule_resumed", "resumed its schedule".to_string()),
        UpdateVerb::Pause => ("update_paused", "paused its update".to_string()),
        UpdateVerb::Resume => ("update_resumed", "resumed its update".to_string()),
        UpdateVerb::Promote => ("update_promoted", "passed the stage of its update".to_string()),
        UpdateVerb::Abort | UpdateVerb::Rollback { to: None } => {
            ("taken_back", "took back its version".to_string())
        }
        UpdateVerb::Rollback { to: Some(to) } => ("taken_back", format!("went back to version {to}")),
    };
    change(cx, Command::ControlUpdate { job: job.clone(), verb }, job, kind, &text).await
}

fn which(done: &str, index: Option<u32>) -> String {
    match index {
        Some(index) => format!("{done} index {index}"),
        None => format!("{done} it"),
    }
}

async fn change(cx: &Context<'_>, command: Command, key: JobKey, kind: &str, text: &str) -> Decided {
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
    Ok(json!(Changed { name: key.name, owner: key.owner, version, scheduled, keeps_volumes, changed }))
}

async fn scale(cx: &Context<'_>, job: JobKey, count: u32, read: Option<ReadVersion>) -> Decided {
    check_count(count)?;
    let command = Command::Scale { job: job.clone(), count, expect: read.map_or(Expect::Any, as_read) };
    change(cx, command, job, "scaled", &format!("scaled it to {count}")).await
}

/// The job must still be as the client has read it.
fn as_read(ReadVersion { uid, version, revision }: ReadVersion) -> Expect {
    Expect::Version { uid, version, revision }
}

fn has_schedule(services: &Services, job: &JobKey) -> bool {
    services.cell.state().jobs.get(job).is_some_and(|record| record.schedule.is_some())
}

async fn trigger(cx: &Context<'_>, job: JobKey) -> Decided {
    let calendar = || cx.ledger().jobs.get(&job)?.job().ok()?.timing.schedule?.calendar();
    let ms = clock::now().wall_ms;
    let time = RunTime { ms, local: calendar().map_or_else(|| clock::rfc3339(ms), |zone| zone.format(ms)) };
    let (done, changed) = cx.propose(Command::Trigger { job: job.clone(), time }).await?;
    let run = done.and_then(|(uid, _)| Some(cx.ledger().job_by_uid(uid)?.0.clone()));
    let run = run.unwrap_or(job);
    cx.record(of_job("triggered", &run, format!("{} started it", cx.stamp.principal.name())));
    let version = done.map(|(_, version)| version.number);
    Ok(json!(Changed { name: run.name, owner: run.owner, version, changed, ..Changed::default() }))
}

#[cfg(test)]
mod tests;
