//! Checks the jobs that were converted from Compose files.

use api::documents::{
    job::{JobState, JobSummary},
    sources::Diagnostic,
    volumes::Volumes,
};
use compose::{HeldVolume, JobRules, Message, Place, Stack};
use model::job::{
    Job, PathSegment,
    builder::CACHE_VOLUME,
    document::reject_removed_keys,
    keys::{Form, JOB},
    stack::STACK_LABEL,
};
use serde_json::Value;

use crate::{error::JobFileError, excerpt::Excerpt};

/// The maximum number of errors to show.
const MAX_ERRORS: usize = 20;
/// The maximum number of errors, or of notes, in a plan.
const MAX_DIAGNOSTICS: usize = 100;

/// The rules for each conversion of Compose files.
pub const RULES: JobRules = JobRules {
    takes: |path, value| takes(Form::Table(&JOB), path, value),
    validate: |job| error_in(job, |key| key != "domain"),
};

/// Whether the key at `path` below a value of this form takes a number or a boolean.
fn takes(form: Form, path: &[&str], value: &Value) -> bool {
    match (form, path) {
        (Form::List(item) | Form::OneOrList(item), _) => takes(*item, path, value),
        (Form::Map(item), [_, below @ ..]) => takes(*item, below, value),
        (
            Form::Table(keys)
            | Form::Named(keys)
            | Form::FlagOr(keys)
            | Form::WholeOr(keys)
            | Form::AmountOr(keys)
            | Form::ChoiceOr(_, keys),
            [name, below @ ..],
        ) => keys.known.iter().find(|key| key.name == *name).is_none_or(|key| takes(key.form, below, value)),
        (Form::Flag | Form::FlagOr(_) | Form::FlagOrTexts, _) => value.is_boolean(),
        (Form::Whole | Form::WholeOr(_) | Form::Amount | Form::AmountOr(_) | Form::Time, _) => {
            value.is_number()
        }
        _ => false,
    }
}

/// Selects the volumes that the owner's stacks can use.
pub fn held_volumes(all: Vec<Volumes>, owner: &str) -> Vec<HeldVolume> {
    let held = all.into_iter().filter(|item| item.volumes.owner == owner && item.set_aside_from.is_none());
    // The volumes of replicas follow those of the first task, and never decide which service has the data.
    let of_first_tasks = held.filter(|item| item.volumes.index == 0);
    let volumes = of_first_tasks.flat_map(|Volumes { volumes, stack, .. }| {
        let job = volumes.job;
        let names = volumes.names.into_iter().filter(|name| name != CACHE_VOLUME);
        names.map(move |name| HeldVolume { job: job.clone(), name, stack: stack.clone() })
    });
    volumes.collect()
}

/// Checks that the stack would not replace a job of another stack, or a standalone job that is not stopped.
pub fn check_names(stack: &Stack, jobs: &[JobSummary]) -> Result<(), JobFileError> {
    for job in &stack.jobs {
        let Some(other) = jobs.iter().find(|other| other.name == job.name) else { continue };
        let whose = match other.labels.get(STACK_LABEL) {
            Some(name) if *name == stack.name => continue,
            Some(name) => format!("belongs to the stack {name}"),
            None if other.state.is(JobState::Stopped) => continue,
            None => "belongs to no stack".to_owned(),
        };
        let hint = "rename the service, or the stack with --stack NAME".to_owned();
        return Err(error_at(&job.place, format!("the job {} exists, and {whose}", job.name), Some(hint)));
    }
    Ok(())
}

/// Validates the documents as a node would. `counts` selects the top-level keys whose errors are reported.
pub fn check(stack: &Stack, counts: impl Fn(&str) -> bool) -> Result<(), Vec<JobFileError>> {
    let errors = located(invalid_jobs(stack, counts));
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

/// Like [`check`], but returns the errors in the converter's form.
pub fn invalid_jobs(stack: &Stack, counts: impl Fn(&str) -> bool) -> Vec<Message> {
    stack.jobs.iter().filter_map(|job| error_in(job, &counts)).take(MAX_ERRORS).collect()
}

fn error_in(job: &compose::Job, counts: impl Fn(&str) -> bool) -> Option<Message> {
    let error =
        reject_removed_keys(&job.document).and_then(|()| Job::from_submission(&job.document)).err()?;
    let step = |step: &PathSegment| match step {
        PathSegment::Key(key) => key.clone(),
        PathSegment::Index(index) => index.to_string(),
    };
    let path: Vec<String> = error.path.iter().map(step).collect();
    let text = format!("{}: {}", job.name_key(&path.join(".")), job.reword(&error.message));
    let hint = error.hint.map(|hint| job.reword(&hint));
    let place = job.place_of(&path).clone();
    path.first().is_none_or(|key| counts(key)).then_some(Message { place, text, hint, variable: None })
}

/// Gives the converter's errors or notes the form that the HTTP API returns.
pub fn diagnostics(messages: Vec<Message>) -> Vec<Diagnostic> {
    let diagnostic = |Message { place, text, hint, .. }: Message| Diagnostic {
        file: Some(place.source.path.display().to_string()),
        ..Diagnostic::from(error_at(&place, text, hint))
    };
    messages.into_iter().take(MAX_DIAGNOSTICS).map(diagnostic).collect()
}

/// Gives the converter's errors the form of errors in job files.
pub fn located(errors: Vec<Message>) -> Vec<JobFileError> {
    let errors =
        errors.into_iter().take(MAX_ERRORS).map(|error| error_at(&error.place, error.text, error.hint));
    errors.collect()
}

/// Returns an error at a place in a Compose file.
pub fn error_at(Place { source, span }: &Place, message: String, hint: Option<String>) -> JobFileError {
    let file = source.path.display().to_string();
    match source.text.is_empty() {
        true => JobFileError::Argument { argument: file, message, hint },
        false => JobFileError::InText {
            file,
            excerpt: Box::new(Excerpt::of(&source.text, span.clone())),
            message,
            hint,
        },
    }
}
