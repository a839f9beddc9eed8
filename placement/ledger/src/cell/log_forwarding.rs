//! Where the nodes send the logs of their tasks.

use model::error::Refusal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Ledger, SecretKey};

/// The receiver of the cell's logs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogForwarding {
    pub url: String,
    /// The secret that holds the HTTP headers for the receiver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers: Option<SecretKey>,
    /// When forwarding was turned on, in milliseconds since 1970. Earlier output is not sent.
    pub since_ms: u64,
}

/// The settings for forwarding logs. In a change, an absent value is kept and an empty value is removed.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LogSettings {
    /// The URL of a receiver for OTLP over HTTP.
    pub logs: Option<String>,
    /// The secret that holds the HTTP headers for the receiver, as `OWNER/NAME`.
    pub logs_headers: Option<String>,
}

impl LogSettings {
    /// Describes the URLs that [`LogSettings::is_url`] accepts.
    pub const URL_RULE: &'static str = "logs must be a URL such as https://logs.example.org/v1/logs, without a \
        password or a query. All users can see the URL, so put credentials into the secret that logs-headers names";

    /// Whether `text` is an HTTP URL without the parts that usually carry credentials.
    pub fn is_url(text: &str) -> bool {
        let rest = text.strip_prefix("https://").or(text.strip_prefix("http://")).unwrap_or_default();
        rest.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
            && rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"@?#".contains(&byte))
    }
}

impl Ledger {
    /// Returns the receiver that results from `change`.
    pub(crate) fn changed_log_forwarding(
        &self,
        change: &LogSettings,
        now_ms: u64,
    ) -> Result<Option<LogForwarding>, Refusal> {
        let old = self.settings.log_forwarding.as_ref();
        let url = change.logs.as_deref().or(old.map(|old| old.url.as_str())).unwrap_or_default();
        let headers = match change.logs_headers.as_deref() {
            // One receiver's credentials must not reach another receiver by accident.
            None => old.filter(|old| old.url == url).and_then(|old| old.headers.clone()),
            Some("") => None,
            Some(secret) => {
                let (owner, name) = secret.split_once('/').ok_or_else(no_secret)?;
                let key = SecretKey { owner: owner.into(), name: name.into() };
                self.secrets.get(&key).ok_or_else(no_secret)?;
                Some(key)
            }
        };
        if url.is_empty() {
            return if headers.is_some() {
                Err(Refusal::invalid("logs-headers needs a receiver: also set logs=URL"))
            } else {
                Ok(None)
            };
        }
        if !LogSettings::is_url(url) {
            return Err(Refusal::invalid(LogSettings::URL_RULE));
        }
        let since_ms = old.map_or(now_ms, |old| old.since_ms);
        Ok(Some(LogForwarding { url: url.into(), headers, since_ms }))
    }
}

fn no_secret() -> Refusal {
    Refusal::invalid("logs-headers must name an existing secret: create it with `covey secret set NAME`")
}
