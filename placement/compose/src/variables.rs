//! Variable substitution (`${VAR}` and its variants), and parsing of files such as `.env`.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    FileVariable,
    message::{Message, Place, Result, Source},
    yaml::{Data, Node},
};

/// The variable that has the name of the stack.
pub(crate) const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The limit on the total size of substituted values, since a short file can reference a long variable many
/// times.
const MAX_FILLED_BYTES: usize = 8 << 20;
/// The maximum nesting depth of `${A:-${B:-…}}`.
const MAX_DEPTH: usize = 32;

/// A variable that has neither a value nor a default.
#[derive(Debug, Default)]
pub struct MissingVariable {
    /// The text of `${NAME:?text}`.
    pub message: Option<String>,
    /// Whether the files are invalid without it. Otherwise it counts as empty.
    pub is_required: bool,
    /// Where the values that use it begin.
    offsets: BTreeSet<usize>,
}

impl MissingVariable {
    /// Whether an error is about a value that uses this variable.
    pub fn explains(&self, error: &Message) -> bool {
        self.offsets.contains(&error.place.span.start)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Variables {
    pub(crate) values: BTreeMap<String, String>,
    /// The `environment` of the service whose `env_file`s are being read.
    pub(crate) of_service: BTreeMap<String, String>,
    /// One warning for each variable that is used but not set.
    pub(crate) warnings: Vec<Message>,
    /// The variables that were used without a value or a default.
    pub(crate) missing: BTreeMap<String, MissingVariable>,
    /// Whether a required variable may be missing.
    pub(crate) is_lenient: bool,
    /// See [`Input::overrides`](crate::Input::overrides).
    pub(crate) overrides: BTreeMap<String, String>,
    /// The variables that `env_file`s have set so far.
    pub(crate) of_files: BTreeMap<String, FileVariable>,
    /// The names that were looked up.
    pub(crate) used: RefCell<BTreeSet<String>>,
    /// [`Node::pwd_bytes`] for `PWD` itself, and for the variables that environment files derive from it.
    pwd_bytes: BTreeMap<String, usize>,
    filled_bytes: usize,
}

/// Fallback variables. They apply to names that `Variables` lacks.
type More = BTreeMap<String, String>;

/// A text after substitution.
#[derive(Default)]
struct Expanded {
    text: String,
    /// See [`Node::pwd_bytes`].
    pwd_bytes: Option<usize>,
}

impl From<String> for Expanded {
    fn from(text: String) -> Expanded {
        Expanded { text, pwd_bytes: None }
    }
}

impl Variables {
    pub(crate) fn new(values: BTreeMap<String, String>) -> Variables {
        let pwd_bytes = values.get("PWD").map(|path| ("PWD".to_owned(), path.len())).into_iter().collect();
        Variables { values, pwd_bytes, ..Variables::default() }
    }

    /// Returns the value of a variable, and records that the files use it.
    pub(crate) fn get(&self, name: &str) -> Option<&String> {
        self.used.borrow_mut().insert(name.to_owned());
        self.values.get(name)
    }

    /// Returns the values that the files have used. The stack's name and the working directory are not variables of the stack.
    pub(crate) fn used_values(&self) -> BTreeMap<String, String> {
        let used = self.used.borrow();
        let names = used.iter().filter(|name| ![PROJECT_NAME, "PWD"].contains(&name.as_str()));
        names.filter_map(|name| Some((name.clone(), self.values.get(name)?.clone()))).collect()
    }

    pub(crate) fn record_missing(&mut self, name: &str, at: &Place) -> &mut MissingVariable {
        let missing = self.missing.entry(name.to_owned()).or_default();
        missing.offsets.insert(at.span.start);
        missing
    }

    /// Substitutes variables in all values of a tree.
    pub(crate) fn fill(&mut self, node: &mut Node) -> Result {
        match &mut node.data {
            Data::Null => Ok(()),
            Data::Text(text) => {
                let expanded = self.expand(text, &node.at, &More::new(), 0)?;
                *text = expanded.text;
                node.pwd_bytes = expanded.pwd_bytes;
                Ok(())
            }
            Data::List(items) => items.iter_mut().try_for_each(|item| self.fill(item)),
            Data::Map(entries) => entries.iter_mut().try_for_each(|(_, value)| self.fill(value)),
        }
    }

    fn expand(&mut self, text: &str, at: &Place, more: &More, depth: usize) -> Result<Expanded> {
        let mut out = String::new();
        let mut pwd_bytes = None;
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            out.push_str(before);
            let length = match after.strip_prefix('{') {
                Some(_) => closing_brace(after).filter(|_| depth < MAX_DEPTH).ok_or_else(|| {
                    at.says("`${` has no `}`, or is nested too deeply").hint("write $$ for a dollar")
                })?,
                None => name_length(after),
            };
            let (inside, tail) = after.split_at(length);
            if inside.is_empty() {
                out.push('$');
                rest = tail.strip_prefix('$').unwrap_or(tail);
                continue;
            }
            let inside =
                inside.strip_prefix('{').and_then(|inside| inside.strip_suffix('}')).unwrap_or(inside);
            let value = self.value(inside, at, more, depth)?;
            self.filled_bytes += value.text.len();
            if self.filled_bytes > MAX_FILLED_BYTES {
                return Err(at.says(format!("the variables add more than {} MiB", MAX_FILLED_BYTES >> 20)));
            }
            if out.is_empty() {
                pwd_bytes = value.pwd_bytes;
            }
            out.push_str(&value.text);
            rest = tail;
        }
        Ok(Expanded { text: out + rest, pwd_bytes })
    }

    /// Evaluates one reference. `inside` is the text between the braces, such as `NAME` or `NAME:-DEFAULT`.
    fn value(&mut self, inside: &str, at: &Place, more: &More, depth: usize) -> Result<Expanded> {
        let (name, operation) = inside.split_at(name_length(inside));
        let value = self.get(name).or(self.of_service.get(name)).or(more.get(name)).cloned();
        let (value, rest) = match operation.strip_prefix(':') {
            Some(rest) => (value.filter(|value| !value.is_empty()), rest),
            None => (value, operation),
        };
        let value = value.map(|text| Expanded { text, pwd_bytes: self.pwd_bytes.get(name).copied() });
        let invalid = || at.says(format!("`${{{inside}}}` is not a variable")).hint("write $$ for a dollar");
        match (rest.split_at_checked(1), value) {
            _ if name.is_empty() => Err(invalid()),
            (None, None) if operation.is_empty() => {
                if !self.missing.contains_key(name) {
                    self.warnings.push(at.says(format!("the variable {name} is not set, so it is empty")));
                }
                self.record_missing(name, at);
                Ok(Expanded::default())
            }
            (None, Some(value)) if operation.is_empty() => Ok(value),
            (Some(("-" | "?", _)), Some(value)) => Ok(value),
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => {
                self.expand(other, at, more, depth + 1)
            }
            (Some(("+", _)), None) => Ok(Expanded::default()),
            (Some(("?", why)), None) if self.is_lenient => {
                let missing = self.record_missing(name, at);
                missing.is_required = true;
                if !why.is_empty() {
                    missing.message = Some(why.to_owned());
                }
                Ok(Expanded::default())
            }
            (Some(("?", "")), None) => Err(at.lacks(name, "is required")),
            (Some(("?", why)), None) => Err(at.lacks(name, &format!("is required: {why}"))),
            _ => Err(invalid()),
        }
    }

    /// Parses an environment file with lines such as `NAME=value`, `export NAME="two\nlines" # comment` and
    /// `NAME='$literal'`. Returns the names that the file sets.
    ///
    /// With `raw`, a value is all that follows the `=`. `all` holds the values from earlier files, which a line may
    /// reference, and receives this file's values.
    pub(crate) fn read_file(
        &mut self,
        source: &Arc<Source>,
        raw: bool,
        all: &mut More,
    ) -> Result<Vec<String>> {
        let mut names = Vec::new();
        let mut rest = source.text.trim_start();
        while !rest.is_empty() {
            let start = source.text.len() - rest.len();
            let line = rest.lines().next().unwrap_or(rest);
            let at = Place { source: source.clone(), span: start..start };
            let mut end = line.len();
            if line.starts_with('#') {
                rest = rest[end..].trim_start();
                continue;
            }
            let (name, value) =
                split_line(line, raw).ok_or_else(|| at.says("this line must be NAME=value"))?;
            let value = match value {
                None => self.get(name).cloned().map(Expanded::from),
                Some(value) if raw => Some(value.to_owned().into()),
                Some(value) if value.starts_with(['"', '\'']) => {
                    let opening = line.len() - value.len();
                    let (text, length) =
                        unquote(&rest[opening..]).ok_or_else(|| at.says("a quote is not closed"))?;
                    // Another variable may follow on the same line.
                    end = opening + length;
                    Some(if value.starts_with('"') { self.expand(&text, &at, all, 0)? } else { text.into() })
                }
                Some(value) => {
                    let value = value.split(" #").next().unwrap_or(value);
                    Some(self.expand(value.trim_end(), &at, all, 0)?)
                }
            };
            if let Some(value) = value {
                match value.pwd_bytes {
                    // The value that is already set takes precedence.
                    _ if self.values.contains_key(name) => None,
                    Some(bytes) => self.pwd_bytes.insert(name.to_owned(), bytes),
                    None => self.pwd_bytes.remove(name),
                };
                all.insert(name.to_owned(), value.text);
                names.push(name.to_owned());
            }
            rest = rest[end..].trim_start();
        }
        Ok(names)
    }
}

/// Whether a setting such as `COMPOSE_REMOVE_ORPHANS` is switched on.
pub fn is_enabled(values: &BTreeMap<String, String>, name: &str) -> bool {
    values
        .get(name)
        .is_some_and(|value| ["1", "t", "true", "y"].contains(&value.trim().to_lowercase().as_str()))
}

/// Splits a line of an environment file into the name and the text of the value. Returns `None` if the name is invalid.
fn split_line(line: &str, raw: bool) -> Option<(&str, Option<&str>)> {
    if raw {
        let (name, value) = crate::units::split(line, '=');
        return (!name.is_empty() && !name.contains([' ', '\t'])).then_some((name, value));
    }
    let line = line.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t'])).unwrap_or(line);
    let (name, value) = line.split_at(line.find(['=', ':']).unwrap_or(line.len()));
    let name = name.trim();
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c));
    is_valid.then_some((name, value.get(1..).map(str::trim_start)))
}

/// Parses the quoted string at the start of `text`. Returns its contents, and its length including the
/// quotes.
fn unquote(text: &str) -> Option<(String, usize)> {
    let mut out = String::new();
    let mut characters = text.char_indices();
    let (_, quote) = characters.next()?;
    loop {
        match characters.next()? {
            (at, c) if c == quote => return Some((out, at + 1)),
            (at, '\\') => match (characters.next()?.1, quote) {
                (c, _) if c == quote => out.push(c),
                ('a', '"') => out.push('\x07'),
                ('b', '"') => out.push('\x08'),
                ('f', '"') => out.push('\x0c'),
                ('n', '"') => out.push('\n'),
                ('r', '"') => out.push('\r'),
                ('t', '"') => out.push('\t'),
                ('v', '"') => out.push('\x0b'),
                ('\\', '"') => out.push('\\'),
                ('$', '"') => out.push_str("$$"),
                ('0', '"') => match text.get(at + 2..at + 5).and_then(octal_character) {
                    Some(c) => {
                        out.push(c);
                        characters.nth(2);
                    }
                    // Compose drops the zero of an invalid code.
                    None => out.push('\\'),
                },
                (c, _) => out.extend(['\\', c]),
            },
            (_, c) => out.push(c),
        }
    }
}

fn octal_character(digits: &str) -> Option<char> {
    u8::from_str_radix(digits, 8).ok().filter(|_| !digits.starts_with('+')).map(char::from)
}

/// Returns the length of the variable name at the start of `text`.
fn name_length(text: &str) -> usize {
    match text.starts_with(|c: char| c.is_ascii_digit()) {
        true => 0,
        false => text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()),
    }
}

/// The length of `{…}` at the start of the text.
fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 0;
    let last = text.bytes().position(|byte| {
        open += i32::from(byte == b'{') - i32::from(byte == b'}');
        open == 0
    });
    last.map(|at| at + 1)
}
