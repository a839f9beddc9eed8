//! Keys for the HTTP API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Options for a new HTTP API key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewKey {
    /// Whether the key is for the web page. Such a key is obtained with a one-time code and can only do what
    /// the page offers.
    pub for_page: bool,
    pub read_only: bool,
    pub ttl_ms: u64,
}

/// What `covey ui --json` prints.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    /// The URL to open. For the web page, its fragment contains the one-time code.
    pub url: String,
    /// The API key, for use in scripts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

impl Link {
    /// Builds a link from an `origin` (`SCHEME://HOST:PORT`) and `secret`, the new code or key.
    pub fn new(origin: &str, options: NewKey, secret: String) -> Link {
        match options.for_page {
            true => Link { url: format!("{origin}/#code={secret}"), key: None },
            false => Link { url: origin.into(), key: Some(secret) },
        }
    }
}

/// The number of keys and codes that were revoked.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeysEnded {
    pub keys: usize,
}
