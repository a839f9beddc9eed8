//! Stores a version's document as text. A job keeps up to 20 versions, which are rarely read and would take
//! ten times the memory if parsed.

use alloc::{string::ToString, sync::Arc};

use derive_more::Display;
use model::job::document::memory_bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// A job's document as JSON text, shared between clones. It serializes as the document itself, not as a
/// string.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{text}")]
pub struct StoredDocument {
    text: Arc<str>,
    /// The size charged against the owner's bounds, as computed by `memory_bytes`.
    pub(crate) charged_bytes: usize,
}

impl StoredDocument {
    pub fn new(document: &Value) -> StoredDocument {
        StoredDocument { text: document.to_string().into(), charged_bytes: memory_bytes(document) }
    }

    /// Whether the JSON contains this text. This is cheaper than parsing the document.
    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.text.contains(text)
    }

    /// Parses the document.
    pub fn value(&self) -> Value {
        // Parsing cannot fail, because the text was serialized from a parsed value.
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
