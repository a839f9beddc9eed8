//! The JSON Schema of job files.

use model::job::keys::{Form, JOB, Key, Keys};
use serde_json::{Map, Value, json};

/// Returns the schema, which is valid under JSON Schema draft 7 and later.
pub fn job_schema() -> Value {
    table(&JOB)
}

fn table(keys: &Keys) -> Value {
    let property = |key: &Key| {
        let mut schema = value(key.form);
        schema["description"] = key.about.into();
        (key.name.to_owned(), schema)
    };
    let required: Vec<&str> = keys.known.iter().filter(|key| key.required).map(|key| key.name).collect();
    json!({
        "type": "object",
        "properties": keys.known.iter().map(property).collect::<Map<String, Value>>(),
        "required": required,
        "additionalProperties": false,
    })
}

fn value(form: Form) -> Value {
    match form {
        Form::Text | Form::Time => json!({"type": "string"}),
        Form::Flag => json!({"type": "boolean"}),
        Form::Whole => json!({"type": "integer", "minimum": 0}),
        Form::Amount => json!({"type": ["number", "string"]}),
        Form::Choice(values) => json!({"enum": values}),
        Form::List(item) => json!({"type": "array", "items": value(*item)}),
        Form::Texts => json!({"type": ["string", "array"], "items": {"type": "string"}}),
        Form::FlagOrTexts => json!({"type": ["boolean", "array"], "items": {"type": "string"}}),
        Form::Named(keys) => json!({"anyOf": [{"type": "string"}, table(keys)]}),
        Form::AmountOr(keys) => json!({"anyOf": [value(Form::Amount), table(keys)]}),
        Form::Table(keys) => table(keys),
        Form::Map(item) => json!({"type": "object", "additionalProperties": value(*item)}),
    }
}
