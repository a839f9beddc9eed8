//! The JSON Schema of job files.

use model::job::keys::{Constraint, Form, JOB, Key, Keys};
use serde_json::{Map, Value, json};

const LABEL_PATTERN: &str = "^[a-z]([a-z0-9-]{0,61}[a-z0-9])?$";
const BYTES_PATTERN: &str = r"^[0-9]+(\.[0-9]+)?( ?[KkMmGgTt][Ii]?[Bb]?)?$";
const CORES_PATTERN: &str = r"^[0-9]+(\.[0-9]+)?m?$";
const TIME_PATTERN: &str = "^([0-9.]+h)?([0-9.]+m)?([0-9.]+s)?([0-9.]+ms)?$";

/// Returns the schema, which is valid under JSON Schema draft 7 and later.
pub fn job_schema() -> Value {
    table(&JOB, None)
}

/// `inherited` applies to keys without a constraint of their own, such as `min` and `max` of `memory`.
fn table(keys: &Keys, inherited: Option<Constraint>) -> Value {
    let property = |key: &Key| {
        let mut schema = value(key.form, key.constraint.or(inherited));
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

fn constrained(mut schema: Value, constraint: Option<Constraint>) -> Value {
    match constraint {
        None => {}
        Some(Constraint::Label) => schema["pattern"] = json!(LABEL_PATTERN),
        Some(Constraint::Bytes) => {
            schema["pattern"] = json!(BYTES_PATTERN);
            schema["minimum"] = json!(1);
        }
        Some(Constraint::Cores) => {
            schema["pattern"] = json!(CORES_PATTERN);
            schema["minimum"] = json!(0.001);
        }
        Some(Constraint::Range { min, max }) => {
            schema["minimum"] = json!(min);
            schema["maximum"] = json!(max);
        }
    }
    schema
}

fn value(form: Form, constraint: Option<Constraint>) -> Value {
    match form {
        Form::Text => constrained(json!({"type": "string"}), constraint),
        Form::Time => json!({"type": "string", "minLength": 2, "pattern": TIME_PATTERN}),
        Form::Flag => json!({"type": "boolean"}),
        Form::FlagOr(keys) => json!({"anyOf": [{"type": "boolean"}, table(keys, None)]}),
        Form::Whole => constrained(json!({"type": "integer", "minimum": 0}), constraint),
        Form::WholeOr(keys) => json!({"anyOf": [value(Form::Whole, constraint), table(keys, None)]}),
        Form::Amount => constrained(json!({"type": ["number", "string"]}), constraint),
        Form::Choice(values) => json!({"enum": values}),
        Form::List(item) => json!({"type": "array", "items": value(*item, constraint)}),
        Form::ChoiceOr(values, keys) => json!({"anyOf": [{"enum": values}, table(keys, None)]}),
        Form::OneOrList(item) => {
            json!({"anyOf": [value(*item, constraint), value(Form::List(item), constraint)]})
        }
        Form::Texts => json!({"type": ["string", "array"], "items": {"type": "string"}}),
        Form::FlagOrTexts => json!({"type": ["boolean", "array"], "items": {"type": "string"}}),
        Form::Named(keys) => json!({"anyOf": [{"type": "string"}, table(keys, None)]}),
        Form::AmountOr(keys) => json!({"anyOf": [value(Form::Amount, constraint), table(keys, constraint)]}),
        Form::Table(keys) => table(keys, None),
        Form::Map(item) => json!({"type": "object", "additionalProperties": value(*item, constraint)}),
    }
}
