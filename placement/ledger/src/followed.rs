//! The record of a stack that follows a git branch, and its changes. `stacks` has the rules.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Follows the stack's name in the name of its follower.
pub const FOLLOWER_SUFFIX: &str = "-covey-follow";
/// Maximum length of a repository's URL, a file's path and a branch's name, in bytes.
pub const MAX_GIT_NAME: usize = 512;
/// Maximum length of a key or of a text in a report, in bytes.
pub const MAX_REPORT_TEXT: usize = 4096;
/// In the text of a report, this separates the cause from the output that is quoted.
pub const OUTPUT_HEADING: &str = "\nits last output:\n";
/// Maximum number of Compose files, and of the kept changes in a report.
pub const MAX_FOLLOW_ITEMS: usize = 32;
/// Maximum number of branches in a report.
pub const MAX_LISTED_BRANCHES: usize = 1000;

/// What a stack follows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Followed {
    /// The repository, without credentials.
    pub url: String,
    /// Defaults to the repository's default branch.
    pub branch: Option<String>,
    /// How often the repository is checked.
    pub every_ms: u64,
    /// The Compose files, relative to the repository. Empty for the usual names.
    pub files: Vec<String>,
    /// Whether each commit is rehearsed first.
    pub rehearse: bool,
    pub previews: Option<Previews>,
}

/// Which branches get a preview, and where.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Previews {
    /// Matches the names of the branches, such as `feature/*`.
    pub pattern: String,
    /// A preview is served at `BRANCH.DOMAIN`.
    pub domain: String,
}

/// What a stack follows, and what its follower has reported. Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Following {
    pub source: Followed,
    /// The rights of the follower, besides the limit to its stack.
    pub rights: BTreeSet<String>,
    /// The name of the owner's secret with the deploy key or the URL's credentials.
    pub secret: Option<String>,
    /// The public half of the deploy key.
    pub public_key: Option<String>,
    /// The git host's key, as the follower first saw it.
    pub host_key: Option<String>,
    /// When the follower last reported, or else when following began.
    pub reported_ms: u64,
    /// When the repository was last listed successfully.
    pub checked_ms: Option<u64>,
    /// Set while the repository cannot be listed.
    pub trouble: Option<Trouble>,
    /// The first matching branches that wait for a preview.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without_preview: Vec<String>,
    /// The last commit that the follower has begun to release.
    pub tried: Option<Tried>,
    /// The last commit that has failed, unless a later one was released.
    pub failed: Option<FailedCommit>,
}

/// Why a repository cannot be listed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "RepositoryTrouble")]
pub struct Trouble {
    pub since_ms: u64,
    pub text: String,
}

/// A commit, and what has become of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TriedCommit")]
pub struct Tried {
    /// The commit's hash.
    pub commit: String,
    pub outcome: Attempt,
}

/// How far the release of a commit has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "CommitAttempt")]
pub enum Attempt {
    Running,
    Released {
        /// The manual changes that the commit would have undone.
        kept_changes: Vec<String>,
    },
    Failed {
        text: String,
        /// The variables without which the commit cannot be released. The ledger stores them from the level of 2.2.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        missing_variables: Vec<String>,
    },
}

/// A commit that could not be released.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FailedCommit {
    pub commit: String,
    pub text: String,
    pub at_ms: u64,
}

/// What a follower tells the cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "FollowerReport")]
pub enum Report {
    /// The repository was listed successfully.
    Listed {
        host_key: Option<String>,
        /// The branches that match the pattern of the previews.
        branches: Vec<String>,
    },
    /// The repository could not be listed, or lacks the branch.
    Unreachable {
        text: String,
    },
    Tried(Tried),
}
