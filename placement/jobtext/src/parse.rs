//! Parses the text of a job file, which is TOML or JSON.

use model::job::DocumentError;
use serde_json::Value;

use crate::{
    error::{JobFileError, TextError},
    excerpt::Excerpt,
    json, toml,
};

/// Parses text into a document. Also returns a function that maps an error in the document to its source
/// position.
pub fn parse_text(
    file: &str,
    text: &str,
) -> Result<(Value, impl Fn(DocumentError) -> JobFileError), JobFileError> {
    // Some editors write a byte order mark first.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let at = move |TextError { span, message, hint }| JobFileError::InText {
        file: file.to_owned(),
        excerpt: Box::new(Excerpt::of(text, span)),
        message,
        hint,
    };
    let read = if text.trim_start().starts_with('{') { json::read(text) } else { toml::read(text) };
    let (document, tree) = read.map_err(at)?;
    Ok((document, move |DocumentError { path, about_key, message, hint }| {
        at(TextError { span: tree.locate(&path, about_key), message, hint })
    }))
}
