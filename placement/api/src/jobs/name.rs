//! How clients refer to a job and to its version.

use model::ids::{JobKey, Uid, Version};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A job's name as users write it: `NAME` for their own jobs, `OWNER/NAME` for any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobName {
    pub owner: Option<String>,
    pub name: String,
}

impl JobName {
    /// The job that `user` means by this name.
    pub fn key(&self, user: &str) -> JobKey {
        JobKey { owner: self.owner.as_deref().unwrap_or(user).into(), name: self.name.clone() }
    }

    /// Splits the text, without checking its parts.
    pub fn split(text: &str) -> JobName {
        let (owner, name) = text.split_once('/').map_or((None, text), |(owner, name)| (Some(owner), name));
        JobName { owner: owner.map(Into::into), name: name.into() }
    }
}

impl std::fmt::Display for JobName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.owner.iter().try_for_each(|owner| write!(f, "{owner}/"))?;
        f.write_str(&self.name)
    }
}

/// The version that a client has read, for compare-and-set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadVersion {
    pub uid: Uid,
    pub version: Version,
    /// The number of changes that users have made, or 0 if unknown.
    #[serde(default)]
    pub revision: u64,
}
