//! The files and secrets that a task gets from the cell (docs/secrets.md).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// Where a task sees a secret that has neither `path` nor `env`.
pub const SECRETS_DIRECTORY: &str = "/run/secrets";
/// Maximum length of a secret's name, in bytes. It matches the limit for domain names.
pub const MAX_SECRET_NAME: usize = 253;
/// A human-readable description of the names that `is_secret_name` accepts.
pub const SECRET_NAME_RULE: &str = "a letter or digit, then letters, digits and . _ -, at most 253";

/// Whether a secret may have this name.
pub fn is_secret_name(text: &str) -> bool {
    text.len() <= MAX_SECRET_NAME
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

/// The keys `files` and `secrets` of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Files {
    pub files: Vec<File>,
    /// The secrets that are files, and [`SECRETS_DIRECTORY`] if one of them is in it.
    pub secrets: Vec<File>,
    pub variables: Vec<SecretVariable>,
}

/// A read-only file or directory in the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct File {
    /// An absolute path without `.`, `..` or empty components.
    pub path: String,
    pub content: Content,
    /// Permission bits, at most 0o777.
    pub mode: u32,
    /// The file's owner inside the container.
    pub uid: u32,
    pub gid: u32,
    pub on_change: OnChange,
}

/// The content of a file. The tasks of a job share one copy in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// A directory that contains only the other files listed below its path.
    Directory,
    Text(Arc<str>),
    Base64(Arc<str>),
    /// The value of the secret with this name.
    Secret(String),
    Template(Arc<[Piece]>),
}

/// A part of a template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Piece {
    Text(String),
    Secret(String),
    /// A label of the task's node.
    Label(String),
    /// One of the variables that covey sets.
    Variable(String),
}

/// What happens to a running task when one of its files changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnChange {
    /// The task sees the new content but is not notified.
    Nothing,
    /// The task's main process receives this signal, such as `SIGHUP`.
    Signal(String),
    /// This command runs in the task's container.
    Command(Vec<String>),
    /// The task sees the old content until it is restarted.
    Restart,
}

/// A secret that is passed in an environment variable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretVariable {
    pub variable: String,
    pub secret: String,
    /// Whether a new value restarts the task.
    pub restart: bool,
}

impl File {
    /// Whether this is a directory that contains `path`.
    pub fn contains(&self, path: &str) -> bool {
        self.content == Content::Directory && is_below(path, &self.path)
    }

    /// Returns the pieces of a template, or an empty slice for other files.
    pub fn pieces(&self) -> &[Piece] {
        if let Content::Template(pieces) = &self.content { pieces } else { &[] }
    }

    fn secrets(&self) -> impl Iterator<Item = &str> {
        let whole = if let Content::Secret(name) = &self.content { Some(name) } else { None };
        let named = self.pieces().iter().filter_map(|piece| match piece {
            Piece::Secret(name) => Some(name),
            _ => None,
        });
        named.chain(whole).map(String::as_str)
    }
}

pub(super) fn is_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}

impl Files {
    pub fn is_empty(&self) -> bool {
        *self == Files::default()
    }

    /// All files and directories.
    pub fn entries(&self) -> impl Iterator<Item = &File> {
        self.files.iter().chain(&self.secrets)
    }

    /// Returns the entries that are not inside another entry. Each becomes a mount of the container.
    pub fn mounts(&self) -> impl Iterator<Item = &File> {
        self.entries().filter(|file| !self.entries().any(|other| other.contains(&file.path)))
    }

    /// The names of all secrets that the task needs.
    pub fn secret_names(&self) -> BTreeSet<&str> {
        let variables = self.variables.iter().map(|variable| variable.secret.as_str());
        self.entries().flat_map(File::secrets).chain(variables).collect()
    }

    /// Whether a new value of this secret restarts the task.
    pub fn restarts_for(&self, secret: &str) -> bool {
        self.restarting().flat_map(File::secrets).any(|name| name == secret)
            || self.variables.iter().any(|variable| variable.restart && variable.secret == secret)
    }

    /// Whether a running task can switch from these files to `new` without a restart.
    pub(crate) fn can_become(&self, new: &Files) -> bool {
        fn mounts(files: &Files) -> BTreeSet<(&str, bool)> {
            files.mounts().map(|file| (file.path.as_str(), file.content == Content::Directory)).collect()
        }
        self.variables == new.variables
            && self.restarting().eq(new.restarting())
            && mounts(self) == mounts(new)
    }

    fn restarting(&self) -> impl Iterator<Item = &File> {
        self.entries().filter(|file| file.on_change == OnChange::Restart)
    }
}
