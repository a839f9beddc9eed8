//! Keys in messages, as plain data. `gossip::tls` has the operations on them.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use model::util::text::hex;

/// A secret. Its debug output hides the value, since that gets into logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Secret(pub String);

impl Secret {
    /// Encodes `bytes` as base64.
    pub fn encode(bytes: &[u8]) -> Secret {
        Secret(STANDARD.encode(bytes))
    }

    /// Decodes the secret, or returns `None` if it is not valid base64.
    pub fn decode(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.0).ok()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// Decodes hex digits, or returns `None` if the text contains anything else.
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).ok()
}
