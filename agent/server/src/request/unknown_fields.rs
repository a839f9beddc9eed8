//! Finds the fields of a request that this version does not know. Without such a field, the call would do something else than its
//! sender has asked for.
//!
//! serde's `deny_unknown_fields` does not serve, because calls share types with the ledger's entries, which must ignore such fields.

use serde_json::Value;

/// Returns the path of a field of `sent` that `understood` lacks, which is `sent` after parsing and serializing it. An empty value
/// asks for nothing, and may be one that is not serialized.
pub(super) fn find(sent: &Value, understood: &Value) -> Option<String> {
    match sent {
        Value::Object(fields) => fields.iter().find_map(|(name, value)| match understood.get(name) {
            Some(known) => find(value, known).map(|rest| format!(".{name}{rest}")),
            None => (!is_empty(value)).then(|| format!(".{name}")),
        }),
        Value::Array(items) => {
            let mut pairs = items.iter().zip(understood.as_array()?).enumerate();
            pairs.find_map(|(at, (item, known))| find(item, known).map(|rest| format!("[{at}]{rest}")))
        }
        _ => None,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}
