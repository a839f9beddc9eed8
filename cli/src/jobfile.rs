//! Parses TOML or JSON job files into the document that is submitted. Syntax and validation errors include
//! the file, line and column, an excerpt of the line, and a hint.

pub(crate) mod blame;
mod excerpt;
pub(crate) mod files;
mod json;
mod overrides;
pub(crate) mod readable;
mod spans;
mod toml;

use std::{
    fs::File,
    io::{self, Read},
    ops::Range,
    path::{Path, PathBuf},
};

use model::job::{DocumentError, Job, monitoring::AlertFile};
use serde_json::Value;

use self::readable::Readable;
use crate::printable::printable;

pub use self::{excerpt::Excerpt, overrides::DocumentOverride, toml::to_toml};

/// The maximum size of a job file in bytes, so that naming the wrong file cannot exhaust memory.
pub const MAX_SIZE: u64 = 1 << 20;

/// A valid job file.
#[derive(Debug)]
pub struct JobFile {
    /// The file's document, with command-line overrides applied.
    pub document: Value,
    /// The job that the document describes.
    pub job: Job,
}

/// Why a job file is not valid.
#[derive(Debug, thiserror::Error)]
pub enum JobFileError {
    #[error("cannot read {file}: {source}")]
    Read { file: String, source: io::Error },
    #[error("{file} is too large for a job file: more than {MAX_SIZE} bytes")]
    TooLong { file: String },
    #[error("{file} is not a text file: byte {at} is not UTF-8")]
    NotText { file: String, at: usize },
    /// An error at a known position in the file.
    #[error("{file}:{}:{}: {message}", excerpt.line, excerpt.column)]
    InText { file: String, excerpt: Box<Excerpt>, message: String, hint: Option<String> },
    /// An error in an argument that overrides a value in the document.
    #[error("{argument}: {message}")]
    Argument { argument: String, message: String, hint: Option<String> },
    /// An error in a configuration that has no source position.
    #[error("{message}")]
    Configuration { message: String, hint: Option<String> },
}

impl JobFileError {
    /// What the user can do.
    pub fn hint(&self) -> Option<&str> {
        match self {
            JobFileError::Read { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                Some("give the path of a TOML or JSON file, or - for standard input")
            }
            JobFileError::Read { .. } | JobFileError::TooLong { .. } => None,
            JobFileError::NotText { .. } => Some("a job file is TOML or JSON, in UTF-8"),
            JobFileError::InText { hint, .. }
            | JobFileError::Argument { hint, .. }
            | JobFileError::Configuration { hint, .. } => hint.as_deref(),
        }
    }

    /// Returns the human-readable text, with the excerpt and the hint. It starts with `FILE:LINE:COLUMN`, so
    /// that editors can jump there.
    pub fn explain(&self) -> String {
        let mut text = printable(&self.to_string()).into_owned();
        if let Some(excerpt) = self.excerpt() {
            text.push_str(&format!("\n{excerpt}"));
        }
        if let Some(hint) = self.hint() {
            text.push_str(&format!("\n  hint: {}", printable(hint)));
        }
        text
    }

    /// The line with the error, and a mark below it.
    pub fn excerpt(&self) -> Option<&Excerpt> {
        match self {
            JobFileError::InText { excerpt, .. } => Some(excerpt),
            _ => None,
        }
    }
}

/// Reads the job file at `path`, or standard input for `-`, and applies the overrides.
pub fn read(path: &Path, sets: &[DocumentOverride]) -> Result<JobFile, JobFileError> {
    read_allowing(path, &[], sets)
}

/// Like [`read`], but the job file may also read below the paths in `allowed`.
pub(crate) fn read_allowing(
    path: &Path,
    allowed: &[PathBuf],
    sets: &[DocumentOverride],
) -> Result<JobFile, JobFileError> {
    let (file, text) = read_text(path)?;
    let readable = match path.parent() {
        Some(folder) if !is_stream(path) => Readable::new(folder, allowed),
        _ => Readable::only(allowed),
    };
    parse_in(path.parent(), &readable, &file, &text, sets)
}

/// Reads only the name of the job in a file. The files that the job refers to need not exist.
pub(crate) fn read_name(path: &Path) -> Result<String, JobFileError> {
    let (file, text) = read_text(path)?;
    let (document, located) = parse_text(&file, &text)?;
    if let Some(name) = document["name"].as_str() {
        return Ok(name.to_owned());
    }
    let job = Job::from_submission(&document).map_err(located)?;
    Ok(job.name)
}

/// Whether a job comes from standard input or a pipe. Such a job has no folder: the current directory is often
/// the user's home, with all their keys.
fn is_stream(path: &Path) -> bool {
    path == Path::new("-") || path == Path::new("/dev/stdin") || !path.is_file()
}

/// Reads and validates a file for `covey alert set`, and returns its document. A path of `-` means standard
/// input.
pub fn read_alerts(path: &Path) -> Result<Value, JobFileError> {
    let (file, text) = read_text(path)?;
    let (document, located) = parse_text(&file, &text)?;
    AlertFile::from_document(&document).map_err(located)?;
    Ok(document)
}

/// Returns the file's name for error messages, and its text.
fn read_text(path: &Path) -> Result<(String, String), JobFileError> {
    let (file, bytes) = match path == Path::new("-") {
        true => ("standard input".to_owned(), read_limited(io::stdin(), MAX_SIZE)),
        false => (path.display().to_string(), File::open(path).and_then(|file| read_limited(file, MAX_SIZE))),
    };
    let bytes = bytes.map_err(|source| JobFileError::Read { file: file.clone(), source })?;
    if bytes.len() as u64 > MAX_SIZE {
        return Err(JobFileError::TooLong { file });
    }
    let text = String::from_utf8(bytes)
        .map_err(|why| JobFileError::NotText { file: file.clone(), at: why.utf8_error().valid_up_to() })?;
    Ok((file, text))
}

/// Reads at most one byte more than `most`.
pub(crate) fn read_limited(from: impl Read, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(most + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Parses the text of a job file. `file` is its name in errors. A text that begins with `{` is JSON.
pub fn parse(file: &str, text: &str, sets: &[DocumentOverride]) -> Result<JobFile, JobFileError> {
    parse_in(None, &Readable::only(&[]), file, text, sets)
}

/// Parses a job file. Paths in `from` keys are relative to `directory`, and are not allowed if it is `None`.
fn parse_in(
    directory: Option<&Path>,
    readable: &Readable,
    file: &str,
    text: &str,
    sets: &[DocumentOverride],
) -> Result<JobFile, JobFileError> {
    let (mut document, located) = parse_text(file, text)?;
    if let Some(directory) = directory {
        files::read_all(&mut document, directory, readable).map_err(&located)?;
    }
    finish(document, sets, located)
}

/// Parses text into a document. Also returns a function that maps an error in the document to its source
/// position.
fn parse_text(
    file: &str,
    text: &str,
) -> Result<(Value, impl Fn(DocumentError) -> JobFileError), JobFileError> {
    // Some editors write a byte order mark first.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let at = move |TextError { span, message, hint }| JobFileError::InText {
        file: file.to_owned(),
        excerpt: Box::new(Excerpt::of(text, span)),
        message,
        hint,
    };
    let read = if text.trim_start().starts_with('{') { json::read(text) } else { toml::read(text) };
    let (document, tree) = read.map_err(at)?;
    Ok((document, move |DocumentError { path, about_key, message, hint }| {
        at(TextError { span: tree.locate(&path, about_key), message, hint })
    }))
}

/// Builds a job from a document that was specified on the command line. Errors refer to `argument`.
pub fn from_document(
    document: Value,
    argument: &str,
    sets: &[DocumentOverride],
) -> Result<JobFile, JobFileError> {
    let error = |DocumentError { message, hint, .. }| JobFileError::Argument {
        argument: argument.to_owned(),
        message,
        hint,
    };
    finish(document, sets, error)
}

/// Applies the overrides and validates the job. `error` converts any error that was not caused by an
/// override.
fn finish(
    mut document: Value,
    sets: &[DocumentOverride],
    error: impl FnOnce(DocumentError) -> JobFileError,
) -> Result<JobFile, JobFileError> {
    for set in sets {
        set.apply(&mut document)?;
    }
    match Job::from_submission(&document) {
        Ok(job) => Ok(JobFile { document, job }),
        Err(why) => match sets.iter().rev().find(|set| set.covers(&why.path)) {
            Some(set) => {
                Err(set.error(why.message, set.task_key_hint().filter(|_| why.about_key).or(why.hint)))
            }
            None => Err(error(why)),
        },
    }
}

/// An error in a text. `span` is in bytes.
#[derive(Debug, PartialEq, Eq)]
struct TextError {
    span: Range<usize>,
    message: String,
    hint: Option<String>,
}

impl TextError {
    fn new(span: Range<usize>, message: impl Into<String>) -> Self {
        TextError { span, message: message.into(), hint: None }
    }

    fn hint(mut self, hint: &str) -> Self {
        self.hint = Some(hint.to_owned());
        self
    }
}

#[cfg(test)]
mod tests;
