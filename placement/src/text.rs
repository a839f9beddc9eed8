//! Texts of a limited size.

use alloc::string::String;

/// Truncates a text to `most` bytes, with `…` at the end.
pub fn truncate(mut text: String, most: usize) -> String {
    if text.len() > most {
        let end = (0..=most).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
        text.push('…');
        text.shrink_to_fit();
    }
    text
}
