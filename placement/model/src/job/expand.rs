//! Expansion of `${VAR}` in a task's command and environment.

use std::collections::BTreeMap;

use super::{document::MAX_ARGUMENT_BYTES, name};

/// The reason why the variables in a string cannot be expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadExpansion {
    #[error("a lone `$` in `{text}`: write $$ for a dollar, ${{NAME}} for a variable")]
    LoneDollar { text: String },
    #[error("`${{` without `}}` in `{text}`")]
    Unclosed { text: String },
    #[error("`${{{name}}}`: `{name}` is not the name of a variable (letters, digits, _ and .)")]
    Name { name: String },
    #[error("`${{{name}}}`: there is no variable `{name}` in the task's environment")]
    Unknown { name: String },
    /// The message quotes nothing, because it becomes the task's reason, which all users see.
    #[error(
        "a value becomes longer than {MAX_ARGUMENT_BYTES} bytes, the most that Linux passes in one argument or variable"
    )]
    TooLong,
}

enum Piece<'a> {
    Text(&'a str),
    Variable(&'a str),
}

/// Expands the variables in `text`; `$$` becomes a dollar sign. Values are not expanded again. The result is limited, since a
/// short text can name a long variable many times.
pub fn expand(text: &str, variables: &BTreeMap<String, String>) -> Result<String, BadExpansion> {
    let mut out = String::with_capacity(text.len());
    for piece in pieces(text)? {
        let piece = match piece {
            Piece::Text(text) => text,
            Piece::Variable(name) => {
                variables.get(name).ok_or_else(|| BadExpansion::Unknown { name: name.to_string() })?
            }
        };
        if out.len() + piece.len() > MAX_ARGUMENT_BYTES {
            return Err(BadExpansion::TooLong);
        }
        out.push_str(piece);
    }
    Ok(out)
}

/// The names of the variables that `text` needs, in order.
pub fn variables(text: &str) -> Result<Vec<&str>, BadExpansion> {
    let names = pieces(text)?.into_iter().filter_map(|piece| match piece {
        Piece::Variable(name) => Some(name),
        Piece::Text(_) => None,
    });
    Ok(names.collect())
}

/// Returns the length of `text` without its variables, in bytes. This is a lower bound for the expanded
/// length.
pub(crate) fn min_length(text: &str) -> usize {
    let text_length = |piece: &Piece<'_>| if let Piece::Text(text) = piece { text.len() } else { 0 };
    pieces(text).map_or(text.len(), |pieces| pieces.iter().map(text_length).sum())
}

fn pieces(text: &str) -> Result<Vec<Piece<'_>>, BadExpansion> {
    let mut out = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        out.push(Piece::Text(before));
        if let Some(tail) = after.strip_prefix('$') {
            out.push(Piece::Text("$"));
            rest = tail;
        } else if let Some(tail) = after.strip_prefix('{') {
            let (name, tail) =
                tail.split_once('}').ok_or_else(|| BadExpansion::Unclosed { text: text.to_string() })?;
            if !name::is_reference(name) {
                return Err(BadExpansion::Name { name: name.to_string() });
            }
            out.push(Piece::Variable(name));
            rest = tail;
        } else {
            return Err(BadExpansion::LoneDollar { text: text.to_string() });
        }
    }
    out.push(Piece::Text(rest));
    Ok(out)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;
    use proptest::prelude::*;

    fn some() -> BTreeMap<String, String> {
        [("A", "1"), ("PORT_http", "20001"), ("COST", "$$5 ${A}"), ("node.name", "n1")]
            .map(|(k, v)| (k.to_string(), v.to_string()))
            .into()
    }

    #[test]
    fn variables_are_filled_in_once() {
        assert_eq!(expand(":${PORT_http}${A}", &some()).unwrap(), ":200011");
        assert_eq!(expand("$$${A}$$", &some()).unwrap(), "$1$");
        assert_eq!(expand("${COST}", &some()).unwrap(), "$$5 ${A}");
        assert_eq!(expand("${node.name}", &some()).unwrap(), "n1");
        assert_eq!(variables("${B}$${C}${A}").unwrap(), vec!["B", "A"]);
    }

    #[test]
    fn what_is_wrong_is_named() {
        let error = |text: &str| expand(text, &some()).unwrap_err().to_string();
        assert_eq!(error("a$b"), "a lone `$` in `a$b`: write $$ for a dollar, ${NAME} for a variable");
        assert_eq!(error("${A"), "`${` without `}` in `${A`");
        assert_eq!(
            error("${A-x}"),
            "`${A-x}`: `A-x` is not the name of a variable (letters, digits, _ and .)"
        );
        assert_eq!(error("${B}"), "`${B}`: there is no variable `B` in the task's environment");
    }

    #[test]
    fn the_result_is_no_longer_than_an_argument_may_be() {
        let variables = [("A".to_string(), "x".repeat(1000))].into();
        assert_eq!(expand(&"${A}".repeat(131), &variables).unwrap().len(), 131_000);
        let error = expand(&"${A}".repeat(132), &variables).unwrap_err().to_string();
        assert!(error.starts_with("a value becomes longer than 131071 bytes"), "{error}");
        assert_eq!(min_length("a$$b${A}"), 3);
    }

    proptest! {
        #[test]
        fn a_quoted_text_is_itself(text in any::<String>()) {
            prop_assert_eq!(expand(&text.replace('$', "$$"), &some()).unwrap(), text.clone());
            let _ = expand(&text, &some());
            let _ = expand(&format!("${text}"), &some());
        }
    }
}
