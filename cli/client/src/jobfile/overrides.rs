//! Arguments that override values of a job file: `--set` and `--count`.

use std::str::FromStr;

use model::job::{PathSegment, keys::TASK};
use serde_json::{Map, Value, json};

use super::{JobFileError, toml};

/// One `--set KEY=VALUE`, or an option with the same effect.
#[derive(Debug, Clone, PartialEq)]
pub struct DocumentOverride {
    /// The argument as it was given, for errors.
    argument: String,
    steps: Vec<String>,
    value: Value,
}

impl FromStr for DocumentOverride {
    type Err = String;

    /// `KEY` is a dotted key as in TOML. `VALUE` is a TOML value, or a string if it cannot be parsed as one. Environment variables
    /// are always strings.
    fn from_str(text: &str) -> Result<Self, String> {
        let form = "must have the form KEY=VALUE, for example task.memory=64MiB";
        let (key, value) = text.split_once('=').ok_or(form)?;
        let steps = toml::key(key).ok_or_else(|| format!("`{key}` is not a valid key; it {form}"))?;
        let parsed = toml::value(value);
        let in_env = steps.len() > 1 && steps[steps.len() - 2] == "env";
        let value = match parsed {
            Some(value) if !in_env || value.is_string() => value,
            _ => Value::String(value.to_owned()),
        };
        Ok(DocumentOverride { argument: format!("--set {text}"), steps, value })
    }
}

impl DocumentOverride {
    /// Returns the unparsed name and value of `--set NAME=VALUE` for use in a configuration, or `None` if
    /// this override came from another option.
    pub fn argument(&self) -> Option<(String, String)> {
        let (name, value) = self.argument.strip_prefix("--set ")?.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    }

    /// Parses a `KEY=VALUE` argument of `covey set`.
    pub fn positional(text: &str) -> Result<Self, String> {
        Ok(DocumentOverride { argument: text.to_owned(), ..text.parse()? })
    }

    /// Returns whether this argument sets the image of the task or of an `[[override]]`.
    pub fn is_image(&self) -> bool {
        let steps: Vec<&str> = self.steps.iter().map(String::as_str).collect();
        matches!(steps[..], ["task", "image"] | ["override", _, "image"])
    }

    /// Returns whether this argument sets the `min` or `max` of an automatic resource.
    fn is_range_key(&self) -> bool {
        let steps: Vec<&str> = self.steps.iter().map(String::as_str).collect();
        matches!(
            steps[..],
            ["task", "cpu" | "memory", "min" | "max"] | ["override", _, "cpu" | "memory", "min" | "max"]
        )
    }

    /// Creates the override for `--count N`.
    pub fn count(count: u32) -> Self {
        DocumentOverride {
            argument: format!("--count {count}"),
            steps: vec!["count".to_owned()],
            value: count.into(),
        }
    }

    /// Sets the value in `document`. Missing tables are created; an element of a list is selected by its index.
    pub(super) fn apply(&self, document: &mut Value) -> Result<(), JobFileError> {
        let mut here = document;
        for (depth, step) in self.steps.iter().enumerate() {
            if depth + 1 == self.steps.len() && self.is_range_key() && !here.is_object() {
                // The resource becomes automatic, and its written amount remains the limit.
                let limit = here.take();
                *here = json!({"max": limit});
            }
            if depth == 1 && self.steps[0] == "count" && here.is_number() {
                // A fixed count becomes a range. The bound that is not set keeps the old number.
                let count = here.take();
                *here = json!({"min": count, "max": count});
            }
            here = match here {
                Value::Object(table) => table.entry(step).or_insert_with(|| Value::Object(Map::new())),
                Value::Array(items) => {
                    let len = items.len();
                    step.parse().ok().and_then(|index: usize| items.get_mut(index)).ok_or_else(|| {
                        let list = self.steps[..depth].join(".");
                        self.error(format!("`{list}` has no element `{step}`; its length is {len}"), None)
                    })?
                }
                _ => {
                    let outer = self.steps[..depth].join(".");
                    return Err(
                        self.error(format!("`{outer}` is not a table, so it has no key `{step}`"), None)
                    );
                }
            };
        }
        *here = self.value.clone();
        Ok(())
    }

    /// Whether an error at `path` of the document was caused by this argument.
    pub(super) fn covers(&self, path: &[PathSegment]) -> bool {
        // A conflict between `min` and `max` is reported for their table.
        path.len() + usize::from(self.is_range_key()) >= self.steps.len()
            && self.steps.iter().zip(path).all(|(mine, step)| match step {
                PathSegment::Key(key) => mine == key,
                PathSegment::Index(index) => *mine == index.to_string(),
            })
    }

    /// The hint for a key of the task that was given without `task.`.
    pub(super) fn task_key_hint(&self) -> Option<String> {
        let [key] = &self.steps[..] else { return None };
        TASK.known.iter().any(|known| known.name == key).then(|| format!("did you mean `task.{key}`?"))
    }

    pub(super) fn error(&self, message: String, hint: Option<String>) -> JobFileError {
        JobFileError::Argument { argument: self.argument.clone(), message, hint }
    }
}
