//! Series selectors in Prometheus syntax, such as `http_requests_total{code=~"5.."}`. Applications expose
//! their series in the same syntax, so one parser handles both.

use regex_syntax::ast::parse::Parser;

/// Matches series by their metric and their labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    pub metric: String,
    /// A series must satisfy all of these matchers.
    pub labels: Vec<LabelMatcher>,
}

/// A condition on one label of a series, such as `code=~"5.."`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelMatcher {
    pub label: String,
    pub op: MatchOp,
    /// A value, or a regular expression that must match a whole value.
    pub value: String,
}

/// The operator of a label matcher: `=`, `!=`, `=~` or `!~`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MatchOp {
    Equal,
    NotEqual,
    Matches,
    NotMatches,
}

/// Longer operators come first, so that `=~` is not parsed as `=`.
const OPS: [(&str, MatchOp); 4] =
    [("=~", MatchOp::Matches), ("!~", MatchOp::NotMatches), ("!=", MatchOp::NotEqual), ("=", MatchOp::Equal)];

/// A syntax error. Its text is the rest of a sentence whose subject is the selector.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadSelector {
    #[error("must begin with the name of a metric")]
    NoMetric,
    #[error("must have names of labels between `{{` and `}}`")]
    NoLabel,
    #[error("must have =, !=, =~ or !~ after `{0}`")]
    NoOperator(String),
    #[error("must have a value in quotes for `{0}`")]
    NoValue(String),
    #[error("must have `,` or `}}` after the value of `{0}`")]
    NoSeparator(String),
    #[error("has an invalid regular expression for `{label}`: `{value}`")]
    Regex { label: String, value: String },
    #[error("must end before `{0}`")]
    Trailing(String),
}

impl Selector {
    /// Parses a user's selector and validates its regular expressions.
    pub fn parse(text: &str) -> Result<Selector, BadSelector> {
        let (selector, rest) = Selector::read(text.trim())?;
        if !rest.trim().is_empty() {
            return Err(BadSelector::Trailing(rest.trim().into()));
        }
        for LabelMatcher { label, op, value } in &selector.labels {
            // Check only the syntax. The size of a compiled expression depends on the library version, and
            // all voters must accept the same documents. Resolving Unicode classes would also add
            // milliseconds to each ledger change.
            if matches!(op, MatchOp::Matches | MatchOp::NotMatches) && Parser::new().parse(value).is_err() {
                return Err(BadSelector::Regex { label: label.clone(), value: value.clone() });
            }
        }
        Ok(selector)
    }

    /// Parses a selector or a series at the start of `text`, and returns it with the remaining text.
    pub fn read(text: &str) -> Result<(Selector, &str), BadSelector> {
        let (metric, rest) = name(text);
        if metric.is_empty() {
            return Err(BadSelector::NoMetric);
        }
        let mut selector = Selector { metric: metric.to_string(), labels: Vec::new() };
        let Some(mut inner) = rest.trim_start().strip_prefix('{') else { return Ok((selector, rest)) };
        loop {
            inner = inner.trim_start();
            if let Some(rest) = inner.strip_prefix('}') {
                return Ok((selector, rest));
            }
            let (label, rest) = name(inner);
            if label.is_empty() {
                return Err(BadSelector::NoLabel);
            }
            let rest = rest.trim_start();
            let found = OPS.iter().find_map(|(sign, op)| Some((*op, rest.strip_prefix(sign)?)));
            let (op, rest) = found.ok_or_else(|| BadSelector::NoOperator(label.into()))?;
            let (value, rest) =
                quoted(rest.trim_start()).ok_or_else(|| BadSelector::NoValue(label.into()))?;
            selector.labels.push(LabelMatcher { label: label.to_string(), op, value });
            let rest = rest.trim_start();
            inner = match rest.strip_prefix(',') {
                Some(rest) => rest,
                None if rest.starts_with('}') => rest,
                None => return Err(BadSelector::NoSeparator(label.into())),
            };
        }
    }
}

/// Splits `text` into its leading name, which may be empty, and the rest.
fn name(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':').unwrap_or(text.len());
    if text.starts_with(|c: char| c.is_ascii_digit()) { ("", text) } else { text.split_at(end) }
}

/// Parses a quoted string and returns it with the remaining text. A backslash escapes only quotes, `n` and
/// itself. Other backslashes are preserved, because they belong to a regular expression.
fn quoted(text: &str) -> Option<(String, &str)> {
    let quote = text.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    let mut value = String::new();
    let mut chars = text[1..].chars();
    loop {
        match chars.next()? {
            c if c == quote => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => value.push('\n'),
                c @ ('"' | '\'' | '\\') => value.push(c),
                c => value.extend(['\\', c]),
            },
            c => value.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn matchers(text: &str) -> Vec<(String, MatchOp, String)> {
        let selector = Selector::parse(text).unwrap();
        selector.labels.into_iter().map(|m| (m.label, m.op, m.value)).collect()
    }

    #[test]
    fn selectors_are_read_as_prometheus_reads_them() {
        let all = matchers(r#"a:b { code =~ "5..", path!='/a}"', x!~"\\d+|\.", y="\"\\",} "#);
        let wanted = [
            ("code", MatchOp::Matches, "5.."),
            ("path", MatchOp::NotEqual, "/a}\""),
            ("x", MatchOp::NotMatches, r"\d+|\."),
            ("y", MatchOp::Equal, "\"\\"),
        ];
        assert_eq!(all, wanted.map(|(label, op, value)| (label.to_string(), op, value.to_string())));
        assert_eq!((matchers("up"), matchers("up{}")), (Vec::new(), Vec::new()));
    }

    #[test]
    fn classes_of_unicode_are_not_resolved() {
        assert!(Selector::parse(r#"a{b=~"\p{NoSuchClass}"}"#).is_ok());
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (text, why) in [
            ("", "must begin with the name of a metric"),
            ("5xx", "must begin with the name of a metric"),
            ("{code=\"5\"}", "must begin with the name of a metric"),
            ("a{code}", "must have =, !=, =~ or !~ after `code`"),
            ("a{code=5}", "must have a value in quotes for `code`"),
            ("a{code=\"5}", "must have a value in quotes for `code`"),
            ("a{code=\"5\" x=\"1\"}", "must have `,` or `}` after the value of `code`"),
            ("a{code=\"5\"", "must have `,` or `}` after the value of `code`"),
            ("a{,}", "must have names of labels between `{` and `}`"),
            ("a{code=~\"(5\"}", "has an invalid regular expression for `code`: `(5`"),
            ("a / b", "must end before `/ b`"),
        ] {
            assert_eq!(Selector::parse(text).unwrap_err().to_string(), why, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in any::<String>(), near in r#"[a-c]\{([ab]=~?["'][\\"'ab,}=]{0,5}["'],?){0,3}\}?.{0,3}"#) {
            for text in [text, near] {
                let _ = Selector::parse(&text);
            }
        }
    }
}
