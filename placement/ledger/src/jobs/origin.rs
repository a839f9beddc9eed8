//! Records the configuration and arguments from which a job's document was rendered.

use std::collections::BTreeMap;

use model::job::stack::STACK_LABEL;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::JobRecord;

/// Maximum combined size of an origin's names, digest and arguments, in bytes.
pub const MAX_ORIGIN_BYTES: usize = 16 << 10;

/// The configuration that a job's document was rendered from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Origin {
    /// The absolute path of the first file.
    pub file: String,
    /// SHA-256 over the names and texts of all files, in hex.
    pub digest: String,
    /// The values of all arguments, defaults included.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub arguments: BTreeMap<String, String>,
    /// The arguments that have a fixed set of values, such as `env`. Each value selects a different set of
    /// jobs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selectors: Vec<String>,
}

impl Origin {
    /// Returns the total length of all strings. It is limited to `MAX_ORIGIN_BYTES`, because every version of
    /// every job stores an origin.
    pub fn text_bytes(&self) -> usize {
        let arguments = self.arguments.iter().flat_map(|(name, value)| [name, value]);
        let texts = [&self.file, &self.digest].into_iter().chain(arguments).chain(&self.selectors);
        texts.map(String::len).sum()
    }

    /// Whether the job was converted from a Compose file.
    pub fn is_compose(&self) -> bool {
        self.selectors == [STACK_LABEL]
    }

    /// Whether `other` is an earlier or later run of the same file for the same set of jobs.
    pub fn is_same_set(&self, other: &Origin) -> bool {
        let value = |origin: &Origin, name| origin.arguments.get(name).cloned();
        self.file == other.file && self.selectors.iter().all(|name| value(self, name) == value(other, name))
    }
}

impl JobRecord {
    /// The origin of the newest version.
    pub fn origin(&self) -> Option<&Origin> {
        self.versions.last()?.origin.as_ref()
    }

    pub(crate) fn set_origin(&mut self, origin: Option<&Origin>) {
        if let Some(newest) = self.versions.last_mut() {
            newest.origin = origin.cloned();
        }
    }
}
