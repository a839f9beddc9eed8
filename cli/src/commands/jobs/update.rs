//! Verbs for updates: diff, pause, resume, promote, abort, rollback, history.

use std::time::SystemTime;

use api::{JobName, calls, documents::change::Changed};
use ledger::UpdateVerb;
use model::job::document::hide_env;

use crate::{
    args::jobs::update::{Diff, Rollback},
    configuration,
    failure::Failure,
    output,
    session::Session,
};

pub(crate) async fn diff(args: Diff, session: &Session) -> Result<(), Failure> {
    let jobs = configuration::read(&args.files, &args.allow_read, &args.set, session).await?;
    session.out.print(&changes(&jobs, args.owner, session).await?, output::diff)
}

/// Returns what submitting these jobs would change. Fails if the submission would be rejected.
pub(crate) async fn changes(
    jobs: &[configuration::Described],
    owner: Option<String>,
    session: &Session,
) -> Result<serde_json::Value, Failure> {
    let documents = jobs.iter().map(|job| job.file.document.clone().into()).collect();
    session.ask(calls::DiffJobs { documents, owner, keep_images: false }).await
}

pub(crate) async fn rollback(args: Rollback, session: &Session) -> Result<(), Failure> {
    control(args.job, UpdateVerb::Rollback { to: args.version }, session).await
}

/// Pauses, resumes, promotes, aborts or rolls back a job's update, and prints the outcome.
pub(crate) async fn control(job: JobName, verb: UpdateVerb, session: &Session) -> Result<(), Failure> {
    let name = job.to_string();
    let done = session.ask(calls::ControlUpdate { job, verb }).await?;
    session.out.print(&done, |done: &Changed| {
        let version = output::version(done.version.unwrap_or_default());
        match (verb, done.changed) {
            (UpdateVerb::Pause, _) if done.scheduled => {
                format!("the schedule of {name} is paused; `covey resume {name}` resumes it")
            }
            (UpdateVerb::Resume, _) if done.scheduled => format!("the schedule of {name} is resumed"),
            (UpdateVerb::Pause, true) => {
                format!("the update of {name} is paused; `covey resume {name}` resumes it")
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
    let mut document = session.ask(calls::ListVersions { job }).await?;
    hide_env(&mut document);
    session.out.print(&document, |list| output::history(list, SystemTime::now()))
}
