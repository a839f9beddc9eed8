//! Keys for the HTTP API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The key that a user asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewKey {
    /// The user gets a one-time code for it, and it may only do what the page offers.
    pub for_page: bool,
    pub read_only: bool,
    pub ttl_ms: u64,
}

/// What `covey ui --json` prints.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    /// For the page it has the one-time code in its fragment.
    pub url: String,
    /// For scripts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

impl Link {
    /// `origin` is `SCHEME://HOST:PORT`, and `secret` the new code or key.
    pub fn new(origin: &str, options: NewKey, secret: String) -> Link {
        match options.for_page {
            true => Link { url: format!("{origin}/#code={secret}"), key: None },
            false => Link { url: origin.into(), key: Some(secret) },
        }
    }
}

/// How many keys and codes were ended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeysEnded {
    pub keys: usize,
}
