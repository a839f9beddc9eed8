//! Redacts variables and files when a job is displayed, because their values may be secret.

use serde_json::Value;

use crate::job::field::{DocumentError, Field};

/// What is shown instead of a variable's value.
pub const HIDDEN: &str = "(hidden: --show-env shows it)";

/// The keys that hold a file's content.
pub const CONTENT_KEYS: [&str; 2] = ["content", "base64"];

/// Hides the values of all variables, and the content of all files, in a job's document, or in a description that contains documents.
pub fn hide_env(description: &mut Value) {
    match description {
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::Object(variables) if key == "env" => {
                        variables.values_mut().for_each(|value| *value = HIDDEN.into());
                    }
                    Value::Array(files) if key == "files" => {
                        let fields = files.iter_mut().filter_map(Value::as_object_mut).flatten();
                        let contents = fields.filter(|(key, _)| CONTENT_KEYS.contains(&key.as_str()));
                        contents.for_each(|(_, value)| *value = HIDDEN.into());
                    }
                    other => hide_env(other),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(hide_env),
        _ => {}
    }
}

/// Rejects the placeholder for a hidden value. A user who resubmits a redacted document would otherwise lose
/// the real value.
pub(super) fn check(field: &Field<'_>, text: &str) -> Result<(), DocumentError> {
    if text != HIDDEN {
        return Ok(());
    }
    let hint = "`covey show JOB --json --show-env` prints the job with the values of its variables";
    Err(field.hinted("is a hidden value, not the value itself", hint))
}

/// Rejects the placeholder for a hidden value as the content of any item in `files`.
pub(super) fn check_files(files: &Field<'_>) -> Result<(), DocumentError> {
    let files = files.list("a list", usize::MAX)?;
    files.iter().try_for_each(|file| check(file, file.value["content"].as_str().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::job::Job;

    #[test]
    fn hidden_values_are_neither_seen_nor_submitted() {
        let task = json!({"image": "hello:1", "env": {"PASSWORD": "x", "EMPTY": ""}});
        let overrides = json!([{"index": [1], "env": {"PASSWORD": "y"}}]);
        let mut job = json!({"name": "env", "count": 2, "task": task, "override": overrides});
        Job::from_submission(&job).unwrap();
        hide_env(&mut job);
        assert_eq!(job["task"]["env"], json!({"PASSWORD": HIDDEN, "EMPTY": HIDDEN}));
        assert_eq!(job["override"][0]["env"]["PASSWORD"], HIDDEN);
        assert_eq!((&job["name"], &job["task"]["image"]), (&json!("env"), &json!("hello:1")));
        let refused = Job::from_submission(&job).unwrap_err();
        assert!(refused.to_string().contains("is a hidden value"), "{refused}");
    }
}
