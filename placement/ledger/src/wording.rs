//! Helpers for the reasons of rejections and their messages.

use model::util::text::shell_word;
use model::{error::MAX_REFUSAL_BYTES, ids::Version, util::text::truncate};

/// Copies as much of an unchecked input as a message can show. This bounds the size of stored reasons.
pub(crate) fn excerpt(input: &str) -> String {
    truncate(input.into(), MAX_REFUSAL_BYTES)
}

/// Joins arguments for a command in a hint. An admin may paste it, and a right can contain any path that a user has chosen.
pub(crate) fn shell_words<'a>(words: impl IntoIterator<Item = &'a String>, separator: &str) -> String {
    words.into_iter().map(|word| shell_word(word)).collect::<Vec<_>>().join(separator)
}

/// Shows a version in a message: its number, and its cell generation if that differs from the other version's.
pub(crate) fn format_version(version: Version, beside: Version) -> String {
    if version.cell == beside.cell {
        version.number.to_string()
    } else {
        format!("{} of cell generation {}", version.number, version.cell)
    }
}
