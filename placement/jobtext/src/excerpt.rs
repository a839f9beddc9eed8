//! The excerpt of a file that is printed with an error.

use std::{fmt, ops::Range};

use crate::printable::printable;

/// The maximum width of an excerpt in characters. Longer lines are truncated, since a file may have no line
/// breaks at all.
const MAX_WIDTH: usize = 100;

/// A line of a file, with the part that has the error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excerpt {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    text: String,
    /// The number of characters before the marked part, whose length is `marked`.
    before: usize,
    marked: usize,
}

impl Excerpt {
    /// The line in which `span` (in bytes) begins. A longer span is marked to the end of the line.
    pub fn of(text: &str, span: Range<usize>) -> Self {
        let start = text.floor_char_boundary(span.start);
        let head = &text[..start];
        let begin = head.rfind('\n').map_or(0, |at| at + 1);
        let rest = &text[begin..];
        let whole = rest.split('\n').next().unwrap_or(rest).trim_end_matches('\r');
        let column = text[begin..start].chars().count();
        let end = text.floor_char_boundary(span.end.max(start)).min(begin + whole.len());
        let marked = if end > start { text[start..end].chars().count() } else { 1 };
        // A long line is cut so that the marked part is about in the middle.
        let skip = if column + 20 < MAX_WIDTH { 0 } else { column - MAX_WIDTH / 2 };
        let shown: String = whole.chars().skip(skip).take(MAX_WIDTH).collect();
        // Tabs would shift the mark, and control characters could control the terminal.
        let shown = printable(&shown).into_owned();
        let before = column - skip;
        let marked = marked.min(shown.chars().count().saturating_sub(before)).max(1);
        Excerpt { line: head.matches('\n').count() + 1, column: column + 1, text: shown, before, marked }
    }
}

impl fmt::Display for Excerpt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.line.to_string();
        let margin = " ".repeat(number.len());
        writeln!(f, "{}", format!(" {number} | {}", self.text).trim_end())?;
        write!(f, " {margin} | {}{}", " ".repeat(self.before), "^".repeat(self.marked))
    }
}
