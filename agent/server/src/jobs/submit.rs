//! Validates new jobs and new versions of jobs, and submits them to the ledger.

use std::{collections::BTreeMap, sync::Arc};

use agent_images::Images;
use agent_member::journal::of_job;
use api::{
    JobDocument, ReadVersion,
    calls::{self, RunJob},
    documents::change::{Submitted, SubmittedAll},
};
use ledger::{Command, Expect, JobRecord, Ledger, Origin, Submission, Submissions, stacks::FOLLOWER_SUFFIX};
use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
    image::Pinned,
    job::{
        Job,
        document::{MAX_JOB_TASKS, StoredJob},
        stack::STACK_LABEL,
    },
};
use serde_json::json;

use super::{
    defaults::{self, mirror_notes},
    image_checks, image_volumes,
    lifecycle::{begun_release, running_release},
};
use crate::{
    alerts,
    jobs::{route_secrets, sources::seal},
    request::{
        connection::Decided,
        context::{Context, owner_of},
    },
    storage::images::store,
};

pub(crate) fn check_count(count: u32) -> Result<(), Refusal> {
    if count <= MAX_JOB_TASKS {
        return Ok(());
    }
    let message = format_args!("the count is {count}, and a job can have at most {MAX_JOB_TASKS} tasks");
    Err(Refusal::new(ErrorCode::Invalid, message, Some("split the work into several jobs")))
}

/// The jobs that a call submits, or asks about.
pub(crate) struct NewJobs<'a> {
    pub(crate) documents: Vec<&'a mut JobDocument>,
    /// The other jobs of the same files.
    pub(crate) left_out: &'a [String],
    pub(crate) owner: Option<&'a String>,
    /// The jobs keep the digests of their current versions, so no name is resolved.
    pub(crate) keep_images: bool,
}

impl NewJobs<'_> {
    /// Resolves the jobs' images and adds the checks and volumes that those declare, on the node that receives the call. Returns notes for
    /// the user.
    pub(crate) async fn prepare(self, cx: &mut Context<'_>, images: &Images) -> Result<Vec<String>, Refusal> {
        self.prepare_before_builds(cx, images, &[]).await
    }

    /// Like [`Self::prepare`], but the images in `builds` need not exist yet.
    pub(crate) async fn prepare_before_builds(
        mut self,
        cx: &mut Context<'_>,
        images: &Images,
        builds: &[String],
    ) -> Result<Vec<String>, Refusal> {
        if !self.keep_images {
            let owner = owner_of(&cx.stamp, self.owner)?;
            cx.forwarded.images = Some(pin_all(cx, images, &self.documents, &owner, builds).await?);
        }
        let mut notes = Vec::new();
        for document in &mut self.documents {
            let note = image_checks::add_image_check(cx, images, document, self.owner).await?;
            notes.extend(note);
        }
        notes.extend(
            image_volumes::add_image_volumes(cx, images, self.documents, self.left_out, self.owner).await?,
        );
        Ok(notes)
    }
}

/// Returns the published ports that the cell has chosen for a job.
fn chosen_ports(cx: &Context<'_>, key: &JobKey) -> Vec<String> {
    let ledger = cx.ledger();
    let ports = ledger.jobs.get(key).into_iter().flat_map(|record| &record.chosen_ports);
    ports.map(|port| port.mapping()).collect()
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
            ("count", json!(if job.scaling.is_some() { record.count() } else { job.count })),
            ("band", json!(job.band)),
            ("priority", json!(job.priority)),
            ("image", json!(job.task.image)),
            ("digest", json!(record.images.get(&job.task.image).map(|it| Pinned(it).digest()))),
            ("limit", json!(job.task.request)),
        ];
        event.detail.extend(detail.map(|(name, value)| (name.to_string(), value)));
    }
    cx.record(event);
}

/// Submits jobs in one entry.
pub(crate) async fn run_all(cx: &Context<'_>, call: &calls::RunAll, owner: String) -> Decided<SubmittedAll> {
    let jobs = &call.jobs;
    let calls::RunAll { again, force, .. } = *call;
    let rerun = call.rerun && jobs.len() == 1;
    let mut rules = Vec::new();
    for job in jobs {
        // An invalid document is reported below.
        if job.document.json().get("alert").is_some()
            && let Ok(parsed) = job.document.job()
        {
            rules.extend_from_slice(&parsed.alerts);
        }
    }
    alerts::check_within_budget(cx, rules).await?;
    let images = cx.forwarded.images.clone().unwrap_or_default();
    let mut completed: Vec<JobDocument> = jobs.iter().map(|job| job.document.clone()).collect();
    let mut notes = defaults::confine_copies(&cx.ledger(), &owner, &mut completed);
    notes.extend(defaults::limit_notes(cx, &completed).await);
    notes.extend(mirror_notes(cx, &owner, &completed).await);
    notes.extend(defaults::add_bands(&cx.ledger(), &cx.stamp.principal, &owner, &mut completed));
    notes.extend(defaults::quota_notes(&cx.ledger(), &owner, &completed));
    let submission = |RunJob { read, origin, .. }: &RunJob,
                      document: &JobDocument|
     -> Result<Submission, Refusal> {
        let job = document.job()?;
        check_count(job.count)?;
        let expect = read.map_or(Expect::Absent, as_read);
        let document = document.json().clone();
        let key = JobKey { owner: owner.clone(), name: job.name.clone() };
        let ledger = cx.ledger();
        // A volume shell or a one-off job runs the image of its service, even if the tag has moved since.
        let of_shell = job.task.container.shell.as_ref().map(|shell| shell.job.as_str());
        let opened = of_shell.or(StoredJob::new(&document).one_off_source()).map(|name| key.sibling(name));
        let images = match ledger.jobs.get(opened.as_ref().unwrap_or(&key)) {
            Some(record) if call.keep_images && opened.is_some() => digests_of(&job, &record.images),
            Some(record) if call.keep_images => record.images.clone(),
            _ => digests_of(&job, &images),
        };
        let images = seal::with_earlier_digests(images, &ledger, &key, call.release.as_deref());
        let origin = match ledger.jobs.get(&key) {
            // The ledger does not run a job again that has an origin.
            Some(record) if rerun && call.keep_origin && record.is_finished() => None,
            Some(record) if call.keep_origin => record.origin().cloned(),
            _ => origin.clone(),
        };
        Ok(Submission { job: key, document, images, expect, origin })
    };
    let documents = completed.iter().collect::<Vec<_>>();
    let jobs = jobs
        .iter()
        .zip(&completed)
        .map(|(job, document)| submission(job, document))
        .collect::<Result<Vec<_>, Refusal>>()?;
    let remark = cx.remark();
    let before = cx.ledger();
    notes.extend(jobs.iter().find_map(|new| defaults::namesake_note(&before, &new.job)));
    let alone = rerun && jobs.iter().all(|job| job.origin.is_none());
    let mut dropped = dropped(&before, &jobs, call.release.as_ref().map(|inputs| inputs.stack.as_str()));
    dropped.retain(|name| !call.left_out.contains(name));
    let release = match &call.release {
        Some(inputs) => Some(Box::new(seal::new_release(cx, &owner, inputs, &dropped)?)),
        None => None,
    };
    let is_follower = cx.stamp.principal.task().is_some_and(|task| task.job.name.ends_with(FOLLOWER_SUFFIX));
    // Only a user's own `covey up` starts what is stopped. The releases that the cell makes keep the images of an earlier one.
    let is_edit = call.keep_origin || call.release.as_ref().is_some_and(|inputs| inputs.images_of.is_some());
    let keeps_stopped = (is_follower || is_edit) && before.may_meet_stopped_jobs(&jobs);
    let command =
        Command::Submit(Submissions { jobs: jobs.clone(), again, force, keeps_stopped, release, alone });
    if is_follower {
        // The follower tries its commit again after this error.
        before.check_no_operation(&command).map_err(|why| Refusal { code: ErrorCode::Busy, ..why })?;
    }
    route_secrets::check_certificates(cx, &cx.ledger_with_secrets_of(&command), &owner, &completed).await?;
    let (stored, any_changed) = cx.propose_jobs(command, &documents).await?;
    let now = cx.ledger();
    notes
        .extend(call.release.iter().flat_map(|inputs| seal::record_new_secrets(cx, &before, &owner, inputs)));
    let is_deferred = |new: &&Submission| {
        let uid = |ledger: &Ledger| ledger.jobs.get(&new.job).map(|record| record.uid);
        keeps_stopped
            && now.jobs.get(&new.job).is_some_and(|record| record.stopped)
            && uid(&now) != uid(&before)
    };
    let deferred = jobs.iter().filter(is_deferred).map(|new| &new.job.name);
    notes.extend(
        deferred.map(|name| format!("{name} stays stopped, and the change takes effect when it starts")),
    );
    let submitted = |job: &JobKey, document: &JobDocument| {
        let record = now.jobs.get(job);
        // The ledger's response about a single job stays correct after a retry, or after a later change.
        let stored = stored.or(record.map(|now| (now.uid, now.version)));
        let uid = stored.map(|(uid, _)| uid);
        let version = stored.map_or(0, |(_, version)| version.number);
        let earlier = before.jobs.get(job).filter(|earlier| Some(earlier.uid) == uid);
        let was = earlier.map(|earlier| earlier.version.number);
        let changed = match jobs.len() {
            1 if call.release.is_none() => any_changed,
            _ => earlier.map(|earlier| earlier.revision) != record.map(|now| now.revision),
        };
        if changed {
            let what = match was {
                Some(was) if was == version => "changed its settings".to_owned(),
                Some(was) => format!("changed it from version {was} to {version}"),
                None => "created it".to_owned(),
            };
            let by = cx.stamp.principal.name();
            let others = if jobs.len() > 1 { " together with other jobs" } else { "" };
            record_submission(cx, job, document, format!("{by} {what}{others}{remark}"));
        }
        Submitted {
            name: job.name.clone(),
            owner: job.owner.clone(),
            uid,
            version,
            was,
            changed,
            chosen_ports: chosen_ports(cx, job),
            notes: Vec::new(),
            release: None,
        }
    };
    let submitted = jobs.iter().zip(documents).map(|(new, document)| submitted(&new.job, document)).collect();
    let begun = jobs.iter().find_map(|new| begun_release(cx, &before, &new.job));
    let release = begun.or_else(|| jobs.iter().find_map(|new| running_release(&now, &new.job)));
    Ok(SubmittedAll { jobs: submitted, dropped, notes, release })
}

/// The jobs that earlier runs of the same configurations have submitted, and this one has not. The Compose files of
/// `stack` count as the same configuration in any folder.
fn dropped(ledger: &Ledger, jobs: &[Submission], stack: Option<&str>) -> Vec<String> {
    let mut origins: Vec<&Origin> = jobs.iter().filter_map(|job| job.origin.as_ref()).collect();
    origins.dedup();
    let Some(first) = jobs.first().filter(|_| !origins.is_empty()) else { return Vec::new() };
    let is_dropped = |(job, record): &(&JobKey, &Arc<JobRecord>)| {
        let is_from = |origin: &Origin| match stack {
            Some(stack) => record.released_with() == Some(stack) && origin.selectors == [STACK_LABEL],
            None => origins.iter().any(|new| new.is_same_set(origin)),
        };
        // A stopped service would start again with its stack.
        let is_left = !record.is_ended() || stack.is_some() && record.stays_startable();
        is_left && !jobs.iter().any(|new| new.job == **job) && record.origin().is_some_and(is_from)
    };
    ledger.jobs_of(&first.job.owner).filter(is_dropped).map(|(job, _)| job.name.clone()).collect()
}

/// Expects the job to be unchanged since the client read it.
pub(super) fn as_read(ReadVersion { uid, version, revision }: ReadVersion) -> Expect {
    Expect::Version { uid, version, revision }
}

/// Resolves the images of the jobs in a request to digests. This runs on the node that received the request.
async fn pin_all(
    cx: &Context<'_>,
    images: &Images,
    documents: &[&mut JobDocument],
    owner: &str,
    builds: &[String],
) -> Result<BTreeMap<String, String>, Refusal> {
    let mut pinned = BTreeMap::new();
    for document in documents {
        let job = document.job()?;
        pinned
            .extend(store::pin(cx, images, &job, owner, builds).await.map_err(|why| why.of_job(&job.name))?);
    }
    Ok(pinned)
}

/// Selects the digests that one job of a request needs. Giving every job all digests would make the size
/// quadratic.
pub(crate) fn digests_of(job: &Job, all: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    job.images().into_iter().filter_map(|name| Some((name.to_string(), all.get(name)?.clone()))).collect()
}

#[cfg(test)]
mod tests;
