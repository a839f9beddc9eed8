//! Enums that later versions of covey may extend.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A known value, or a string that only a newer version understands. An unknown string is preserved and shown
/// as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "Open{T}")]
pub enum OpenEnum<T> {
    Known(T),
    Unknown(String),
}

impl<T: PartialEq> OpenEnum<T> {
    /// Whether this is the known variant `word`.
    pub fn is(&self, word: T) -> bool {
        self.known() == Some(&word)
    }
}

impl<T> OpenEnum<T> {
    /// Returns the variant, or `None` if only a newer version knows it.
    pub fn known(&self) -> Option<&T> {
        match self {
            OpenEnum::Known(word) => Some(word),
            OpenEnum::Unknown(_) => None,
        }
    }
}

impl<T> From<T> for OpenEnum<T> {
    fn from(word: T) -> Self {
        OpenEnum::Known(word)
    }
}

/// The value for a document that lacks the field.
impl<T> Default for OpenEnum<T> {
    fn default() -> Self {
        OpenEnum::Unknown(String::new())
    }
}

/// Displays the value as it is serialized.
impl<T: Serialize> fmt::Display for OpenEnum<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // As a serializer, a `Formatter` writes the name of a unit variant.
            OpenEnum::Known(word) => word.serialize(f),
            OpenEnum::Unknown(word) => f.write_str(word),
        }
    }
}
