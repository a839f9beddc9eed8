//! Document values that carry their paths, so that parse errors can point to them.

use serde_json::Value;
use std::{fmt, ops::RangeInclusive};

use super::keys::Keys;
use crate::util::text::nearest;

/// One step on the path from the document's root to a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathSegment {
    Key(String),
    Index(usize),
}

/// An error in a document: what is wrong, where, and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DocumentError {
    /// The path from the root to the invalid value or unexpected key. For a missing key, this is the path to
    /// its table.
    pub path: Vec<PathSegment>,
    /// Whether the error concerns the last key of `path` rather than its value.
    pub about_key: bool,
    pub message: String,
    pub hint: Option<String>,
}

/// A value and its path.
#[derive(Clone)]
pub(super) struct Field<'a> {
    pub(super) value: &'a Value,
    path: Vec<PathSegment>,
}

/// A field paired with its string value (in a list) or its key (in a table).
type Named<'a> = (&'a str, Field<'a>);

/// A table and its path.
pub(super) struct Table<'a>(Field<'a>);

impl<'a> Field<'a> {
    pub(super) fn root(value: &'a Value) -> Self {
        Field { value, path: Vec::new() }
    }

    /// Creates an error about this value. `message` continues a sentence that begins with the value's path.
    pub(super) fn error(&self, message: impl fmt::Display, hint: Option<String>) -> DocumentError {
        self.located(format!("{self} {message}"), hint)
    }

    /// Creates an error about this value, with a hint.
    pub(super) fn hinted(&self, message: impl fmt::Display, hint: impl Into<String>) -> DocumentError {
        self.error(message, Some(hint.into()))
    }

    fn located(&self, message: String, hint: Option<String>) -> DocumentError {
        DocumentError { path: self.path.clone(), about_key: false, message, hint }
    }

    /// Creates an error that points to the key rather than the value.
    pub(super) fn key_error(&self, message: impl fmt::Display, hint: &str) -> DocumentError {
        DocumentError { about_key: true, ..self.hinted(message, hint) }
    }

    /// An error whose message is a complete sentence, after the path and a colon.
    pub(super) fn invalid(&self, problem: impl fmt::Display) -> DocumentError {
        self.located(format!("{self}: {problem}"), None)
    }

    fn mistyped(&self, wanted: &str) -> DocumentError {
        self.error(format_args!("must be {wanted}, not {}", kind(self.value)), None)
    }

    pub(super) fn text(&self, wanted: &str) -> Result<&'a str, DocumentError> {
        self.value.as_str().ok_or_else(|| self.mistyped(wanted))
    }

    pub(super) fn flag(&self) -> Result<bool, DocumentError> {
        self.value.as_bool().ok_or_else(|| self.error("must be true or false", None))
    }

    /// Looks up this string in `choices`, which must have at least two entries.
    pub(super) fn one_of<T: Copy>(&self, choices: &[(&str, T)]) -> Result<T, DocumentError> {
        let text = self.text("a string")?;
        choices.iter().find(|(word, _)| *word == text).map(|(_, value)| *value).ok_or_else(|| {
            let mut words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
            let last = words.pop().unwrap_or_default();
            self.error(format_args!("must be {} or {last}, not `{text}`", words.join(", ")), None)
        })
    }

    pub(super) fn integer(&self, range: RangeInclusive<u64>) -> Result<u64, DocumentError> {
        let number = match self.value {
            Value::Number(number) if !number.is_f64() => number,
            _ => return Err(self.mistyped("a whole number")),
        };
        number.as_u64().filter(|n| range.contains(n)).ok_or_else(|| {
            self.error(format_args!("must be from {} to {}, not {number}", range.start(), range.end()), None)
        })
    }

    pub(super) fn integer_u32(&self, range: RangeInclusive<u32>) -> Result<u32, DocumentError> {
        let n = self.integer(u64::from(*range.start())..=u64::from(*range.end()))?;
        // The range is within u32.
        Ok(u32::try_from(n).unwrap_or(u32::MAX))
    }

    /// A number or a string, as text: amounts may be written as either.
    pub(super) fn scalar(&self, wanted: &str) -> Result<String, DocumentError> {
        match self.value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(number) => Ok(number.to_string()),
            _ => Err(self.mistyped(wanted)),
        }
    }

    pub(super) fn list(&self, wanted: &str, most: usize) -> Result<Vec<Field<'a>>, DocumentError> {
        let items = self.value.as_array().ok_or_else(|| self.mistyped(wanted))?;
        if items.len() > most {
            return Err(self.error(format_args!("has {} items, more than {most}", items.len()), None));
        }
        let item = |(i, value)| Field { value, path: extended(&self.path, PathSegment::Index(i)) };
        Ok(items.iter().enumerate().map(item).collect())
    }

    /// A list of strings.
    pub(super) fn texts(&self, wanted: &str, most: usize) -> Result<Vec<Named<'a>>, DocumentError> {
        self.list(wanted, most)?.into_iter().map(|item| Ok((item.text("a string")?, item))).collect()
    }

    /// Parses a list of strings, or a single string as a list of one.
    pub(super) fn text_or_texts(&self, wanted: &str, most: usize) -> Result<Vec<Named<'a>>, DocumentError> {
        match self.value.as_str() {
            Some(text) => Ok(Vec::from([(text, self.clone())])),
            None => self.texts(wanted, most),
        }
    }

    /// A table with arbitrary keys.
    pub(super) fn entries(&self, wanted: &str, most: usize) -> Result<Vec<Named<'a>>, DocumentError> {
        let map = self.value.as_object().ok_or_else(|| self.mistyped(wanted))?;
        if map.len() > most {
            return Err(self.error(format_args!("has {} entries, more than {most}", map.len()), None));
        }
        let entry = |(key, value): (&'a String, &'a Value)| (key.as_str(), self.child(key, value));
        Ok(map.iter().map(entry).collect())
    }

    /// A table with a fixed set of keys.
    pub(super) fn table(&self, keys: &Keys) -> Result<Table<'a>, DocumentError> {
        self.table_allowing(keys, &[])
    }

    /// A table that may also have `removed` keys, which job files have lost but stored jobs may still use.
    pub(super) fn table_allowing(&self, keys: &Keys, removed: &[&str]) -> Result<Table<'a>, DocumentError> {
        let map = self.value.as_object().ok_or_else(|| self.mistyped("a table"))?;
        match map.iter().find(|(key, _)| !keys.knows(key) && !removed.contains(&key.as_str())) {
            Some((key, value)) => Err(keys.refuse(key, &self.child(key, value))),
            None => Ok(Table(self.clone())),
        }
    }

    /// The value of a key, if this is a table that has it.
    pub(super) fn get(&self, key: &str) -> Option<Field<'a>> {
        Some(self.child(key, self.value.get(key)?))
    }

    fn child(&self, key: &str, value: &'a Value) -> Field<'a> {
        Field { value, path: extended(&self.path, PathSegment::Key(key.to_string())) }
    }
}

impl<'a> Table<'a> {
    pub(super) fn get(&self, key: &str) -> Option<Field<'a>> {
        self.0.get(key)
    }

    /// Reads the key into `place`, if the table has it.
    pub(super) fn read<T, V: Into<T>>(
        &self,
        key: &str,
        place: &mut T,
        read: impl FnOnce(&Field<'a>) -> Result<V, DocumentError>,
    ) -> Result<(), DocumentError> {
        if let Some(f) = self.get(key) {
            *place = read(&f)?.into();
        }
        Ok(())
    }

    pub(super) fn flag(&self, key: &str) -> Result<Option<bool>, DocumentError> {
        self.get(key).map(|f| f.flag()).transpose()
    }

    /// Fails if the table has any of these keys. The error points to the first one.
    pub(super) fn refuse(&self, keys: &[&str], message: &str, hint: &str) -> Result<(), DocumentError> {
        keys.iter().find_map(|key| self.get(key)).map_or(Ok(()), |f| Err(f.key_error(message, hint)))
    }

    pub(super) fn required(&self, key: &str, hint: &str) -> Result<Field<'a>, DocumentError> {
        let missing = || format!("{} is missing", self.0.child(key, &Value::Null));
        self.get(key).ok_or_else(|| self.0.located(missing(), Some(hint.into())))
    }
}

/// Keys that other tools use, with their covey equivalents.
const USUAL_KEYS: [(&str, &str); 4] =
    [("replicas", "count"), ("instances", "count"), ("environment", "env"), ("args", "command")];

/// An unknown key for which the most similar name would be a bad suggestion.
struct Mistake {
    key: &'static str,
    /// The hint applies only in tables that know this key.
    beside: &'static str,
    hint: &'static str,
}

const START_HINT: &str =
    "to give a slow program more time, add start = \"5m\" to its `health` or `ready` check";
const MISTAKES: [Mistake; 6] = [
    Mistake {
        key: "task",
        beside: "index",
        hint: "write the task's keys directly under [[override]], without `task.`",
    },
    Mistake {
        key: "public",
        beside: "publish",
        hint: "to accept connections from outside the cell, use publish = [\"8080:80\"]",
    },
    Mistake {
        key: "dns",
        beside: "dns_servers",
        hint: "remove it; to use DNS servers other than the node's, list them in `dns_servers`",
    },
    Mistake { key: "start", beside: "health", hint: START_HINT },
    Mistake { key: "startup", beside: "health", hint: START_HINT },
    Mistake {
        key: "stop_after",
        beside: "singleton",
        hint: "remove it; a service with singleton = \"strict\" is killed on a node that is cut off for longer than its `lease`",
    },
];

impl Keys {
    fn knows(&self, key: &str) -> bool {
        self.known.iter().any(|known| known.name == key)
    }

    fn refuse(&self, key: &str, at: &Field<'_>) -> DocumentError {
        let hint = self.hint_for(key);
        DocumentError { about_key: true, ..at.located(format!("unknown key {at}"), Some(hint)) }
    }

    /// Suggests what to write in place of an unknown key.
    fn hint_for(&self, key: &str) -> String {
        if let Some(mistake) = MISTAKES.iter().find(|it| it.key == key && self.knows(it.beside)) {
            return mistake.hint.to_string();
        }
        let (others, where_to) = self.elsewhere;
        let names: Vec<&str> = self.known.iter().map(|known| known.name).collect();
        let usual = USUAL_KEYS.iter().find(|(tried, ours)| *tried == key && self.knows(ours));
        match (others.knows(key), usual.map(|(_, ours)| *ours).or_else(|| nearest(key, &names))) {
            (true, _) => where_to.to_string(),
            (false, Some(near)) => format!("did you mean `{near}`?"),
            (false, None) => format!("known here: {}", names.join(", ")),
        }
    }
}

/// Shows the path: `override[0].index[2]`, in backticks.
impl fmt::Display for Field<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            return f.write_str("the document");
        }
        f.write_str("`")?;
        for (i, step) in self.path.iter().enumerate() {
            match step {
                PathSegment::Key(key) if i == 0 => f.write_str(key)?,
                PathSegment::Key(key) => write!(f, ".{key}")?,
                PathSegment::Index(index) => write!(f, "[{index}]")?,
            }
        }
        f.write_str("`")
    }
}

fn extended(path: &[PathSegment], step: PathSegment) -> Vec<PathSegment> {
    path.iter().cloned().chain([step]).collect()
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "true or false",
        Value::Number(number) if number.is_f64() => "a fraction",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "a table",
    }
}
