//! `covey set`: reads the documents of jobs from the cell, changes single values, and submits them by compare-and-set.

use std::time::Instant;

use api::{
    calls,
    documents::{
        change::{Submitted, SubmittedAll},
        diff::Diff,
        job::{JobDetails, JobState, JobSummary},
    },
};
use model::{
    error::{ErrorCode, Refusal},
    job::{Job, Kind},
};
use serde_json::{Value, json};

use super::{
    change::{Outcomes, confirm_second_writer},
    goal::{Goal, time_left},
    run::{print_notes, report},
    targets::{Item, Resolved, resolve},
    wait,
};
use crate::{
    args::{
        jobs::{update::Set, wait_options::WaitOptions},
        values::names::Target,
    },
    failure::Failure,
    jobfile::{self, DocumentOverride, JobFile, JobFileError},
    output,
    session::Session,
};

/// A valid change of one job that has not been submitted yet.
struct Edit {
    target: Target,
    job: Job,
    call: calls::RunAll,
    /// Set if the change lets a second task write to the job's volumes.
    warning: Option<Refusal>,
}

pub(crate) async fn set(args: Set, session: &Session) -> Result<(), Failure> {
    let (targets, values) = args.split().map_err(Failure::Arguments)?;
    let mut resolved = resolve(&targets, session).await?;
    resolved.narrow("is active", |item| args.again || !item.has_ended() || is_stopped_service(item))?;
    if args.dry_run {
        return preview(&resolved, &values, session).await;
    }
    let mut edits = Vec::new();
    for target in resolved.targets() {
        edits.push(edit(target, &values, args.again, session).await?);
    }
    for warning in edits.iter().filter_map(|edit| edit.warning.as_ref()).filter(|_| !args.yes) {
        confirm_second_writer(warning)?;
    }
    let mut outcomes = Outcomes::new(&resolved, session);
    let mut awaited = Vec::new();
    let mut together = submit_together(&resolved, &edits, args.force, session).await?.into_iter();
    for Edit { target, job, call, .. } in edits {
        let response = match together.next() {
            Some(submitted) => Ok(submitted),
            None => {
                let call = calls::RunAll { force: args.force, ..call };
                session.read(call).await.map(SubmittedAll::into_only_job)
            }
        };
        let submitted = response.as_ref().cloned().unwrap_or_default();
        print_notes(&submitted.notes);
        let response = response.map(|submitted| json!(submitted));
        let is_stopped = resolved.items.iter().any(|item| item.target == target && is_stopped_service(item));
        outcomes.add(&target, response, |done: &Submitted| match is_stopped && done.changed {
            true => format!("changed {target}, which stays stopped; `covey start {target}` starts it"),
            false => report(&target.to_string(), done),
        })?;
        if !is_stopped {
            awaited.push(wait::Target::of(&job, target.job, submitted.version));
        }
    }
    let waiting = outcomes.follow_releases(args.wait).await?;
    if !waiting.wait || !outcomes.all_accepted() {
        return outcomes.finish(Goal::Ready, waiting).await;
    }
    // Wait for the submitted versions, so that an automatic rollback counts as a failure.
    if resolved.single().is_some() && !awaited.is_empty() {
        return wait::until_settled(awaited, waiting.timeout, session).await;
    }
    let began = Instant::now();
    let mut settled = Vec::new();
    for target in awaited {
        let timeout = waiting.timeout.map(|timeout| time_left(timeout, began.elapsed()));
        settled.push(wait::settle(target, timeout, session).await?);
    }
    let timeout = waiting.timeout.map(|timeout| time_left(timeout, began.elapsed()));
    wait::announce(&settled, timeout, session).await?;
    outcomes.finish(Goal::Ready, WaitOptions::default()).await
}

/// Such a job gets its change, and stays stopped.
fn is_stopped_service(item: &Item) -> bool {
    let is_stopped = |job: &JobSummary| job.state.is(JobState::Stopped) && !job.kind.is(Kind::Batch);
    item.summary.as_ref().is_some_and(|job| is_stopped(job) && !job.pruned)
}

/// Submits the edits of a stack as one deployment, which `covey rollback STACK` can undo as a whole. Returns a result
/// for each edit, or no results if the edits must be submitted one by one.
async fn submit_together(
    resolved: &Resolved,
    edits: &[Edit],
    force: bool,
    session: &Session,
) -> Result<Vec<Submitted>, Failure> {
    let Some(first) = edits.first().map(|edit| &edit.call) else { return Ok(Vec::new()) };
    let is_like_first =
        |edit: &Edit| edit.call.owner == first.owner && edit.call.keep_images == first.keep_images;
    // Only the submission of a single job runs an ended job again.
    let has_ended_job = resolved.items.iter().any(|item| item.has_ended() && !is_stopped_service(item));
    if resolved.stacks.is_empty() || has_ended_job || !edits.iter().all(is_like_first) {
        return Ok(Vec::new());
    }
    let jobs = edits.iter().flat_map(|edit| edit.call.jobs.clone()).collect();
    let call = calls::RunAll { jobs, force, rerun: false, ..first.clone() };
    let submitted = session.read(call).await?;
    print_notes(&submitted.notes);
    let with_release = |job: Submitted| Submitted { release: submitted.release.clone(), ..job };
    Ok(submitted.jobs.iter().cloned().map(with_release).collect())
}

/// Prints what setting these values would change.
pub(super) async fn preview(
    resolved: &Resolved,
    values: &[DocumentOverride],
    session: &Session,
) -> Result<(), Failure> {
    let mut all = Diff::default();
    for target in resolved.targets() {
        let call = edit(target, values, false, session).await?.call.into_diff();
        if resolved.single().is_some() {
            return session.show(call, output::diff).await;
        }
        let diff = session.read(call).await?;
        all.jobs.extend(diff.jobs);
        all.notes.extend(diff.notes);
    }
    session.out.print(&json!(all), output::diff)
}

async fn edit(
    target: &Target,
    values: &[DocumentOverride],
    again: bool,
    session: &Session,
) -> Result<Edit, Failure> {
    let name = target.job.to_string();
    // The response includes the values of environment variables. They are hidden only when printed.
    let there: JobDetails = session.read(calls::ShowJob { job: target.job.clone() }).await?;
    there.check_settable(&name, output::current_user(), again)?;
    let old = Job::from_document(&there.document).ok();
    let edited = jobfile::from_document(there.document.clone(), &name, values);
    let JobFile { document, job } = edited.map_err(|error| explain_invalid(error, &there.document))?;
    if job.name != target.job.name {
        let hint = "run a file with the new name, and stop this job";
        return Err(Failure::new(ErrorCode::Invalid, "the name of a job cannot change", Some(hint)));
    }
    let origin = there.versions.last().and_then(|version| version.origin.as_ref());
    let warning = old.as_ref().and_then(|old| ledger::replicas::warning_for_edit(old, &job, origin));
    // Keep the pinned digests where possible, because a tag may now point to a different image.
    let keep_images = !values.iter().any(DocumentOverride::is_image)
        && old.is_some_and(|old| job.images().is_subset(&old.images()));
    let one = calls::RunAll::one(document.into(), target.job.owner.clone(), there.read);
    let call = calls::RunAll { keep_images, keep_origin: true, again, ..one };
    Ok(Edit { target: target.clone(), job, call, warning })
}

/// Adds the cause to an error that the job's `stored` document already had before the edit.
fn explain_invalid(error: JobFileError, stored: &Value) -> Failure {
    match (&error, Job::from_submission(stored)) {
        (JobFileError::Argument { message, .. }, Err(earlier)) if *message == earlier.message => {
            let hint = "a rollback keeps settings such as `update` and `alert`, even if they need a key that the \
                        earlier version lacks. Set that key in the same command, or use `covey run` with a \
                        corrected job file";
            Failure::new(ErrorCode::Invalid, earlier.message, Some(hint))
        }
        _ => error.into(),
    }
}
