//! Helpers for the JSON documents that nodes send. `--json` prints them unchanged, while other code parses
//! them into the types in `api::documents`.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::failure::Failure;

/// Parses a document, or returns the default value if it is not a JSON object.
///
/// # Errors
/// Fails if a field has a different type than this version expects.
pub fn read<T: DeserializeOwned + Default>(document: &Value) -> Result<T, Failure> {
    if !document.is_object() {
        // There is nothing to show.
        return Ok(T::default());
    }
    parse(document)
}

/// Parses a document.
///
/// # Errors
/// Fails if it is the wrong kind of document, or if a field has a different type than this version expects.
pub(crate) fn parse<T: DeserializeOwned>(document: &Value) -> Result<T, Failure> {
    T::deserialize(document).map_err(invalid)
}

/// Returns the error for a response that cannot be parsed.
pub(crate) fn invalid(what: impl std::fmt::Display) -> Failure {
    Failure::invalid_answer("the node", what)
}

/// Keeps only the list items for which `stays` returns true.
pub(crate) fn retain(list: &mut Value, stays: impl Fn(&Value) -> bool) {
    if let Some(items) = items_mut(list) {
        items.retain(stays);
    }
}

/// Returns a list's items as raw JSON, so that editing them preserves fields unknown to this version.
pub(crate) fn items_mut(list: &mut Value) -> Option<&mut Vec<Value>> {
    list.get_mut("items").and_then(Value::as_array_mut)
}
