//! Words of a set that later versions may extend.

use alloc::string::String;
use core::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A word of `T`, or one that only a newer version knows: that is kept and shown as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "Open{T}")]
pub enum OpenEnum<T> {
    Known(T),
    Unknown(String),
}

impl<T: PartialEq> OpenEnum<T> {
    pub fn is(&self, word: T) -> bool {
        self.known() == Some(&word)
    }
}

impl<T> OpenEnum<T> {
    /// None: only a newer version knows it.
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

/// Of a document without it.
impl<T> Default for OpenEnum<T> {
    fn default() -> Self {
        OpenEnum::Unknown(String::new())
    }
}

/// The word as it stands in the document.
impl<T: Serialize> fmt::Display for OpenEnum<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The formatter takes the name of a variant without data.
            OpenEnum::Known(word) => word.serialize(f),
            OpenEnum::Unknown(word) => f.write_str(word),
        }
    }
}
