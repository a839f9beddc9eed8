//! Text helpers for truncating strings, formatting numbers and suggesting similar words.

use std::borrow::Borrow;

/// Truncates a text to `most` bytes, with `…` at the end.
pub fn truncate(mut text: String, most: usize) -> String {
    if text.len() > most {
        text.truncate(text.floor_char_boundary(most));
        text.push('…');
        text.shrink_to_fit();
    }
    text
}

/// Formats a count with its noun, as in `1 task` or `2 tasks`.
pub fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    if count == "1" { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

const MAX_LISTED_NAMES: usize = 12;

/// Formats names as `a, b and c`, truncating long lists.
pub fn list<S: Borrow<str>>(names: &[S]) -> String {
    match names {
        [] => "nobody".to_owned(),
        [one] => one.borrow().to_owned(),
        _ if names.len() > MAX_LISTED_NAMES + 1 => {
            format!("{} and {} more", names[..MAX_LISTED_NAMES].join(", "), names.len() - MAX_LISTED_NAMES)
        }
        [head @ .., last] => format!("{} and {}", head.join(", "), last.borrow()),
    }
}

/// Bytes as lower-case hex digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Formats thousandths as a decimal without trailing zeros, as in `0.25` or `3`.
pub fn thousandths(number: u64) -> String {
    let text = format!("{}.{:03}", number / 1000, number % 1000);
    text.trim_end_matches('0').trim_end_matches('.').into()
}

/// The most similar word of `known`, if the edit distance is at most two and less than half of its length.
pub fn nearest<'k>(word: &str, known: &[&'k str]) -> Option<&'k str> {
    let alike = known.iter().filter(|name| name.len().abs_diff(word.len()) <= 2);
    let near = alike.map(|name| (strsim::osa_distance(word, name), *name)).min()?;
    (near.0 <= 2 && near.0 * 2 < near.1.len().max(3)).then_some(near.1)
}

/// Quotes a word for a POSIX shell, if it needs that.
pub fn shell_word(word: &str) -> String {
    if word.chars().all(|c| c.is_ascii_alphanumeric() || "=./:@_-+".contains(c)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::list;

    #[test]
    fn lists_are_sentences() {
        assert_eq!(list(&["a", "b", "c"]), "a, b and c");
        assert_eq!(list(&["a"]), "a");
    }
}
