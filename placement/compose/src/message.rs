//! Errors and notes, each with its place in a file.

use std::{
    fmt,
    ops::Range,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

/// A file that was read.
#[derive(Debug, Default)]
pub struct Source {
    pub path: PathBuf,
    /// The file's contents, or an empty string if it could not be read.
    pub text: String,
    /// The directory against which the file's relative paths are resolved.
    pub(crate) base: PathBuf,
}

/// A location in a source file.
#[derive(Debug, Clone, Default)]
pub struct Place {
    pub source: Arc<Source>,
    /// The byte range within the file.
    pub span: Range<usize>,
}

/// An error or a note.
#[derive(Debug, Clone)]
pub struct Message {
    pub place: Place,
    pub text: String,
    /// What the user can do.
    pub hint: Option<String>,
    /// The variable that has no value, if that is the error.
    pub variable: Option<String>,
}

pub(crate) type Result<T = (), E = Message> = std::result::Result<T, E>;

impl Place {
    /// The error about a variable without a value. `state` follows its name.
    pub(crate) fn lacks(&self, variable: &str, state: &str) -> Message {
        let error = self.says(format!("the variable {variable} {state}"));
        Message {
            variable: Some(variable.to_owned()),
            ..error.hint("set it in the environment, or in the file .env")
        }
    }

    /// Returns the line number, starting at 1.
    pub fn line(&self) -> usize {
        self.source.text.bytes().take(self.span.start).filter(|byte| *byte == b'\n').count() + 1
    }

    pub(crate) fn says(&self, text: impl fmt::Display) -> Message {
        Message { place: self.clone(), text: text.to_string(), hint: None, variable: None }
    }

    /// Returns an error at this location, with a hint.
    pub(crate) fn refuse<T>(&self, text: impl fmt::Display, hint: impl fmt::Display) -> Result<T> {
        Err(self.says(text).hint(hint))
    }

    /// Resolves a path written at this location.
    pub(crate) fn resolve(&self, path: &str) -> PathBuf {
        clean_path(&self.source.base.join(path))
    }
}

/// Removes `.` and, where possible, `..` from a path.
pub fn clean_path(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir if clean.file_name().is_some() => _ = clean.pop(),
            other => clean.push(other),
        }
    }
    if clean == Path::new("") { ".".into() } else { clean }
}

impl Message {
    pub(crate) fn hint(self, hint: impl fmt::Display) -> Message {
        Message { hint: Some(hint.to_string()), ..self }
    }
}

/// Formats the message as `FILE:LINE: text; hint`.
impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.place.source.path.display(), self.place.line(), self.text)?;
        self.hint.iter().try_for_each(|hint| write!(f, "; {hint}"))
    }
}
