//! Several job files in one text, with a separator line between them.

use crate::error::JobFileError;

/// The line between two jobs.
const SEPARATOR: &str = "# --- next job ---";
/// The delimiters of TOML strings, longest first.
const QUOTES: [&[u8]; 4] = [b"\"\"\"", b"'''", b"\"", b"'"];

/// The text of one job.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    pub text: &'a str,
    lines_before: usize,
}

impl Part<'_> {
    /// Converts the line of an error in this part to a line of the whole text.
    pub fn locate(&self, mut error: JobFileError) -> JobFileError {
        if let JobFileError::InText { excerpt, .. } = &mut error {
            excerpt.line += self.lines_before;
        }
        error
    }
}

/// Joins job files into a text that [`split`] accepts.
pub fn join(files: &[String]) -> String {
    files.join(&format!("\n{SEPARATOR}\n"))
}

/// Splits a text into its job files, and leaves out blank ones. A text without any job is returned as one part.
pub fn split(text: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut end = 0;
    let mut lines_before = 0;
    let mut open_quote = None;
    for (index, line) in text.split_inclusive('\n').enumerate() {
        // A job can embed a file that contains the separator.
        if open_quote.is_none() && line.trim_end() == SEPARATOR {
            parts.push(Part { text: &text[start..end], lines_before });
            start = end + line.len();
            lines_before = index + 1;
        }
        open_quote = quote_after(line.as_bytes(), open_quote);
        end += line.len();
    }
    parts.push(Part { text: &text[start..], lines_before });
    parts.retain(|part| !part.text.trim().is_empty());
    if parts.is_empty() {
        parts.push(Part { text, lines_before: 0 });
    }
    parts
}

/// Returns the delimiter of the multi-line string that is open after `line`, given the one that is open before it.
fn quote_after(line: &[u8], mut open: Option<&'static [u8]>) -> Option<&'static [u8]> {
    let mut rest = line;
    while let Some(&byte) = rest.first() {
        let length = match open {
            None if byte == b'#' => break,
            None => {
                open = QUOTES.into_iter().find(|quote| rest.starts_with(quote));
                open.map_or(1, |quote| quote.len())
            }
            Some(quote) if byte == b'\\' && quote.starts_with(b"\"") => 2,
            Some(quote) if rest.starts_with(quote) => {
                open = None;
                // The content of a multi-line string may end with quotes.
                rest.iter().take_while(|next| **next == byte).count()
            }
            Some(_) => 1,
        };
        rest = rest.get(length..).unwrap_or_default();
    }
    open.filter(|quote| quote.len() > 1)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::{parse::parse_text, toml::to_toml};

    #[test]
    fn a_separator_inside_a_value_does_not_start_a_job() {
        for edge in ["", "\"", "'", "\"\"\"", "'''", "\\", "#", "'''\"\"\"\\"] {
            let document = json!({"a": edge, "b": format!("{edge}\n{SEPARATOR}\n{edge}")});
            let file = format!("# '''\n{}", to_toml(document.as_object().unwrap()).unwrap());
            let text = join(&[file.clone(), file]);
            let parts = split(&text);
            assert_eq!(parts.len(), 2, "{text}");
            for part in parts {
                assert_eq!(parse_text("", part.text).unwrap().0, document);
            }
        }
    }
}
