//! Syntax of names.

/// A DNS label: a lower-case letter, then lower-case letters, digits and `-`, not ending with `-`, at most 63
/// characters.
pub fn is_label(text: &str) -> bool {
    text.len() <= 63
        && text.starts_with(|c: char| c.is_ascii_lowercase())
        && !text.ends_with('-')
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

/// The name of a node or a cell, like a host name: a letter, then letters, digits and `-`, not ending with `-`, at most
/// 63 characters. Names that differ only in case are equal.
pub fn is_node(text: &str) -> bool {
    is_label(&text.to_ascii_lowercase())
}

/// The name of an environment variable. The kernel and C programs allow everything but `=` and NUL.
pub(crate) fn is_variable(text: &str) -> bool {
    !text.is_empty() && !text.contains(['=', '\0'])
}

/// The name of a variable that `${NAME}` can refer to: letters, digits, `_` and `.`, not starting with a digit. Shells use
/// the other characters as operators (`${A:-b}`, `${A-b}`), which covey does not have.
pub(crate) fn is_reference(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'.')
}

/// The name of a port, which becomes the variable `PORT_name`: a letter, then letters, digits and `_`, at most 63
/// characters.
pub(crate) fn is_port(text: &str) -> bool {
    text.len() <= 63
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

/// Letters, digits and `.`, `_`, `-`, at most 253 characters.
pub(crate) fn is_plain(text: &str) -> bool {
    (1..=253).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

/// The key or value of a node's label: letters, digits and `.`, `_`, `-`, `/`, `:`, `+`, at most 253 characters.
pub fn is_node_label(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-/:+".contains(&b))
}
