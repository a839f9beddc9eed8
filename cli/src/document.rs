//! Documents as nodes send them. `--json` prints them unchanged, tables and decisions read them by their types in
//! `wire::documents`.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::failure::Failure;

/// # Errors
/// A field has another type than this version expects.
pub(crate) fn read<T: DeserializeOwned + Default>(document: &Value) -> Result<T, Failure> {
    if !document.is_object() {
        // There is nothing to show.
        return Ok(T::default());
    }
    parse(document)
}

/// # Errors
/// It is another document, or a field has another type than this version expects.
pub(crate) fn parse<T: DeserializeOwned>(document: &Value) -> Result<T, Failure> {
    T::deserialize(document).map_err(invalid)
}

/// The error for an answer that cannot be read.
pub(crate) fn invalid(what: impl std::fmt::Display) -> Failure {
    Failure::invalid_answer("the node", what)
}

/// Removes the other items of a list.
pub(crate) fn retain(list: &mut Value, stays: impl Fn(&Value) -> bool) {
    if let Some(items) = items_mut(list) {
        items.retain(stays);
    }
}

/// The items of a list, to change them and to keep fields that this version does not know.
pub(crate) fn items_mut(list: &mut Value) -> Option<&mut Vec<Value>> {
    list.get_mut("items").and_then(Value::as_array_mut)
}
