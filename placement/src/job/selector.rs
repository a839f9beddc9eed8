//! Selectors of series, in Prometheus' syntax: `http_requests_total{code=~"5.."}`. Applications write the series themselves in the
//! same way, so one parser reads both.

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use regex_syntax::ast::parse::Parser;

/// Matches series by their metric and their labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    pub metric: String,
    /// All of them must match.
    pub labels: Vec<LabelMatcher>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelMatcher {
    pub label: String,
    pub op: MatchOp,
    /// A value, or a regular expression that must match a whole value.
    pub value: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MatchOp {
    Equal,
    NotEqual,
    Matches,
    NotMatches,
}

/// The longer signs first.
const OPS: [(&str, MatchOp); 4] =
    [("=~", MatchOp::Matches), ("!~", MatchOp::NotMatches), ("!=", MatchOp::NotEqual), ("=", MatchOp::Equal)];

impl Selector {
    /// Parses a selector that a user wrote, regular expressions included.
    ///
    /// # Errors
    /// What is wrong: the end of a sentence that begins with the selector.
    pub fn parse(text: &str) -> Result<Selector, String> {
        let (selector, rest) = Selector::read(text.trim())?;
        if !rest.trim().is_empty() {
            return Err(format!("must end before `{}`", rest.trim()));
        }
        for LabelMatcher { label, op, value } in &selector.labels {
            // Only the syntax: whether a compiled expression is too large differs between versions of the library, and all voters
            // must accept the same documents. And classes of Unicode take milliseconds to resolve, in each change of the ledger.
            if matches!(op, MatchOp::Matches | MatchOp::NotMatches) && Parser::new().parse(value).is_err() {
                return Err(format!("has no regular expression for `{label}`: `{value}`"));
            }
        }
        Ok(selector)
    }

    /// Reads a selector or a series at the beginning of `text`, and returns what follows.
    ///
    /// # Errors
    /// As for `parse`.
    pub fn read(text: &str) -> Result<(Selector, &str), String> {
        let (metric, rest) = name(text);
        if metric.is_empty() {
            return Err("must begin with the name of a metric".to_string());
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
                return Err("must have names of labels between `{` and `}`".to_string());
            }
            let rest = rest.trim_start();
            let found = OPS.iter().find_map(|(sign, op)| Some((*op, rest.strip_prefix(sign)?)));
            let (op, rest) = found.ok_or_else(|| format!("must have =, !=, =~ or !~ after `{label}`"))?;
            let (value, rest) = quoted(rest.trim_start())
                .ok_or_else(|| format!("must have a value in quotes for `{label}`"))?;
            selector.labels.push(LabelMatcher { label: label.to_string(), op, value });
            let rest = rest.trim_start();
            inner = match rest.strip_prefix(',') {
                Some(rest) => rest,
                None if rest.starts_with('}') => rest,
                None => return Err(format!("must have `,` or `}}` after the value of `{label}`")),
            };
        }
    }
}

/// Splits a text after the name with which it begins. Without one, the name is empty.
fn name(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':').unwrap_or(text.len());
    if text.starts_with(|c: char| c.is_ascii_digit()) { ("", text) } else { text.split_at(end) }
}

/// Reads a text in quotes, and returns what follows. Before other characters than quotes, `n` and itself, a backslash stays: it
/// belongs to a regular expression.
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
            ("a{code=~\"(5\"}", "has no regular expression for `code`: `(5`"),
            ("a / b", "must end before `/ b`"),
        ] {
            assert_eq!(Selector::parse(text).unwrap_err(), why, "{text}");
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
