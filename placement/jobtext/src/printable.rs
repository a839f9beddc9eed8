//! Makes texts safe for a terminal.

use std::borrow::Cow;

/// Replaces control characters. Texts that come from other users must not control the terminal.
pub fn printable(text: &str) -> Cow<'_, str> {
    if text.chars().any(char::is_control) {
        let visible = |c: char| if c == '\n' || c == '\t' { ' ' } else { '\u{fffd}' };
        Cow::Owned(text.chars().map(|c| if c.is_control() { visible(c) } else { c }).collect())
    } else {
        Cow::Borrowed(text)
    }
}
