//! The kernel's limit for the arguments and variables of a program.

use serde_json::Value;

use super::hidden;
use crate::job::{
    expand,
    field::{DocumentError, Field},
};

/// The longest argument or variable (`NAME=value`) that Linux passes to a program, in bytes: `MAX_ARG_STRLEN` without the
/// final NUL.
pub const MAX_ARGUMENT_BYTES: usize = (128 << 10) - 1;

/// Checks the length of every string in a valid document. Strings that do not become arguments or variables
/// are never that long anyway.
pub(super) fn check(field: &Field<'_>) -> Result<(), DocumentError> {
    match field.value {
        Value::String(text) => check_text(field, 0, text),
        Value::Array(_) => field.list("a list", usize::MAX)?.iter().try_for_each(check),
        Value::Object(_) => {
            field.entries("a table", usize::MAX)?.iter().try_for_each(|(key, item)| match item.value {
                Value::String(text) => check_text(item, key.len() + 1, text),
                Value::Array(_) if *key == "files" => hidden::check_files(item),
                _ => check(item),
            })
        }
        _ => Ok(()),
    }
}

/// Checks the length of one string. `name` is the length of the variable's name including `=`, or 0 for an
/// argument.
fn check_text(field: &Field<'_>, name: usize, text: &str) -> Result<(), DocumentError> {
    hidden::check(field, text)?;
    let length = name + expand::min_length(text);
    if length <= MAX_ARGUMENT_BYTES {
        return Ok(());
    }
    let message = format_args!(
        "is too long: {length} bytes, and Linux passes at most {MAX_ARGUMENT_BYTES} to a program in one argument or variable"
    );
    Err(field.hinted(message, "put it into a file of the image or of a volume"))
}
