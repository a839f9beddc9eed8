//! Converts the jobs in a snapshot of an earlier major version.
//!
//! A restored job takes the defaults of this version, and loses the keys that this version has removed. The plan of the restore lists
//! both, so that nobody is surprised. Whoever removes a key of job files or changes its default adds a row to [`KEY_CHANGES`].

use model::{ids::JobKey, version::major};
use serde_json::Value;

/// The keys of job files that have changed since covey 1.0.0.
pub const KEY_CHANGES: &[KeyChange] = &[
    KeyChange { since_major: 2, key: "public", kind: KeyChangeKind::Removed },
    KeyChange { since_major: 2, key: "stop_after", kind: KeyChangeKind::Removed },
    KeyChange { since_major: 2, key: "task.dns", kind: KeyChangeKind::Removed },
    KeyChange { since_major: 2, key: "task.startup", kind: KeyChangeKind::Removed },
    KeyChange {
        since_major: 2,
        key: "task.network",
        kind: KeyChangeKind::NewDefault { old: "host", new: "private" },
    },
    KeyChange {
        since_major: 2,
        key: "task.cpu",
        kind: KeyChangeKind::NewDefault { old: "0.1", new: "automatic" },
    },
    KeyChange {
        since_major: 2,
        key: "task.memory",
        kind: KeyChangeKind::NewDefault { old: "128MiB", new: "automatic" },
    },
    // The new default depends on the owner's rights and quota, which a restore must not bypass.
    KeyChange { since_major: 2, key: "band", kind: KeyChangeKind::KeptDefault { old: "batch" } },
];

/// A key of job files that a major version has removed, or given another default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyChange {
    /// The major version that made the change. It applies to the snapshots of all earlier ones.
    pub since_major: u32,
    /// The path of the key, such as `update.watch`. `[]` stands for each table of a list: `task.volumes[].no_links`.
    /// A removed key below `task` is also dropped from each `[[override]]`.
    pub key: &'static str,
    pub kind: KeyChangeKind,
}

/// What has happened to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyChangeKind {
    /// The key is dropped from the jobs that have it.
    Removed,
    /// The jobs that lack the key behave differently. Both values are only shown to the user.
    NewDefault { old: &'static str, new: &'static str },
    /// The old default of a top-level key is written into the jobs that lack the key, so they are not affected.
    KeptDefault { old: &'static str },
}

/// A change, and the restored jobs that it affects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedKeyChange {
    pub change: KeyChange,
    pub jobs: Vec<JobKey>,
}

impl KeyChange {
    /// Returns the rows of `table` that apply to a snapshot written by covey `version`.
    pub fn since(version: &str, table: &[KeyChange]) -> Vec<KeyChange> {
        let applies = |change: &&KeyChange| major(version).is_some_and(|major| major < change.since_major);
        table.iter().filter(applies).copied().collect()
    }

    /// Converts the document of a job. Returns whether the change affects the job.
    pub(super) fn apply(&self, document: &mut Value) -> bool {
        match self.kind {
            KeyChangeKind::NewDefault { .. } => lacks(document, self.key),
            KeyChangeKind::KeptDefault { old } => {
                if let Some(keys) = document.as_object_mut() {
                    keys.entry(self.key).or_insert_with(|| old.into());
                }
                false
            }
            KeyChangeKind::Removed => {
                let mut is_removed = remove(document, self.key);
                if let Some(task_key) = self.key.strip_prefix("task.") {
                    is_removed |= remove_from_items(document, "override", task_key);
                }
                is_removed
            }
        }
    }
}

/// Whether the key at `path` is missing. A missing table lacks all its keys, but a missing list has no tables that could lack one.
fn lacks(table: &Value, path: &str) -> bool {
    let Some((name, rest)) = path.split_once('.') else { return table.get(path).is_none() };
    match name.strip_suffix("[]") {
        Some(list) => table[list].as_array().into_iter().flatten().any(|item| lacks(item, rest)),
        None => lacks(&table[name], rest),
    }
}

/// Removes the key at `path`, and returns whether it was there.
fn remove(table: &mut Value, path: &str) -> bool {
    let Some((name, rest)) = path.split_once('.') else {
        return table.as_object_mut().is_some_and(|keys| keys.remove(path).is_some());
    };
    match name.strip_suffix("[]") {
        Some(list) => remove_from_items(table, list, rest),
        None => table.get_mut(name).is_some_and(|inner| remove(inner, rest)),
    }
}

/// Removes the key at `path` from each table of a list, and returns whether one of them had it.
fn remove_from_items(table: &mut Value, list: &str, path: &str) -> bool {
    let mut is_removed = false;
    for item in table.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
        is_removed |= remove(item, path);
    }
    is_removed
}
