//! Resolves `..` in absolute paths without looking at a disk, as Docker does. A job may not contain such paths.

use serde_json::Value;

/// The lists of a task whose entries have paths.
const LISTS: [&str; 4] = ["volumes", "files", "secrets", "process"];
const PATH_KEYS: [&str; 3] = ["path", "host", "workdir"];

/// Resolves the paths of a job's document. Paths without `..` stay as they are written, so that their jobs do not change.
pub(super) fn resolve(document: &mut Value) {
    let Some(task) = document.get_mut("task") else { return };
    resolve_keys(task);
    for list in LISTS {
        task.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().for_each(resolve_keys);
    }
}

fn resolve_keys(table: &mut Value) {
    for key in PATH_KEYS {
        if let Some(Value::String(path)) = table.get_mut(key) {
            *path = resolved(path);
        }
    }
}

/// Returns `path` without `..`, if it is absolute.
pub(super) fn resolved(path: &str) -> String {
    if !path.starts_with('/') || path.split('/').all(|part| part != "..") {
        return path.to_owned();
    }
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            name => parts.push(name),
        }
    }
    format!("/{}", parts.join("/"))
}
