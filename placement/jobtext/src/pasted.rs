//! Reads the text of the page's editor: a Compose file, or one or more job files.
//!
//! [`outline`] finds out what the caller must ask the cell, and [`read`] then produces the documents. The text has no access
//! to files or to an environment.

mod compose_file;
mod fuzzing;
mod job_files;

use std::collections::BTreeMap;

use api::documents::job::JobSummary;
use compose::Facts;
use model::error::{ErrorCode, Refusal};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::{
    blame::{self, Blamed},
    error::JobFileError,
};

pub use self::{fuzzing::fuzz, job_files::to_text};

/// The maximum size of a text.
pub const MAX_TEXT_BYTES: usize = 256 << 10;
/// The maximum number of jobs in a text.
pub const MAX_JOBS: usize = 100;
const USE_RUN: &str = "deploy the file with `covey run`";

/// What a user has typed.
#[derive(Debug, Clone, Default)]
pub struct Pasted {
    pub text: String,
    /// The name of the stack if a Compose file has no `name`.
    pub stack: Option<String>,
}

/// An error or a note about a text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Diagnostic {
    /// The line, starting at 1. Null if the message is about the whole text.
    pub line: Option<usize>,
    /// The column in characters, starting at 1.
    pub column: Option<usize>,
    pub message: String,
    pub hint: Option<String>,
}

impl Diagnostic {
    /// Creates a message about the whole text.
    pub fn general(message: String, hint: &str) -> Diagnostic {
        Diagnostic { line: None, column: None, message, hint: Some(hint.to_owned()) }
    }
}

impl From<JobFileError> for Diagnostic {
    fn from(error: JobFileError) -> Diagnostic {
        let line = error.excerpt().map(|excerpt| excerpt.line);
        let column = error.excerpt().map(|excerpt| excerpt.column);
        let hint = error.hint().map(str::to_owned);
        let message = match error {
            JobFileError::InText { message, .. } | JobFileError::Argument { message, .. } => message,
            other => other.to_string(),
        };
        Diagnostic { line, column, message, hint }
    }
}

/// A value, or the errors in the text.
pub type Checked<T> = Result<T, Vec<Diagnostic>>;

/// What a text refers to.
#[derive(Debug, Default)]
pub struct Outline {
    /// The names of the jobs.
    pub jobs: Vec<String>,
    /// The images of the jobs, each with a line that names it.
    pub images: BTreeMap<String, Option<usize>>,
    /// The name of the stack, if the text is a Compose file.
    pub stack: Option<String>,
    /// Whether [`read`] needs the jobs of the owner's other stacks.
    pub has_node_paths: bool,
}

/// What the cell knows about an [`Outline`].
#[derive(Debug, Default)]
pub struct Known {
    pub facts: Facts,
    /// All jobs of the owner.
    pub jobs: Vec<JobSummary>,
    /// The current documents of the text's jobs, by name.
    pub documents: BTreeMap<String, Value>,
}

/// The jobs of a valid text.
#[derive(Debug)]
pub struct Jobs {
    pub documents: Vec<Value>,
    pub notes: Vec<Diagnostic>,
    pub source: Source,
}

/// Finds the jobs and images that a text names. `facts` needs only the owner's volumes.
pub fn outline(pasted: &Pasted, facts: &Facts) -> Checked<Outline> {
    check_size(&pasted.text)?;
    match is_compose(&pasted.text) {
        true => compose_file::outline(pasted, facts),
        false => job_files::outline(&pasted.text),
    }
}

/// Converts a text into valid job documents.
pub fn read(pasted: &Pasted, known: Known) -> Checked<Jobs> {
    check_size(&pasted.text)?;
    match is_compose(&pasted.text) {
        true => compose_file::read(pasted, &known),
        false => job_files::read(&pasted.text, known.documents),
    }
}

fn check_size(text: &str) -> Checked<()> {
    if text.len() <= MAX_TEXT_BYTES {
        return Ok(());
    }
    let message = format!(
        "the text is too large: {} KiB (limit {} KiB)",
        text.len().div_ceil(1024),
        MAX_TEXT_BYTES >> 10
    );
    Err(vec![Diagnostic::general(message, USE_RUN)])
}

fn check_job_count(count: usize) -> Checked<()> {
    if count <= MAX_JOBS {
        return Ok(());
    }
    Err(vec![Diagnostic::general(format!("too many jobs: {count} (limit {MAX_JOBS})"), USE_RUN)])
}

/// Whether the first key is followed by a colon, as in YAML.
fn is_compose(text: &str) -> bool {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim_start);
    let mut characters = lines.filter(|line| !line.starts_with('#')).flat_map(str::chars);
    characters.find(|character| ":={[".contains(*character)) == Some(':')
}

/// Whether the agent would make this image from its node's files.
fn is_file_image(image: &str) -> bool {
    image.starts_with("file://")
}

/// Returns an error message if any image of the job would be made from the node's files.
fn file_image_error(job: &model::job::Job) -> Option<String> {
    let image = job.images().into_iter().find(|image| is_file_image(image))?;
    Some(format!("{image} is a file of the node, which a pasted file may not read"))
}

// Traces the cell's refusal of a valid text back to a line.

/// Where the keys of a text's jobs are written.
#[derive(Debug)]
pub enum Source {
    Compose(Vec<compose::Job>),
    JobFiles { text: String, documents: Vec<Value> },
}

impl Source {
    /// Converts a refusal into an error at the line that causes it.
    ///
    /// # Errors
    /// Returns the refusal if no line causes it.
    pub fn locate(&self, refusal: Refusal) -> Result<Diagnostic, Refusal> {
        match self.line_of(&refusal) {
            None => Err(refusal),
            line => Ok(Diagnostic { line, column: None, message: refusal.message, hint: refusal.hint }),
        }
    }

    fn line_of(&self, refusal: &Refusal) -> Option<usize> {
        use ErrorCode::{Conflict, Denied, Invalid, OverQuota};
        if !matches!(refusal.code, Conflict | Denied | Invalid | OverQuota) {
            return None;
        }
        match self {
            Source::Compose(jobs) => {
                let documents: Vec<&Value> = jobs.iter().map(|job| &job.document).collect();
                let Blamed { job, path } = blame::refused_key(&documents, refusal)?;
                Some(jobs[job].place_of(&path).line())
            }
            Source::JobFiles { text, documents } => {
                let documents: Vec<&Value> = documents.iter().collect();
                let Blamed { job, path } = blame::refused_key(&documents, refusal)?;
                let path = if path.is_empty() { vec!["name".to_owned()] } else { path };
                blame::line_of(text, |document| {
                    (document["name"] == documents[job]["name"]).then(|| path.clone())
                })
            }
        }
    }
}

#[cfg(test)]
mod tests;
