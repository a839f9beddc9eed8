//! Traces the cell's refusal of a valid text back to a line.

use model::error::{ErrorCode, Refusal};
use serde_json::Value;

use super::Diagnostic;
use crate::blame::{self, Blamed};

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
