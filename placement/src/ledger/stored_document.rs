//! The document of a version. A job has up to 20, which are rarely read, and parsed they take ten times the memory of their text.

use alloc::{string::ToString, sync::Arc};
use derive_more::Display;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::job::document::memory_bytes;

/// A job's document as JSON text. Clones share it. It is serialized as the document, not as a string.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{text}")]
pub struct StoredDocument {
    text: Arc<str>,
    /// What it counts against the bounds of its owner: its [`memory_bytes`].
    pub(super) charged_bytes: usize,
}

impl StoredDocument {
    pub fn new(document: &Value) -> StoredDocument {
        StoredDocument { text: document.to_string().into(), charged_bytes: memory_bytes(document) }
    }

    /// Whether its JSON contains this text. Cheaper than parsing it.
    pub(super) fn mentions(&self, text: &str) -> bool {
        self.text.contains(text)
    }

    /// Parses it.
    pub fn value(&self) -> Value {
        // The text was written from a value that had been parsed.
        serde_json::from_str(&self.text).unwrap_or_default()
    }
}

impl Serialize for StoredDocument {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.value().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StoredDocument {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(StoredDocument::new(&Value::deserialize(deserializer)?))
    }
}
