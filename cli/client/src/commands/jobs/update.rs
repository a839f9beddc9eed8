//! Verbs for updates: diff, pause, resume, promote, abort, rollback, history.

use std::time::SystemTime;

use api::{
    JobName, calls,
    documents::{change::Changed, diff::JobDiff},
};
use ledger::UpdateVerb;
use model::job::document::hide_env;
use serde_json::{Value, json};

pub(crate) use super::change::rollback;
use super::{
    run::default_file::default_files,
    set,
    stack::{self, Prepared},
    targets::{Resolved, resolve},
    wait,
};
use crate::{
    args::jobs::{
        stack::ComposeOptions,
        update::{Diff, Trigger},
    },
    context::remembered_owner,
    document,
    failure::Failure,
    input::{
        compose_file::{self, Request},
        configuration,
    },
    output::{self, printable},
    session::Session,
};

pub(crate) async fn diff(args: Diff, session: &Session) -> Result<(), Failure> {
    let (mut files, targets) = args.split().map_err(Failure::Arguments)?;
    if files.is_empty() && targets.is_empty() {
        files = default_files(&[])?;
    }
    if files.is_empty() {
        if args.owner.is_some() {
            return Err(Failure::Arguments("--owner is only for files: write OWNER/NAME".to_owned()));
        }
        let mut resolved = resolve(&targets, session).await?;
        if args.set.is_empty() {
            return last_changes(&resolved, session).await;
        }
        resolved.narrow("is active", |item| !item.has_ended())?;
        return set::preview(&resolved, &args.set, session).await;
    }
    let mut owner = args.owner;
    let Prepared { jobs, patch, .. } = if compose_file::is_compose(&files)? {
        owner = owner.or_else(remembered_owner);
        let options = &ComposeOptions::default();
        let request = Request { owner: owner.as_ref(), sets: &args.set, ..Request::new(&files, options) };
        stack::preview(&request, session).await?
    } else {
        let jobs = configuration::read(&files, &args.allow_read, &args.set, session).await?;
        Prepared { jobs, ..Prepared::default() }
    };
    let response = with_patch(changes(&jobs, owner, session).await?, patch);
    if targets.is_empty() {
        return session.out.print(&response, output::diff);
    }
    let resolved = resolve(&targets, session).await?;
    let keys: Vec<_> = resolved.targets().map(|target| target.job.key(output::current_user())).collect();
    let mut diff: api::documents::diff::Diff = document::read(&response)?;
    diff.jobs.retain(|job| keys.iter().any(|key| key.owner == job.owner && key.name == job.job));
    if diff.jobs.is_empty() {
        return Err(Failure::Arguments(format!("{} does not describe {targets}", files.join(", "))));
    }
    session.out.print(&json!(diff), output::diff)
}

/// Adds the changes of a stack's source to the cell's preview of their effect.
pub(super) fn with_patch(mut diff: Value, patch: Vec<String>) -> Value {
    if let Some(fields) = diff.as_object_mut().filter(|_| !patch.is_empty()) {
        fields.insert("source".into(), patch.into());
    }
    diff
}

/// Prints how the current version of each job differs from the version before it.
async fn last_changes(resolved: &Resolved, session: &Session) -> Result<(), Failure> {
    let mut jobs = Vec::new();
    for target in resolved.targets() {
        let job = session.read(calls::ShowJob { job: target.job.clone() }).await?.job;
        let history = session.read(calls::ListVersions { job: target.job.clone() }).await?.items;
        let mut versions = history.into_iter().skip_while(|item| item.version != job.version);
        let changed = versions.next().map(|current| current.changed).unwrap_or_default();
        let from = Some(versions.next().map_or(job.version, |earlier| earlier.version));
        let to = Some(job.version);
        jobs.push(JobDiff { job: job.name, owner: job.owner, from, to, changed, ..JobDiff::default() });
    }
    say!("note: without a file, this shows what the current version has changed");
    session.out.print(&json!({"jobs": jobs}), output::diff)
}

/// Returns what submitting these jobs would change. Fails if the submission would be rejected.
pub(crate) async fn changes(
    jobs: &[configuration::Described],
    owner: Option<String>,
    session: &Session,
) -> Result<Value, Failure> {
    let documents = jobs.iter().map(|job| job.file.document.clone().into()).collect();
    let builds = jobs.iter().filter(|job| job.has_build).map(|job| job.file.job.task.image.clone()).collect();
    session.ask(calls::DiffJobs { builds, ..calls::DiffJobs::new(documents, owner) }).await
}

/// Pauses, resumes, promotes, aborts or rolls back a job's update, and prints the outcome.
pub(crate) async fn control(job: JobName, verb: UpdateVerb, session: &Session) -> Result<(), Failure> {
    let name = job.to_string();
    let done = session.ask(calls::ControlUpdate { job, verb }).await?;
    session.out.print(&done, |done: &Changed| {
        let version = output::version(done.version.unwrap_or_default());
        match (verb, done.changed) {
            (UpdateVerb::Pause, _) if done.scheduled => {
                format!("the schedule of {name} is paused; `covey job resume {name}` resumes it")
            }
            (UpdateVerb::Resume, _) if done.scheduled => format!("the schedule of {name} is resumed"),
            (UpdateVerb::Pause, true) => {
                format!("the update of {name} is paused; `covey job resume {name}` resumes it")
            }
            (UpdateVerb::Pause, false) => format!("the update of {name} is already on hold"),
            (UpdateVerb::Resume, true) => format!("the update of {name} is resumed"),
            (UpdateVerb::Resume, false) => format!("the update of {name} is already in progress"),
            (UpdateVerb::Promote, _) => format!("the update of {name} continues with its next stage"),
            (UpdateVerb::Abort | UpdateVerb::Rollback { .. }, true) => {
                format!("{name} is rolling back to {version}")
            }
            (UpdateVerb::Abort | UpdateVerb::Rollback { .. }, false) => {
                format!("{name} already has {version}")
            }
        }
    })
}

pub(crate) async fn history(job: JobName, session: &Session) -> Result<(), Failure> {
    let versions = session.ask(calls::ListVersions { job: job.clone() }).await;
    if matches!(&versions, Err(Failure::Refused(why)) if why.code == model::error::ErrorCode::NotFound)
        && let Ok(releases) = session.ask(calls::ListReleases { stack: job }).await
    {
        return session.out.print(&releases, |list| output::stacks::history(list, SystemTime::now()));
    }
    let mut document = versions?;
    hide_env(&mut document);
    session.out.print(&document, |list| output::history(list, SystemTime::now()))
}

pub(crate) async fn trigger(args: Trigger, session: &Session) -> Result<(), Failure> {
    let answer = session.ask(calls::Trigger { job: args.job.clone() }).await?;
    let done: Changed = document::read(&answer)?;
    let run = JobName { name: printable(&done.name).into_owned(), ..args.job };
    if !(args.wait && session.out.is_json()) {
        session.out.print(&answer, |_: &Changed| format!("started {run}"))?;
    }
    if args.wait {
        let target = wait::Target::batch(run, done.version.unwrap_or_default());
        wait::until_settled([target], args.timeout, session).await?;
    }
    Ok(())
}
