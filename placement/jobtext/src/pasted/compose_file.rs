//! A pasted Compose file.

use std::{io, path::Path};

use compose::{Disk, Facts, Input, Place, Predecessor, Stack};
use model::job::Job;
use serde_json::Value;

use super::{
    Checked, Diagnostic, Jobs, Known, Outline, Pasted, Source, USE_RUN, check_job_count, file_image_error,
    is_file_image,
};
use crate::{
    error::JobFileError,
    stack::{check, check_names, error_at, located},
};

/// The path under which the converter finds the text. The text cannot refer to itself, because the converter removes the `./`
/// from each path in it.
const OWN_PATH: &str = "./compose.yaml";
const NO_FILES: &str = "a pasted file has no local files";
const MAX_NOTES: usize = 100;

/// A disk that contains nothing but the pasted text.
struct OnlyText<'a>(&'a str);

impl Disk for OnlyText<'_> {
    fn is_pasted(&self) -> bool {
        true
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match path == Path::new(OWN_PATH) {
            true => Ok(self.0.as_bytes().to_vec()),
            false => Err(io::Error::other(NO_FILES)),
        }
    }

    fn is_directory(&self, _: &Path) -> Option<bool> {
        None
    }

    fn entries(&self, _: &Path, _: &str) -> io::Result<Vec<Value>> {
        Err(io::Error::other(NO_FILES))
    }

    fn image(&self, _: &Path, _: &str, _: &str) -> io::Result<String> {
        Err(io::Error::other(NO_FILES))
    }
}

pub(super) fn outline(pasted: &Pasted, facts: &Facts) -> Checked<Outline> {
    let stack = convert(pasted, facts)?;
    // The port of a domain may come from the image, which is not known yet.
    check(&stack, |key| key != "domain").map_err(diagnostics)?;
    let named = stack.jobs.iter().filter(|job| !is_file_image(&job.image));
    Ok(Outline {
        jobs: stack.jobs.iter().map(|job| job.name.clone()).collect(),
        images: named.map(|job| (job.image.clone(), Some(job.place_of_image().line()))).collect(),
        has_node_paths: stack.has_node_paths(),
        stack: Some(stack.name.clone()),
    })
}

pub(super) fn read(pasted: &Pasted, known: &Known) -> Checked<Jobs> {
    let stack = convert(pasted, &known.facts)?;
    check(&stack, |_| true).map_err(diagnostics)?;
    check_names(&stack, &known.jobs).map_err(|error| {
        let hint = Some("rename the service, or change the stack's `name`".to_owned());
        vec![Diagnostic { hint, ..Diagnostic::from(error) }]
    })?;
    check_predecessors(&stack, known)?;
    let new = stack.jobs.iter().filter(|job| !known.documents.contains_key(&job.name));
    let messages = stack.notes.iter().chain(new.flat_map(|job| &job.remarks)).take(MAX_NOTES);
    let mut notes = diagnostics(
        messages.map(|note| error_at(&note.place, note.text.clone(), note.hint.clone())).collect(),
    );
    for job in &stack.jobs {
        if let Some(message) = Job::from_submission(&job.document).ok().as_ref().and_then(file_image_error) {
            return Err(vec![at(job.place_of_image(), message, USE_RUN)]);
        }
        if job.pulls {
            let message = "the page does not ask the registry for a newer image".to_owned();
            notes.push(at(
                job.place_of_image(),
                message,
                &format!("run `covey image pull {}` first", job.image),
            ));
        }
    }
    notes.sort_by_key(|note| note.line);
    let documents = stack.jobs.iter().map(|job| job.document.clone()).collect();
    Ok(Jobs { documents, notes, source: Source::Compose(stack.jobs) })
}

fn convert(pasted: &Pasted, facts: &Facts) -> Checked<Stack> {
    let directory = pasted.stack.clone().unwrap_or_default();
    let input = Input { files: vec![OWN_PATH.into()], directory, ..Input::default() };
    let stack =
        compose::convert(&input, &OnlyText(&pasted.text), facts).map_err(located).map_err(diagnostics)?;
    check_job_count(stack.jobs.len())?;
    if let Some(job) = stack.jobs.iter().find(|job| job.build.is_some()) {
        let message = "a pasted file cannot build an image".to_owned();
        let hint = "replace `build` with `image`, or deploy the file with `covey run`";
        return Err(vec![at(job.place_of_image(), message, hint)]);
    }
    Ok(stack)
}

/// Rejects a renamed service if its data can only be handed over in several steps.
fn check_predecessors(stack: &Stack, known: &Known) -> Checked<()> {
    for Predecessor { job, successor, has_only_paths } in &stack.predecessors {
        if *has_only_paths || known.jobs.iter().any(|other| other.name == *job && !other.has_ended()) {
            let message = format!("{job} has the data that {successor} would take over");
            return Err(vec![Diagnostic::general(message, "deploy the file with `covey run --prune`")]);
        }
    }
    Ok(())
}

fn at(place: &Place, message: String, hint: &str) -> Diagnostic {
    error_at(place, message, Some(hint.to_owned())).into()
}

fn diagnostics(errors: Vec<JobFileError>) -> Vec<Diagnostic> {
    errors.into_iter().map(Diagnostic::from).collect()
}
