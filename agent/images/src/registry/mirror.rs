//! Parses the address of a mirror in the agent's configuration.

use std::str::FromStr;

use reqwest::Url;
use serde_with::DeserializeFromStr;

/// A registry that has the images of another one, for instance as a pull-through cache: `[http://|https://]HOST[:PORT][/PATH]`.
#[derive(Debug, Clone, PartialEq, Eq, DeserializeFromStr)]
pub struct Mirror {
    /// The mirror's `host[:port]`.
    pub(super) host: String,
    /// Whether the address selects plain HTTP. Without a scheme, the mirror is treated like a registry at
    /// that host.
    pub(super) plain_http: Option<bool>,
    /// The path that is prepended to each repository name. It is empty or ends with a slash.
    pub(super) prefix: String,
}

/// The error for a string that is not a valid mirror address.
#[derive(Debug, thiserror::Error)]
#[error(
    "this is not the address of a mirror: write HOST[:PORT][/PATH], with http:// before it if it has no TLS; \
     for its password use `covey image login`"
)]
pub struct InvalidMirror;

impl FromStr for Mirror {
    type Err = InvalidMirror;

    fn from_str(text: &str) -> Result<Mirror, InvalidMirror> {
        let (plain_http, rest) = match text.split_once("://") {
            None => (None, text),
            Some(("http", rest)) => (Some(true), rest),
            Some(("https", rest)) => (Some(false), rest),
            Some(_) => return Err(InvalidMirror),
        };
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = rest.chars().all(|c| c.is_ascii_alphanumeric() || "./:-_[]".contains(c));
        if !is_plain || Url::parse(&format!("https://{host}")).is_err() {
            return Err(InvalidMirror);
        }
        let prefix = path.split('/').filter(|part| !part.is_empty()).flat_map(|part| [part, "/"]).collect();
        Ok(Mirror { host: host.to_string(), plain_http, prefix })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_have_a_scheme_and_a_path() {
        for (text, host, plain_http, prefix) in [
            ("m.example.org", "m.example.org", None, ""),
            ("https://m.example.org/", "m.example.org", Some(false), ""),
            ("http://10.0.0.5:5000", "10.0.0.5:5000", Some(true), ""),
            ("[fd00::1]:5000/proxy/hub/", "[fd00::1]:5000", None, "proxy/hub/"),
        ] {
            let wanted = Mirror { host: host.into(), plain_http, prefix: prefix.into() };
            assert_eq!(text.parse::<Mirror>().ok(), Some(wanted));
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "/hub", "http://", "ftp://m", "m:port", "m:99999", "a b", "ann:secret@m", "m/?x"] {
            assert!(text.parse::<Mirror>().is_err(), "{text}");
        }
    }
}
