//! Parses JSON into a document and the positions of its parts.

use std::{collections::BTreeSet, ops::Range};

use model::job::PathSegment;
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

use crate::{error::TextError, spans::SpanTree};

pub(super) fn read(text: &str) -> Result<(Value, SpanTree), TextError> {
    let value: Value = serde_json::from_str(text).map_err(|why| syntax(text, &why))?;
    let tree = Scanner { text, at: 0 }.value()?;
    Ok((value, tree))
}

fn syntax(text: &str, why: &serde_json::Error) -> TextError {
    let line: usize = text.split_inclusive('\n').take(why.line().saturating_sub(1)).map(str::len).sum();
    // serde_json counts columns in bytes, and the last byte that it has read is the unexpected one.
    let start = (line + why.column().saturating_sub(1)).min(text.len());
    let message = why.to_string();
    let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(head, _)| head);
    if why.is_eof() {
        let end = text.trim_end().len();
        return TextError::new(end..end, "unexpected end of the file");
    }
    let error = TextError::new(start..start + 1, message);
    match message {
        m if m.contains("trailing comma") => error.hint("JSON allows no comma after the last element"),
        "trailing characters" => TextError::new(start..start + 1, "unexpected text after the document"),
        m if m.contains("key must be a string") => error.hint("quote the key: {\"name\": …}"),
        _ => error,
    }
}

/// Finds the positions in a text that `serde_json` has accepted. It does not check the syntax again, but must never panic.
struct Scanner<'t> {
    text: &'t str,
    at: usize,
}

impl Scanner<'_> {
    /// Skips white space and separators. Returns the next byte, 0 at the end.
    fn peek(&mut self) -> u8 {
        let bytes = self.text.as_bytes();
        while bytes.get(self.at).is_some_and(|byte| byte.is_ascii_whitespace() || b",:".contains(byte)) {
            self.at += 1;
        }
        bytes.get(self.at).copied().unwrap_or(0)
    }

    fn value(&mut self) -> Result<SpanTree, TextError> {
        match self.peek() {
            b'{' => self.object(),
            b'[' => self.array(),
            _ => Ok(SpanTree::leaf(self.scalar())),
        }
    }

    /// Skips a string, a number or a word. The span includes the quotes.
    fn scalar(&mut self) -> Range<usize> {
        let start = self.at;
        let mut values = Deserializer::from_str(&self.text[start..]).into_iter::<IgnoredAny>();
        self.at =
            if let Some(Ok(_)) = values.next() { start + values.byte_offset() } else { self.text.len() };
        start..self.at
    }

    fn array(&mut self) -> Result<SpanTree, TextError> {
        let start = self.at;
        let mut items = Vec::new();
        self.at += 1;
        while !matches!(self.peek(), b']' | 0) {
            items.push(self.value()?);
        }
        self.at += 1;
        Ok(SpanTree::array(start..self.at, items))
    }

    fn object(&mut self) -> Result<SpanTree, TextError> {
        let start = self.at;
        let mut entries = Vec::new();
        let mut keys = BTreeSet::new();
        self.at += 1;
        while self.peek() == b'"' {
            let at = self.scalar();
            let key: String = serde_json::from_str(&self.text[at.clone()]).unwrap_or_default();
            if !keys.insert(key.clone()) {
                // `serde_json` would silently use the last value.
                return Err(TextError::new(at, format!("duplicate key `{key}`")).hint("remove one of them"));
            }
            entries.push((PathSegment::Key(key), at, self.value()?));
        }
        self.at += 1;
        Ok(SpanTree::table(start..self.at, entries))
    }
}
