//! Reads the key `identity` (docs/automation.md).

use serde_json::Value;
use std::collections::BTreeSet;

use crate::job::field::{DocumentError, Table};

/// The variable with the path of a task's socket.
pub const SOCKET_VARIABLE: &str = "COVEY_SOCKET";
/// The variable with the path of the file that has a task's credential.
pub const CREDENTIAL_VARIABLE: &str = "COVEY_CREDENTIAL";
/// Maximum number of rights. Every permission check for a task reads all of them.
const MAX_RIGHTS: usize = 32;
const MAX_RIGHT_BYTES: usize = 256;

/// Returns the listed rights, or `None` if the tasks have no identity. The names are only validated on
/// submission, because later versions may know more rights.
pub(super) fn read(table: &Table<'_>) -> Result<Option<BTreeSet<String>>, DocumentError> {
    let Some(f) = table.get("identity").filter(|f| *f.value != false) else { return Ok(None) };
    let mut rights = BTreeSet::new();
    if *f.value == true {
        return Ok(Some(rights));
    }
    for (text, item) in f.texts("true, false, or a list of rights such as [\"read.jobs\"]", MAX_RIGHTS)? {
        if text.len() > MAX_RIGHT_BYTES {
            return Err(item.error(format_args!("has more than {MAX_RIGHT_BYTES} bytes"), None));
        }
        rights.insert(text.to_string());
    }
    Ok(Some(rights))
}

/// Returns the rights in a document's `identity` without parsing the other keys, or `None` if it has no
/// identity.
pub fn identity_in(document: &Value) -> Option<BTreeSet<String>> {
    match document.get("identity")? {
        Value::Bool(true) => Some(BTreeSet::new()),
        Value::Array(rights) => Some(rights.iter().filter_map(Value::as_str).map(String::from).collect()),
        _ => None,
    }
}
