//! What the releases of a stack are made from: `covey stack source` and `covey env`.

use std::collections::BTreeMap;

use ledger::stacks::{Edit, NodeFolder};
use model::error::Refusal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::diff::Diff;
use crate::Secret;

/// The source of the release that a stack is on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackSource {
    /// The number of the stack's latest release, or 0 if it has none. A change can name it in `read`.
    pub read: u64,
    /// The Compose files, beginning with the main one. Empty if the stack has no source.
    pub files: Vec<SourceFile>,
    /// Who has written the files on the page, unless they were deployed from a machine since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edited_by: Option<String>,
    /// How the jobs differ from what the files describe.
    pub edits: Vec<Edit>,
    /// The folder in which the stack runs in place, or ran before it was removed.
    pub folder: Option<NodeFolder>,
    /// The name of the node that has received this call.
    pub asked_node: Option<String>,
    /// The keys that `covey up --ignore` has left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<String>,
    /// For each service, or `*` for all, the last release with `covey up --force-recreate`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub recreated: BTreeMap<String, u64>,
    /// The caller's name, as the cell records it with their changes.
    pub user: String,
    /// If the stack does not exist: the other owners who have a stack of this name that the caller may change.
    pub other_owners: Vec<String>,
    /// False until the cell has finished its upgrade from covey 2.0.0.
    pub has_releases: bool,
}

/// A Compose file as it was written.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SourceFile {
    /// The path, relative to the folder of the main file.
    pub path: String,
    pub text: String,
}

/// What a change of a stack's Compose files or variables would do.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackPlan {
    /// Why the cell would reject the change, apart from the missing variables.
    pub errors: Vec<Diagnostic>,
    pub notes: Vec<Diagnostic>,
    /// The variables that the files use without a default, and that have no value.
    pub missing: Vec<MissingVariable>,
    /// Empty if there are errors, or if a required variable is missing. A service that would be stopped has no `to`.
    pub diff: Diff,
    /// The number of the stack's latest release, or 0 if it has none. Send it with the change.
    pub read: u64,
}

/// A variable that a stack lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingVariable {
    pub name: String,
    /// The text of `${NAME:?text}`.
    pub message: Option<String>,
    /// Whether the cell rejects the change without it. Otherwise the variable counts as empty.
    pub is_required: bool,
}

/// An error or a note about a text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Diagnostic {
    /// The path of the file, if the message is about one of a stack's files.
    pub file: Option<String>,
    /// The line, starting at 1. Null if the message is about the whole text.
    pub line: Option<usize>,
    /// The column in characters, starting at 1.
    pub column: Option<usize>,
    pub message: String,
    pub hint: Option<String>,
}

impl Diagnostic {
    /// Creates a message about the whole text.
    pub fn general(message: String, hint: &str) -> Diagnostic {
        Diagnostic { message, hint: Some(hint.to_owned()), ..Diagnostic::default() }
    }
}

impl From<String> for Diagnostic {
    fn from(message: String) -> Diagnostic {
        Diagnostic { message, ..Diagnostic::default() }
    }
}

impl From<Refusal> for Diagnostic {
    fn from(refusal: Refusal) -> Diagnostic {
        Diagnostic { hint: refusal.hint, ..Diagnostic::from(refusal.message) }
    }
}

/// The output of `covey env ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackVariables {
    pub items: Vec<ListedVariable>,
    /// The variables that `covey env` has changed since the release was made.
    pub replaced: Vec<String>,
}

/// A variable of a stack, or one of the files that the cell keeps with the variables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedVariable {
    /// The name of the variable, or `file:PATH`.
    pub name: String,
    /// Null unless the values were requested.
    pub value: Option<Secret>,
    pub origin: VariableOrigin,
    /// Who has set the value.
    pub by: Option<String>,
}

/// A value, and where it came from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StackVariable {
    pub value: Secret,
    pub origin: VariableOrigin,
    /// Who has set the value. The placer fills it in for a new value.
    pub by: Option<String>,
}

/// The variables of a stack, by the names in [`ListedVariable`].
pub type Variables = BTreeMap<String, StackVariable>;

/// Where a value came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VariableOrigin {
    /// The environment of `covey up`.
    Environment,
    /// A file that `--env-file` has named.
    EnvFileOption,
    /// The file `.env`.
    DotEnv,
    /// `covey env set`, or the page.
    Set,
    /// A line of an `env_file`. It is only listed, because the cell keeps the whole file too.
    EnvFileLine,
    /// The value is the text of an `env_file`.
    EnvFile,
    /// The value is the hash of a secret's file.
    SecretFile,
}

impl StackVariable {
    /// A value that the caller is setting.
    pub fn new(value: String, origin: VariableOrigin) -> StackVariable {
        StackVariable { value: Secret(value), origin, by: None }
    }
}

impl StackVariables {
    /// Returns the items that have their values.
    pub fn into_values(self) -> Variables {
        let entry = |ListedVariable { name, value, origin, by }| {
            Some((name, StackVariable { value: value?, origin, by }))
        };
        self.items.into_iter().filter_map(entry).collect()
    }
}
