//! Represents YAML as a tree of strings with source locations. `serde-saphyr` does the parsing, and resolves
//! anchors and merge keys.

use std::{fmt, ops::Range, sync::Arc};

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{Error, Location, Spanned, Tagged};

use crate::message::{Message, Place, Result, Source};

/// The number of aliases is limited because each one copies its anchor.
const MAX_ALIASES: usize = 2_000;
const MAX_NODES: usize = 100_000;
const MAX_TEXT_BYTES: usize = 8 << 20;

#[derive(Debug, Clone, Default)]
pub(crate) struct Node {
    pub(crate) data: Data,
    /// The node's location. For a value in a map, this is the location of its key.
    pub(crate) at: Place,
    /// The YAML tag, such as `!reset`.
    pub(crate) tag: Option<String>,
    /// If the text begins with the substituted value of `$PWD`, the length of that value in bytes.
    pub(crate) pwd_bytes: Option<usize>,
}

#[derive(Debug, Clone, Default)]
pub(crate) enum Data {
    #[default]
    Null,
    /// Any scalar. Numbers and booleans are kept as written, because a variable can stand in for any of them.
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

pub(crate) fn parse(source: &Arc<Source>) -> Result<Node> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_aliases: MAX_ALIASES,
            max_nodes: MAX_NODES,
            max_total_scalar_bytes: MAX_TEXT_BYTES,
            enforce_alias_anchor_ratio: false,
        },
        strict_booleans: true,
        non_finite_float_policy: serde_saphyr::NonFiniteFloatPolicy::AsString,
        with_snippet: false,
    };
    let raw: Located =
        serde_saphyr::from_str_with_options(&source.text, options).map_err(|e| explain(source, &e))?;
    Ok(node(source, raw))
}

fn explain(source: &Arc<Source>, error: &Error) -> Message {
    let start = error.location().map_or(0, |at| {
        let line = source.text.split_inclusive('\n').take((at.line() as usize).saturating_sub(1));
        line.map(str::len).sum::<usize>() + (at.column() as usize).saturating_sub(1)
    });
    let place = Place { source: source.clone(), span: start..start };
    let line = source.text.lines().nth(place.line() - 1).unwrap_or_default();
    match error.original_error() {
        Error::DuplicateMappingKey { key, .. } => {
            place.says(format!("the key `{}` appears twice", key.as_deref().unwrap_or("?"))).hint("remove one")
        }
        Error::Budget { .. } | Error::AliasReplayLimitExceeded { .. } => place.says(format!(
            "the file is too large: it may have {MAX_ALIASES} aliases, and with their copies {MAX_NODES} values, 64 levels and {} MiB",
            MAX_TEXT_BYTES >> 20
        )),
        _ if line.trim_start_matches(' ').starts_with('\t') => {
            place.says("the line is indented with a tab, which YAML forbids").hint("use spaces")
        }
        other => {
            let text = other.to_string();
            place.says(format!("this is not valid YAML: {}", text.split(" at line ").next().unwrap_or_default()))
        }
    }
}

type Located = Spanned<Tagged<Raw>>;

enum Raw {
    Null,
    Text(String),
    /// A number or a boolean, as Rust prints it.
    Plain(String),
    List(Vec<Located>),
    Map(Vec<(Spanned<String>, Located)>),
}

fn span(at: &Location) -> Range<usize> {
    let start = at.span().byte_offset().unwrap_or(0) as usize;
    start..start + at.span().byte_len().unwrap_or(0) as usize
}

fn node(source: &Arc<Source>, raw: Located) -> Node {
    let place = |at: &Location| Place { source: source.clone(), span: span(at) };
    let Tagged(value, tag) = raw.value;
    let data = match value {
        Raw::Null => Data::Null,
        Raw::Text(text) => Data::Text(text),
        // Use the source text, so that `1.10` does not become `1.1`, nor `0440` become `440`.
        Raw::Plain(text) => {
            let is_plain = |text: &&str| !text.is_empty() && !text.contains([' ', '*', '&', '"', '\'']);
            Data::Text(source.text.get(span(&raw.defined)).filter(is_plain).map_or(text, str::to_owned))
        }
        Raw::List(items) => Data::List(items.into_iter().map(|item| node(source, item)).collect()),
        Raw::Map(entries) => {
            let entry = |(key, value): (Spanned<String>, _)| {
                (key.value, Node { at: place(&key.defined), ..node(source, value) })
            };
            let mut entries: Vec<_> = entries.into_iter().map(entry).collect();
            // Restore the source order. Merged keys would otherwise come last.
            entries.sort_by_key(|(_, node)| node.at.span.start);
            Data::Map(entries)
        }
    };
    Node { data, at: place(&raw.defined), tag, pwd_bytes: None }
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Raw, D::Error> {
        deserializer.deserialize_any(RawVisitor)
    }
}

struct RawVisitor;

macro_rules! plain {
    ($($visit:ident: $type:ty),*) => {$(
        fn $visit<E: de::Error>(self, value: $type) -> Result<Raw, E> {
            Ok(Raw::Plain(value.to_string()))
        }
    )*};
}

impl<'de> Visitor<'de> for RawVisitor {
    type Value = Raw;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    plain!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128, visit_f64: f64);

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Raw, E> {
        Ok(Raw::Text(text.to_owned()))
    }

    fn visit_unit<E: de::Error>(self) -> Result<Raw, E> {
        Ok(Raw::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<Raw, E> {
        Ok(Raw::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Raw, A::Error> {
        std::iter::from_fn(|| list.next_element().transpose()).collect::<Result<_, _>>().map(Raw::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Raw, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect::<Result<_, _>>().map(Raw::Map)
    }
}

impl Node {
    /// Returns a node with different data at the same location.
    pub(crate) fn with(&self, data: Data) -> Node {
        Node { data, at: self.at.clone(), ..Node::default() }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.data, Data::Null)
    }

    /// The value of a key, unless it is null.
    pub(crate) fn get(&self, key: &str) -> Option<&Node> {
        let Data::Map(entries) = &self.data else { return None };
        entries.iter().find(|(name, node)| name == key && !node.is_null()).map(|(_, node)| node)
    }

    /// Returns the value of a required key.
    pub(crate) fn need(&self, key: &str) -> Result<&Node> {
        self.get(key).ok_or_else(|| self.at.says(format!("the key `{key}` is missing")))
    }

    /// Returns the scalar's text, or `None` for a list, a map or null.
    pub(crate) fn as_text(&self) -> Option<&str> {
        if let Data::Text(text) = &self.data { Some(text) } else { None }
    }

    pub(crate) fn text(&self) -> Result<&str> {
        self.as_text().ok_or_else(|| self.at.says("this must be a single value"))
    }

    pub(crate) fn text_of(&self, key: &str) -> Result<Option<&str>> {
        self.get(key).map(Node::text).transpose()
    }

    pub(crate) fn flag(&self) -> Result<bool> {
        match self.text()?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" => Ok(false),
            other => Err(self.at.says(format!("this must be true or false, not `{other}`"))),
        }
    }

    pub(crate) fn flag_of(&self, key: &str) -> Result<Option<bool>> {
        self.get(key).map(Node::flag).transpose()
    }

    pub(crate) fn whole(&self) -> Result<u64> {
        let text = self.text()?;
        text.parse().map_err(|_| self.at.says(format!("this must be a whole number, not `{text}`")))
    }

    /// Returns the items of a list. A single value counts as a list of one.
    pub(crate) fn items(&self) -> Result<&[Node]> {
        match &self.data {
            Data::Null => Ok(&[]),
            Data::Text(_) => Ok(std::slice::from_ref(self)),
            Data::List(items) => Ok(items),
            Data::Map(_) => Err(self.at.says("this must be a list")),
        }
    }

    /// Returns the items of the list under `key`, or an empty slice if the key is absent.
    pub(crate) fn items_of(&self, key: &str) -> Result<&[Node]> {
        self.get(key).map_or(Ok(&[]), Node::items)
    }

    pub(crate) fn entries(&self) -> Result<impl Iterator<Item = (&str, &Node)>> {
        let entries = match &self.data {
            Data::Null => &[][..],
            Data::Map(entries) => entries,
            Data::Text(_) | Data::List(_) => {
                return Err(self.at.says("this must be a map of keys and values"));
            }
        };
        Ok(entries.iter().map(|(key, node)| (key.as_str(), node)))
    }

    /// Returns the map's entries, skipping null values and extensions (keys that start with `x-`).
    pub(crate) fn keys(&self) -> Result<impl Iterator<Item = (&str, &Node)>> {
        Ok(self.entries()?.filter(|(key, node)| !key.starts_with("x-") && !node.is_null()))
    }

    /// Returns the value of `key`, even if it is null.
    pub(crate) fn declared(&self, key: &str) -> Option<&Node> {
        self.entries().ok()?.find(|(name, _)| *name == key).map(|(_, node)| node)
    }
}
