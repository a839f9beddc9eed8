//! Limits for submissions whose cost is far above their size: parts that are copied for each override or task, or slow to parse.

use serde_json::Value;
use std::collections::BTreeSet;

use super::{DocumentError, Field, Job, text_bytes};

/// The memory used by a JSON value, not counting its text.
const VALUE_BYTES: usize = 32;
/// Maximum total size of the copies of `task` that overrides inherit.
const MAX_INHERITED_BYTES: usize = 1 << 20;
/// Maximum size of each of `require` and `prefer`, which `covey why` repeats for every task.
const MAX_CONSTRAINT_BYTES: usize = 4096;
/// Maximum number of resources per task, including CPU, memory and disk. They appear in every report and row
/// about the task.
const MAX_RESOURCES: usize = 16;
/// Maximum total length of a job's port names. The endpoints of all its tasks must fit into one message.
const MAX_PORT_NAME_BYTES: usize = 320;

/// Estimates the memory used by a document and its parsed job. All voters compute the same result.
pub fn memory_bytes(document: &Value) -> usize {
    value_bytes(document) + inherited_bytes(document)
}

/// Whether `job` takes far more memory than its `document`, because each override copies the task. Such a job must not be
/// cached: a small request could otherwise hold hundreds of times the memory that the agent has reserved for it.
pub fn expands_when_parsed(document: &Value, job: &Job) -> bool {
    const MAX_EXPANSION: usize = 4;
    let added = inherited_bytes(document).saturating_add(job.overrides.len() * VALUE_BYTES);
    added > MAX_EXPANSION * value_bytes(document)
}

fn inherited_bytes(document: &Value) -> usize {
    document["override"].as_array().map_or(0, |all| all.len().saturating_mul(value_bytes(&document["task"])))
}

/// Recursively estimates the memory used by a value. The JSON parser has already bounded the depth.
fn value_bytes(value: &Value) -> usize {
    let content = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(value_bytes).sum(),
        Value::Object(map) => map.iter().map(|(key, item)| key.len() + value_bytes(item)).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    VALUE_BYTES + content
}

/// Rejects documents that are expensive to parse.
pub(super) fn check_document(root: &Field<'_>) -> Result<(), DocumentError> {
    if inherited_bytes(root.value) > MAX_INHERITED_BYTES {
        let most = MAX_INHERITED_BYTES >> 20;
        let message = format_args!("has more than {most} MiB with a copy of `task` for each `override`");
        return Err(root.hinted(message, "use fewer overrides, or a smaller `task`"));
    }
    let gate = &root.value["update"]["gate"];
    if ["metric", "of"].into_iter().filter_map(|key| gate[key].as_str()).any(folds_classes) {
        let message = "has `(?i)` together with a character class in `update.gate`";
        return Err(root.hinted(message, "leave out `(?i)`, and write both cases: [a-zA-Z]"));
    }
    Ok(())
}

/// Whether a selector combines case-insensitive matching with a character class. To fold a class, the regex
/// parser visits each of its characters, of which there can be a million.
fn folds_classes(selector: &str) -> bool {
    let ignores_case = selector
        .split('?')
        .skip(1)
        .filter_map(|rest| rest.split_once([':', ')']))
        .any(|(flags, _)| flags.contains('i') && flags.chars().all(|flag| "imsuxRU-".contains(flag)));
    ignores_case && ["[", "\\p", "\\P"].into_iter().any(|class| selector.contains(class))
}

/// Rejects jobs whose cost per task is too high.
pub(super) fn check_job(root: &Field<'_>, job: &Job) -> Result<(), DocumentError> {
    let mut tasks: Vec<_> = job.templates().collect();
    tasks.dedup_by(|one, other| core::ptr::eq(*one, *other));
    let ports: BTreeSet<&String> = tasks.iter().flat_map(|task| &task.ports).collect();
    for (what, amount, most) in [
        ("bytes in `require`", text_bytes(&root.value["require"]), MAX_CONSTRAINT_BYTES),
        ("bytes in `prefer`", text_bytes(&root.value["prefer"]), MAX_CONSTRAINT_BYTES),
        (
            "resources for a task",
            tasks.iter().map(|task| task.request.0.len()).max().unwrap_or(0),
            MAX_RESOURCES,
        ),
        ("bytes in the names of `ports`", ports.iter().map(|name| name.len()).sum(), MAX_PORT_NAME_BYTES),
    ] {
        if amount > most {
            return Err(root.error(format_args!("has {amount} {what}, and at most {most} are allowed"), None));
        }
    }
    Ok(())
}
