//! The errors of job files.

use std::{io, ops::Range};

use crate::{excerpt::Excerpt, printable::printable};

/// The maximum size of a job file in bytes, so that naming the wrong file cannot exhaust memory.
pub const MAX_SIZE: u64 = 1 << 20;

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

/// An error in a text. `span` is in bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TextError {
    pub(crate) span: Range<usize>,
    pub(crate) message: String,
    pub(crate) hint: Option<String>,
}

impl TextError {
    pub(crate) fn new(span: Range<usize>, message: impl Into<String>) -> Self {
        TextError { span, message: message.into(), hint: None }
    }

    pub(crate) fn hint(mut self, hint: &str) -> Self {
        self.hint = Some(hint.to_owned());
        self
    }
}
