//! Stores a version's document as text. A job keeps up to 20 versions, whose JSON is rarely read and would
//! take ten times the memory as a tree of values.

use std::sync::Arc;

use derive_more::Display;
use model::job::{DocumentError, Job, document::memory_bytes};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::current_document::{CurrentDocument, ParsedJob};

/// A job's document as JSON text, shared between clones. It serializes as the document itself, not as a
/// string.
#[derive(Debug, Clone, Display)]
#[display("{text}")]
pub struct StoredDocument {
    text: Arc<str>,
    /// `None` once the version is only history.
    job: Option<ParsedJob>,
    /// The size charged against the owner's bounds, as computed by `memory_bytes`.
    pub(crate) charged_bytes: usize,
}

impl StoredDocument {
    pub fn new(document: &CurrentDocument) -> StoredDocument {
        StoredDocument {
            text: document.to_string().into(),
            job: Some(document.parsed_job()),
            charged_bytes: memory_bytes(document),
        }
    }

    /// Stops keeping the parsed job, which takes several times the memory of the text.
    pub(super) fn archive(&mut self) {
        self.job = None;
    }

    /// Whether the JSON contains this text. This is cheaper than parsing the document.
    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.text.contains(text)
    }

    /// Returns the document as JSON, together with its job if that was already parsed.
    pub fn load(&self) -> CurrentDocument {
        CurrentDocument::sharing(self.value(), self.job.clone().unwrap_or_default())
    }

    /// Like [`CurrentDocument::job`].
    pub fn job(&self) -> Result<Arc<Job>, DocumentError> {
        self.job.as_ref().and_then(|job| job.get()).cloned().map_or_else(|| self.load().job(), Ok)
    }

    /// Returns the document as JSON.
    pub fn value(&self) -> Value {
        // Parsing cannot fail, because the text was serialized from a parsed value.
        serde_json::from_str(&self.text).unwrap_or_default()
    }
}

impl PartialEq for StoredDocument {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Serialize for StoredDocument {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.value().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StoredDocument {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(StoredDocument::new(&CurrentDocument::deserialize(deserializer)?))
    }
}
