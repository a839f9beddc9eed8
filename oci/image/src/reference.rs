//! Image references: `name[:tag][@digest]`.
//!
//! The grammar is that of the distribution specification. References are normalised as by Docker, but to the short
//! form: `docker.io/library/hello:1` becomes `hello:1`. A missing tag becomes `latest`.

use std::fmt;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};

use crate::digest::{self, Digest};

/// The tag of a reference that has none.
pub const DEFAULT_TAG: &str = "latest";
/// Prefix of the names of images that were built from a local file.
const BUILT_HERE_PREFIX: &str = "file/";
/// Maximum length of a name in bytes, as in registries.
const MAX_NAME_BYTES: usize = 255;
/// Maximum length of a tag in bytes, by the distribution specification.
const MAX_TAG_BYTES: usize = 128;

/// A name with a tag, a digest or both. With both, the digest identifies the image.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct Reference {
    name: String,
    tag: Option<String>,
    digest: Option<Digest>,
}

/// The text is not a valid image reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("image reference is empty: expected name[:tag][@sha256:…]")]
    Empty,
    #[error("image reference {text:?}: the name is longer than {MAX_NAME_BYTES} bytes")]
    LongName { text: String },
    #[error(
        "image reference {text:?}: {component:?} is not a name component (lower-case letters and digits, \
         separated by one of . _ __ -)"
    )]
    Component { text: String, component: String },
    #[error("image reference {text:?}: {host:?} is not a registry's host[:port]")]
    Host { text: String, host: String },
    #[error(
        "image reference {text:?}: {tag:?} is not a tag (letters, digits, _ . -; at most {MAX_TAG_BYTES}, not starting with . or -)"
    )]
    Tag { text: String, tag: String },
    #[error("image reference {text:?}: {source}")]
    Digest { text: String, source: digest::ParseError },
}

impl Reference {
    /// The name without tag and digest, e.g. `registry:5000/team/web`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The tag; `None` only if the reference has a digest instead.
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    pub fn digest(&self) -> Option<&Digest> {
        self.digest.as_ref()
    }

    /// The registry's `host[:port]`, if the name begins with one.
    pub fn registry(&self) -> Option<&str> {
        let (host, _) = self.name.split_once('/')?;
        is_registry(host).then_some(host)
    }

    /// The name without the registry: `team/web`.
    pub fn repository(&self) -> &str {
        self.name.split_once('/').filter(|(host, _)| is_registry(host)).map_or(&self.name, |(_, rest)| rest)
    }

    /// The same name with a digest.
    pub fn with_digest(&self, digest: Digest) -> Reference {
        Reference { digest: Some(digest), ..self.clone() }
    }

    /// Whether the image was built from a local file (see `binary`): no registry has it.
    pub fn is_built_here(&self) -> bool {
        self.name.starts_with(BUILT_HERE_PREFIX)
    }

    /// A name for an image that is built from a local file. Both parts must have only valid characters.
    pub(crate) fn built_here(name: &str, tag: &str) -> Reference {
        Reference { name: format!("{BUILT_HERE_PREFIX}{name}"), tag: Some(tag.to_owned()), digest: None }
    }

    /// `name:tag` without the digest: the key in the store.
    pub(crate) fn tagged(&self) -> Reference {
        let tag = self.tag.clone().unwrap_or_else(|| DEFAULT_TAG.into());
        Reference { name: self.name.clone(), tag: Some(tag), digest: None }
    }
}

impl FromStr for Reference {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if text.is_empty() {
            return Err(ParseError::Empty);
        }
        let (rest, digest) = text.split_once('@').map_or((text, None), |(rest, digest)| (rest, Some(digest)));
        let digest = digest.map(Digest::from_str).transpose();
        let digest = digest.map_err(|source| ParseError::Digest { text: text.into(), source })?;
        // A colon before the last slash precedes a port.
        let (name, tag) = match rest.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
            _ => (rest, None),
        };
        // Docker's default registry is omitted, so that both spellings are equal.
        let name =
            name.strip_prefix("docker.io/library/").or(name.strip_prefix("docker.io/")).unwrap_or(name);
        check_name(text, name)?;
        if let Some(tag) = tag.filter(|tag| !is_tag(tag)) {
            return Err(ParseError::Tag { text: text.into(), tag: tag.into() });
        }
        let tag = tag.or(digest.is_none().then_some(DEFAULT_TAG)).map(str::to_owned);
        Ok(Self { name: name.into(), tag, digest })
    }
}

fn check_name(text: &str, name: &str) -> Result<(), ParseError> {
    if name.len() > MAX_NAME_BYTES {
        return Err(ParseError::LongName { text: text.into() });
    }
    let mut path = name;
    if let Some((host, rest)) = name.split_once('/')
        && is_registry(host)
    {
        if !is_host(host) {
            return Err(ParseError::Host { text: text.into(), host: host.into() });
        }
        path = rest;
    }
    match path.split('/').find(|component| !is_component(component)) {
        Some(component) => Err(ParseError::Component { text: text.into(), component: component.into() }),
        None => Ok(()),
    }
}

/// The first component is a host if it has a dot or a port, or is `localhost`.
fn is_registry(first: &str) -> bool {
    first.contains(['.', ':']) || first == "localhost"
}

fn is_host(host: &str) -> bool {
    let (host, port) = host.split_once(':').map_or((host, None), |(host, port)| (host, Some(port)));
    let allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let label = |text: &str| !text.is_empty() && text.trim_matches('-') == text && text.chars().all(allowed);
    host.split('.').all(label) && port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0))
}

fn is_component(component: &str) -> bool {
    let alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.chars().all(|c| c == '-');
    component.starts_with(alphanumeric)
        && component.ends_with(alphanumeric)
        && component.split(alphanumeric).all(is_separator)
}

fn is_tag(tag: &str) -> bool {
    (1..=MAX_TAG_BYTES).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'))
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const D: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn parts() {
        let parsed = |text: &str| {
            let r: Reference = text.parse().unwrap();
            assert_eq!(r.to_string().parse::<Reference>().unwrap(), r, "reads what it writes");
            (r.name().to_owned(), r.tag().map(str::to_owned), r.digest().copied())
        };
        let tag = |tag: &str| Some(tag.to_owned());
        assert_eq!(parsed("hello:1"), ("hello".into(), tag("1"), None));
        assert_eq!(parsed("hello"), ("hello".into(), tag("latest"), None));
        assert_eq!(parsed("docker.io/library/hello:1"), parsed("hello:1"));
        assert_eq!(parsed("docker.io/team/hello:1"), parsed("team/hello:1"));
        assert_eq!(parsed("localhost:5000/a/b"), ("localhost:5000/a/b".into(), tag("latest"), None));
        assert_eq!(
            parsed("r.example.org/a__b/c-d:v1.2"),
            ("r.example.org/a__b/c-d".into(), tag("v1.2"), None)
        );
        let digest = D.parse().unwrap();
        assert_eq!(parsed(&format!("web@{D}")), ("web".into(), None, Some(digest)));
        assert_eq!(parsed(&format!("web:2@{D}")), ("web".into(), tag("2"), Some(digest)));
    }

    #[test]
    fn what_is_refused_and_why() {
        for (text, why) in [
            ("", "image reference is empty: expected name[:tag][@sha256:…]"),
            ("Hello:1", "\"Hello\" is not a name component"),
            ("a//b", "\"\" is not a name component"),
            ("a/../b", "\"..\" is not a name component"),
            ("/a", "\"\" is not a name component"),
            ("a..b", "\"a..b\" is not a name component"),
            ("hello:", "\"\" is not a tag"),
            ("hello:-x", "\"-x\" is not a tag"),
            ("host:99999/a", "\"host:99999\" is not a registry's host[:port]"),
            ("-.x/a", "\"-.x\" is not a registry's host[:port]"),
            ("web@sha256:12", "is not 64 lower-case hex digits after sha256:"),
            ("web@12", "digest \"12\" has no algorithm"),
        ] {
            let error = text.parse::<Reference>().unwrap_err().to_string();
            assert!(error.contains(why), "{text:?}: {error}");
        }
    }
}
