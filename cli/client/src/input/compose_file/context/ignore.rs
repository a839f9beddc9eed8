//! `.dockerignore`. Libraries for globs differ from Docker in `**` and `{}`, so this translates patterns into regular
//! expressions in the same way as Docker's `patternmatcher`.

use std::io;

use oci_image::pack::normalize_path;
use regex::RegexSet;

const WILDCARDS: [char; 4] = ['*', '?', '[', '\\'];

/// The rules of one file.
pub(super) struct Ignored {
    rules: Vec<Rule>,
    /// One expression for each rule, which also matches everything below a matching directory.
    expressions: RegexSet,
}

struct Rule {
    pattern: String,
    is_exception: bool,
}

impl Ignored {
    pub(super) fn parse(text: &str) -> io::Result<Ignored> {
        let mut rules = Vec::new();
        for line in text.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#')) {
            let exception = line.trim().strip_prefix('!');
            let written = exception.unwrap_or(line).trim();
            if !written.starts_with("../") {
                rules.push(Rule { pattern: normalize_path(written), is_exception: exception.is_some() });
            }
        }
        rules.retain(|rule| !rule.pattern.is_empty());
        let expressions = RegexSet::new(rules.iter().map(|rule| expression(&rule.pattern)))
            .map_err(|why| io::Error::other(format!("a pattern is not valid: {why}")))?;
        Ok(Ignored { rules, expressions })
    }

    /// Whether a path is left out. The last rule that matches decides.
    pub(super) fn matches(&self, name: &str) -> bool {
        self.expressions.matches(name).into_iter().max().is_some_and(|last| !self.rules[last].is_exception)
    }

    /// Whether an ignored directory must be searched all the same.
    pub(super) fn may_have_exceptions(&self, directory: &str) -> bool {
        let prefix = format!("{directory}/");
        let last = self.expressions.matches(directory).into_iter().max().unwrap_or(0);
        self.rules.iter().skip(last).filter(|rule| rule.is_exception).any(|rule| {
            let literal = rule.pattern.split(WILDCARDS).next().unwrap_or_default();
            let is_deeper = rule.pattern.contains("**")
                || rule.pattern.matches('/').count() >= prefix.matches('/').count();
            is_deeper && (literal.starts_with(&prefix) || prefix.starts_with(literal))
        })
    }
}

fn expression(pattern: &str) -> String {
    let mut text = String::new();
    let mut rest = pattern;
    // Only before a plain name does a leading `**` match a part of a name.
    if let Some(suffix) = pattern.strip_prefix("**")
        && !suffix.contains(WILDCARDS)
        && !suffix.starts_with('/')
    {
        text.push_str(".*");
        rest = suffix;
    }
    let mut chars = rest.chars().peekable();
    while let Some(next) = chars.next() {
        match next {
            '*' if chars.next_if_eq(&'*').is_some() => {
                chars.next_if_eq(&'/');
                text.push_str(if chars.peek().is_none() { ".*" } else { "(?:.*/)?" });
            }
            '*' => text.push_str("[^/]*"),
            '?' => text.push_str("[^/]"),
            '^' if text.ends_with('[') => text.push(next),
            '[' | ']' | '-' => text.push(next),
            '\\' => text.push_str(&regex::escape(&chars.next().unwrap_or(next).to_string())),
            other => text.push_str(&regex::escape(&other.to_string())),
        }
    }
    format!("(?s)^{text}(?:/.*)?$")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_to_docker() {
        for (rules, ignored, kept) in [
            ("*.md", "a.md", "docs/a.md"),
            ("**/*.md", "docs/a.md", "a.mdx"),
            ("**/a", "a/b", "ba"),
            ("**.go", "a/b.go", "ago"),
            ("a/**", "a/b/c", "a"),
            ("a/**/c", "a/c", "a/bc"),
            ("\u{feff} /a/./b/ \r\n", "a/b/c", "c/a/b"),
            ("#a\n #b", "#b", "#a"),
            ("a?[^b-d]", "axe", "axc"),
            ("{a,b}+\\*", "{a,b}+*", "a"),
            ("*.md\n! R*.md\nRx.md", "Rx.md", "R.md"),
            (".\n../b\na", "a", "b"),
        ] {
            let parsed = Ignored::parse(rules).unwrap();
            assert!(parsed.matches(ignored) && !parsed.matches(kept), "{rules}");
        }
        assert!(Ignored::parse("[a").is_err());
    }

    #[test]
    fn an_ignored_directory_is_searched_only_if_an_exception_can_match_in_it() {
        let parsed = Ignored::parse("*\n!*.md\n!src/*/main").unwrap();
        assert_eq!(
            ["src", "src/a", "data"].map(|name| parsed.may_have_exceptions(name)),
            [true, true, false]
        );
    }
}
