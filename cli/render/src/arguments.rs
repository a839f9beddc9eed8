//! Implements `arg()`, which converts `--set` values to the expected types.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, bail};
use serde_json::Value;

use crate::message::{Problem, problem};

/// The arguments of one evaluation.
#[derive(Debug, Default)]
pub(crate) struct Arguments {
    pub(crate) given: BTreeMap<String, String>,
    pub(crate) asked: BTreeMap<String, Value>,
    pub(crate) selectors: BTreeSet<String>,
}

impl Arguments {
    /// Returns an argument's value, or its default if none was given. The value is parsed as the type of
    /// `default`, or else of the first item in `among`.
    ///
    /// # Errors
    /// Fails if the argument is missing, has the wrong type, or is not in `among`.
    pub(crate) fn get(
        &mut self,
        name: &str,
        default: Option<Value>,
        among: Option<Vec<Value>>,
    ) -> anyhow::Result<Value> {
        let like = default.as_ref().or(among.as_ref().and_then(|among| among.first()));
        let value = match self.given.get(name) {
            Some(text) => parse(text, like)
                .ok_or_else(|| anyhow!("the argument {name} must be {}, not `{text}`", kind(like)))?,
            None => {
                default.ok_or_else(|| anyhow!("the argument {name} is missing: add --set {name}=VALUE"))?
            }
        };
        if let Some(among) = &among {
            if !among
                .iter()
                .any(|known| *known == value || value.is_f64() && known.as_f64() == value.as_f64())
            {
                let known = among.iter().map(text_of).collect::<Vec<_>>().join(", ");
                let value = text_of(&value);
                bail!("the argument {name} must be one of {known}, not `{value}`");
            }
            self.selectors.insert(name.to_owned());
        }
        self.asked.insert(name.to_owned(), value.clone());
        Ok(value)
    }

    /// Reports the arguments that no file requested, which are probably misspelled.
    pub(crate) fn unknown(&self) -> impl Iterator<Item = Problem> {
        let known: Vec<&str> = self.asked.keys().map(String::as_str).collect();
        let known = match known.is_empty() {
            true => "the file has no arguments".to_owned(),
            false => format!("the file asks for: {}", known.join(", ")),
        };
        self.given.keys().filter(|name| !self.asked.contains_key(*name)).map(move |name| Problem {
            hint: Some(known.clone()),
            ..problem(format!("--set {name}=…: no file asks for the argument {name}"), None)
        })
    }
}

fn parse(text: &str, like: Option<&Value>) -> Option<Value> {
    match like {
        None | Some(Value::String(_) | Value::Null) => Some(Value::String(text.to_owned())),
        Some(Value::Bool(_)) => text.to_ascii_lowercase().parse().ok().map(Value::Bool),
        Some(like) if like.is_f64() => serde_json::from_str::<f64>(text).ok().map(Value::from),
        Some(like) => serde_json::from_str(text).ok().filter(|value| kind(Some(value)) == kind(Some(like))),
    }
}

fn kind(value: Option<&Value>) -> &'static str {
    match value {
        None | Some(Value::Null | Value::String(_)) => "a text",
        Some(Value::Bool(_)) => "true or false",
        Some(Value::Number(number)) if number.is_i64() || number.is_u64() => "a whole number",
        Some(Value::Number(_)) => "a number",
        Some(Value::Array(_)) => "a list in JSON",
        Some(Value::Object(_)) => "a table in JSON",
    }
}

/// Formats a value as it would be written after `--set NAME=`.
pub(crate) fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
