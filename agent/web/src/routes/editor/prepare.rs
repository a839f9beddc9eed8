//! Turns the editor's text into jobs, and asks the cell for everything that this needs.

use std::collections::BTreeMap;

use api::{
    JobName,
    calls::{self, RunJob},
    documents::{
        job::{JobDetails, JobState, JobSummary},
        sources::Diagnostic,
    },
};
use jobtext::pasted::{self, Jobs, Outline};
use model::{
    error::{ErrorCode, Refusal},
    job::stack::STACK_LABEL,
};

use super::{Versions, check_has_no_source, jobs_of, parser};
use crate::route::Context;

/// A request to preview or apply a text.
pub(super) struct Edit {
    pub(super) text: String,
    /// The stack that is being edited.
    pub(super) stack: Option<String>,
    pub(super) owner: String,
    /// The versions that the user has seen.
    pub(super) read: Versions,
}

pub(super) struct Prepared {
    pub(super) jobs: Vec<RunJob>,
    pub(super) notes: Vec<Diagnostic>,
    pub(super) source: Jobs,
    /// The current versions of the jobs that exist.
    pub(super) read: Versions,
}

pub(super) enum Rejected {
    Text(Vec<Diagnostic>),
    Request(Refusal),
}

impl From<Refusal> for Rejected {
    fn from(refusal: Refusal) -> Rejected {
        Rejected::Request(refusal)
    }
}

impl Rejected {
    pub(super) fn into_refusal(self) -> Refusal {
        let first = match self {
            Rejected::Request(refusal) => return refusal,
            Rejected::Text(errors) => errors.into_iter().next().unwrap_or_default(),
        };
        let line = first.line.map(|line| format!("line {line}: ")).unwrap_or_default();
        Refusal::new(ErrorCode::Invalid, format!("{line}{}", first.message), first.hint.as_deref())
    }
}

pub(super) fn conflict(job: &str, participle: &str) -> Refusal {
    let message = format!("the job {job} was {participle} while you were editing");
    Refusal::conflict(message, "compare your text with the current definition")
}

pub(super) async fn prepare(context: &Context, edit: &Edit) -> Result<Prepared, Rejected> {
    // A preview would tell a read-only session whether it has guessed a hidden value.
    if context.client.is_read_only() {
        let hint = "run `covey ui` without --read-only";
        return Err(Refusal::denied("a read-only key may not use the editor", hint).into());
    }
    let text = edit.text.clone();
    let outline = parser::run(context, move || pasted::outline(&text)).await?.map_err(Rejected::Text)?;
    if let Some(stack) = &edit.stack {
        check_has_no_source(context, &edit.owner, stack).await?;
    }

    let jobs = jobs_of(context, &edit.owner).await?;
    let mut current = BTreeMap::new();
    let mut documents = BTreeMap::new();
    let mut read = Versions::new();
    for job in &jobs {
        if outline.jobs.contains(&job.name) {
            let mut details = show(context, job).await?;
            details.tasks = Vec::new();
            details.versions.retain(|version| version.version == details.job.version);
            read.extend(details.read.map(|version| (job.name.clone(), version)));
            documents.insert(job.name.clone(), details.document.take());
            current.insert(job.name.clone(), details);
        }
    }
    check_unchanged(&outline, &edit.read, &read)?;
    check_images(context, &outline).await?;
    let notes = left_over(edit, &outline, &jobs);

    let text = edit.text.clone();
    let source =
        parser::run(context, move || pasted::read(&text, documents)).await?.map_err(Rejected::Text)?;
    let mut jobs = Vec::new();
    for document in &source.documents {
        let old = document["name"].as_str().and_then(|name| current.get(name));
        jobs.push(RunJob {
            // The ledger compares the version again when it commits. A stopped job is created anew.
            read: old.filter(|old| !old.job.state.is(JobState::Stopped)).and_then(|old| old.read),
            // As after `covey set`, the job still belongs to the file that it came from.
            origin: old.and_then(|old| old.versions.last()?.origin.clone()),
            document: document.clone().into(),
        });
    }
    Ok(Prepared { jobs, notes, source, read })
}

async fn show(context: &Context, job: &JobSummary) -> Result<JobDetails, Refusal> {
    let job = JobName { owner: Some(job.owner.clone()), name: job.name.clone() };
    context.ask(calls::ShowJob { job }).await
}

fn check_unchanged(outline: &Outline, seen: &Versions, current: &Versions) -> Result<(), Refusal> {
    for name in &outline.jobs {
        match (seen.get(name), current.get(name)) {
            (Some(_), None) => return Err(conflict(name, "removed")),
            (Some(old), Some(new)) if old != new => return Err(conflict(name, "changed")),
            _ => {}
        }
    }
    Ok(())
}

async fn check_images(context: &Context, outline: &Outline) -> Result<(), Rejected> {
    for (image, line) in &outline.images {
        let found = context.ask(calls::InspectImage { reference: image.clone() }).await;
        found.map_err(|why| Rejected::Text(vec![Diagnostic { line: *line, ..Diagnostic::from(why) }]))?;
    }
    Ok(())
}

/// Returns a note for each running job that the user has removed from the text, or has renamed.
fn left_over(edit: &Edit, outline: &Outline, jobs: &[JobSummary]) -> Vec<Diagnostic> {
    let stack = edit.stack.as_ref();
    let mut notes = Vec::new();
    for job in jobs.iter().filter(|job| !job.has_ended() && !outline.jobs.contains(&job.name)) {
        let is_in_stack = stack.is_some() && job.labels.get(STACK_LABEL) == stack;
        if is_in_stack || edit.read.contains_key(&job.name) {
            let message = format!("the job {} is not in this text, and keeps running", job.name);
            notes.push(Diagnostic::general(message, "you can stop it on its own page"));
        }
    }
    notes
}
