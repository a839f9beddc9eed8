//! Parses TOML into a document and the positions of its parts.

use std::ops::Range;

use model::job::{
    PathSegment,
    keys::{Form, JOB, Keys},
};
use serde::ser::Error as _;
use serde_json::{Map, Number, Value};
use serde_spanned::Spanned;
use toml::{
    de::{DeTable, DeValue},
    ser::Error,
};

use crate::{error::TextError, spans::SpanTree};

/// The parser limits brackets and dotted keys separately, which together allows thousands of levels.
const MAX_DEPTH: usize = 64;

pub(super) fn read(text: &str) -> Result<(Value, SpanTree), TextError> {
    let table = DeTable::parse(text).map_err(|why| syntax(text, &why))?;
    convert_table(table.get_ref(), 0..text.len(), 0)
}

/// Parses a single value, for `--set`.
pub fn value(text: &str) -> Option<Value> {
    convert(&DeValue::parse(text).ok()?, 0).ok().map(|(value, _)| value)
}

/// Parses the steps of a dotted key: `a."b.c".d`.
pub fn key(text: &str) -> Option<Vec<String>> {
    let line = format!("{text} = 0");
    // With these characters the text would be more than a key.
    let table = if text.contains(['\n', '=', '#']) { None } else { DeTable::parse(&line).ok() }?;
    let mut steps = Vec::new();
    let mut here = Some(table.get_ref());
    while let Some((step, value)) = here.take().and_then(|table| table.iter().next()) {
        steps.push(step.get_ref().to_string());
        here = value.get_ref().as_table();
    }
    Some(steps)
}

/// Serializes a document as a TOML job file.
///
/// # Errors
/// Fails if the document contains a null, which TOML cannot represent.
pub fn to_toml(document: &Map<String, Value>) -> Result<String, Error> {
    toml::to_string(&table(document, Some(&JOB))?)
}

/// Converts a map to a TOML table in the order of `keys`. Simple values come first, because TOML requires
/// them before any tables.
fn table(map: &Map<String, Value>, keys: Option<&Keys>) -> Result<toml::Table, Error> {
    let is_table = |value: &Value| match value {
        Value::Object(_) => true,
        Value::Array(items) => !items.is_empty() && items.iter().all(Value::is_object),
        _ => false,
    };
    let known = keys.map_or(&[][..], |keys| keys.known);
    let place = |name: &str| known.iter().position(|key| key.name == name);
    let mut entries: Vec<_> =
        map.iter().map(|(key, value)| (is_table(value), place(key), key, value)).collect();
    entries.sort_by_key(|(is_table, place, ..)| (*is_table, *place));
    let entry = |(_, place, key, value): (bool, Option<usize>, &String, &Value)| {
        let below = match place.map(|at| known[at].form) {
            Some(
                Form::Table(keys)
                | Form::FlagOr(keys)
                | Form::WholeOr(keys)
                | Form::AmountOr(keys)
                | Form::OneOrList(&Form::Named(keys))
                | Form::List(&Form::Table(keys) | &Form::Named(keys)),
            ) => Some(keys),
            _ => None,
        };
        Ok((key.clone(), item(value, below)?))
    };
    entries.into_iter().map(entry).collect()
}

fn item(value: &Value, keys: Option<&Keys>) -> Result<toml::Value, Error> {
    Ok(match value {
        Value::Null => return Err(Error::custom("it contains a null value")),
        Value::Bool(is) => toml::Value::Boolean(*is),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(whole), _) => toml::Value::Integer(whole),
            (None, Some(fraction)) => toml::Value::Float(fraction),
            (None, None) => return Err(Error::custom(format!("the number {number} is too large"))),
        },
        Value::String(text) => toml::Value::String(text.clone()),
        Value::Array(items) => {
            toml::Value::Array(items.iter().map(|value| item(value, keys)).collect::<Result<_, _>>()?)
        }
        Value::Object(map) => toml::Value::Table(table(map, keys)?),
    })
}

/// Explains a syntax error. Replaces messages that refer to the TOML grammar, and adds hints for common
/// mistakes.
fn syntax(text: &str, why: &toml::de::Error) -> TextError {
    let span = why.span().unwrap_or(text.len()..text.len());
    let found = text.get(span.clone()).unwrap_or_default();
    let line = text.get(..span.start).and_then(|head| head.rsplit('\n').next()).unwrap_or_default();
    let message = why.message().trim().replace('\n', ", ");
    let error = |message: &str, hint: &str| TextError::new(span.clone(), message).hint(hint);
    if message.starts_with("duplicate key") {
        error(&format!("duplicate key `{found}`"), "give each key and each [table] only once")
    } else if message.starts_with("string values must be quoted") {
        error("a string must be quoted", "write key = \"value\"")
    } else if line.trim_start().split(['=', '#']).next().is_some_and(|key| key.contains(':')) {
        error(&message, "write key = value, not key: value")
    } else if message.starts_with("invalid basic string, expected `\"`") {
        error("the closing quote is missing", "put multi-line text between \"\"\" and \"\"\"")
    } else if message.starts_with("invalid basic string, expected non-double-quote") {
        error("a string must not contain this character", "write it as \\u and four hex digits")
    } else {
        TextError::new(span.clone(), message)
    }
}

fn convert(value: &Spanned<DeValue<'_>>, depth: usize) -> Result<(Value, SpanTree), TextError> {
    let span = value.span();
    if depth > MAX_DEPTH {
        return Err(TextError::new(span, format!("the value is nested more than {MAX_DEPTH} levels deep")));
    }
    let leaf = |value| Ok((value, SpanTree::leaf(span.clone())));
    match value.get_ref() {
        DeValue::String(text) => leaf(Value::String(text.to_string())),
        DeValue::Boolean(is) => leaf(Value::Bool(*is)),
        DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) => leaf(number.into()),
            Err(_) => match u64::from_str_radix(number.as_str(), number.radix()) {
                Ok(number) => leaf(number.into()),
                Err(_) => Err(TextError::new(span.clone(), format!("the number {number} is too large"))),
            },
        },
        DeValue::Float(number) => match number.as_str().parse().ok().and_then(Number::from_f64) {
            Some(number) => leaf(Value::Number(number)),
            None => Err(TextError::new(span.clone(), format!("{number} is not a valid number"))),
        },
        DeValue::Datetime(_) => Err(TextError::new(span.clone(), "a job has no values of type date or time")
            .hint("quote it if it is text")),
        DeValue::Array(items) => {
            let (values, trees) =
                items.iter().map(|item| convert(item, depth + 1)).collect::<Result<_, _>>()?;
            Ok((Value::Array(values), SpanTree::array(span, trees)))
        }
        DeValue::Table(table) => convert_table(table, span, depth),
    }
}

fn convert_table(
    table: &DeTable<'_>,
    span: Range<usize>,
    depth: usize,
) -> Result<(Value, SpanTree), TextError> {
    let mut map = Map::new();
    let mut entries = Vec::new();
    for (key, value) in table {
        let (converted, tree) = convert(value, depth + 1)?;
        map.insert(key.get_ref().to_string(), converted);
        entries.push((PathSegment::Key(key.get_ref().to_string()), key.span(), tree));
    }
    Ok((Value::Object(map), SpanTree::table(span, entries)))
}
