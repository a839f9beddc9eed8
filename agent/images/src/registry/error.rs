//! Registry errors. No message contains a secret or a URL, because some URLs include keys.

use std::{error::Error, io, path::PathBuf, time::Duration};

use host::root_cause::root_cause;
use model::error::{ErrorCode, Refusal};
use serde::Deserialize;

use super::credentials::CredentialsError;

/// Why the registry settings could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum RegistriesError {
    #[error("the certificates of registries in {path} cannot be read: {why}")]
    Certificates { path: PathBuf, why: String },
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
}

/// Why a registry did not deliver something.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    #[error(
        "registry {registry} cannot be reached{}: {why}. Check its name and the network. You can also run `covey image pull` on a node that reaches it, or load the image from a file",
        if *.plain_http { " (plain HTTP)" } else { "" }
    )]
    Unreachable { registry: String, plain_http: bool, why: String },
    #[error(
        "registry {registry} does not support TLS. To use plain HTTP, put `registry.insecure = [\"{registry}\"]` into /etc/covey/agent.toml of each node, and restart the agents"
    )]
    NoTls { registry: String },
    #[error(
        "registry {registry} did not answer within {} s. Check it and the network. You can also run `covey image pull` on a node that reaches it, or load the image from a file",
        response_timeout.as_secs_f32()
    )]
    Timeout { registry: String, response_timeout: Duration },
    #[error("registry {registry} {}", denied(registry, image, user))]
    Denied { registry: String, image: String, user: Option<String> },
    #[error(
        "registry {registry} needs a login for {image}, or does not have it. covey cannot use {login}. Log in with a password or an access token: covey image login {registry} --user U --password-stdin"
    )]
    UnsupportedLogin { registry: String, image: String, login: String },
    #[error("registry {registry} has no {image}")]
    NotFound { registry: String, image: String },
    #[error("registry {registry} is rate limiting (too many requests): try again later, or log in to it")]
    RateLimited { registry: String },
    #[error("registry {registry} failed: {why}")]
    Failed { registry: String, why: String },
    #[error("image {image} cannot run here: {why}")]
    UnusableImage { image: String, why: String },
    #[error("the name {image} has no registry, and this node has no default registry configured")]
    NoRegistry { image: String },
    #[error("registry {registry}: {why}")]
    Credentials { registry: String, why: String },
}

fn denied(registry: &str, image: &str, user: &Option<String>) -> String {
    let what = if image.is_empty() { String::new() } else { format!(" {image}") };
    match user {
        Some(user) => {
            format!("refuses{what} to user {user}: check the name and password (covey image login)")
        }
        None => format!(
            "needs a login for{what}, or does not have it: covey image login {registry} --user U --password-stdin"
        ),
    }
}

impl RegistryError {
    /// Whether the request got no response.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, RegistryError::Unreachable { .. } | RegistryError::Timeout { .. })
    }

    /// The code of the refusal that a user gets.
    pub fn code(&self) -> ErrorCode {
        match self {
            RegistryError::NotFound { .. } | RegistryError::NoRegistry { .. } => ErrorCode::NotFound,
            RegistryError::Denied { .. } | RegistryError::UnsupportedLogin { .. } => ErrorCode::Denied,
            RegistryError::UnusableImage { .. } => ErrorCode::Invalid,
            _ => ErrorCode::Unreachable,
        }
    }
}

impl From<RegistryError> for Refusal {
    fn from(error: RegistryError) -> Refusal {
        Refusal::new(error.code(), error, None)
    }
}

/// What a request was for, to describe its failure.
#[derive(Debug, Clone)]
pub(super) struct RequestContext {
    pub(super) registry: String,
    pub(super) plain_http: bool,
    pub(super) image: String,
    pub(super) user: Option<String>,
}

/// A failure, before it is known what the request was for.
#[derive(Debug)]
pub(super) enum RequestFailure {
    /// The client could not be created, or the request could not be sent.
    Http(reqwest::Error),
    /// The connection failed during the response.
    Interrupted(reqwest::Error),
    /// An HTTP error status.
    Status {
        code: u16,
        text: String,
    },
    /// The token service refused.
    Denied,
    /// The response violates the protocol, as the text describes.
    InvalidResponse(String),
    Timeout(Duration),
    Credentials(CredentialsError),
}

/// The body of an error response.
#[derive(Deserialize)]
struct ErrorBody {
    errors: Vec<ErrorDetail>,
}

#[derive(Deserialize)]
struct ErrorDetail {
    code: String,
    #[serde(default)]
    message: String,
}

/// The maximum number of characters quoted from a registry in a message.
const MAX_TEXT_CHARS: usize = 300;

impl RequestFailure {
    pub(super) fn with_context(self, context: &RequestContext) -> RegistryError {
        let RequestContext { registry, plain_http, image, user } = context.clone();
        match self {
            RequestFailure::Timeout(response_timeout) => {
                RegistryError::Timeout { registry, response_timeout }
            }
            RequestFailure::Credentials(error) => {
                RegistryError::Credentials { registry, why: error.to_string() }
            }
            RequestFailure::Http(error) if !plain_http && is_not_tls(&error) => {
                RegistryError::NoTls { registry }
            }
            RequestFailure::Http(error) => {
                let error = error.without_url();
                let why = match error.is_timeout() {
                    true => "the connection timed out".to_owned(),
                    false => sanitize(root_cause(&error)),
                };
                match error.is_connect() || error.is_timeout() || error.is_request() {
                    true => RegistryError::Unreachable { registry, plain_http, why },
                    false => RegistryError::Failed { registry, why },
                }
            }
            RequestFailure::Interrupted(error) => {
                let why = format!("the connection failed: {}", sanitize(root_cause(&error.without_url())));
                RegistryError::Failed { registry, why }
            }
            RequestFailure::Denied => RegistryError::Denied { registry, image, user },
            RequestFailure::InvalidResponse(why) => RegistryError::Failed { registry, why: sanitize(why) },
            RequestFailure::Status { code, text } => {
                let errors =
                    serde_json::from_str::<ErrorBody>(&text).map(|body| body.errors).unwrap_or_default();
                match (code, errors.first().map(|error| error.code.as_str())) {
                    (401, _) | (403, None) | (_, Some("UNAUTHORIZED" | "DENIED")) => {
                        RegistryError::Denied { registry, image, user }
                    }
                    (429, _) | (_, Some("TOOMANYREQUESTS")) => RegistryError::RateLimited { registry },
                    (404, _) => RegistryError::NotFound { registry, image },
                    (_, None) => RegistryError::Failed {
                        registry,
                        why: sanitize(format!("HTTP status {code} {text}")),
                    },
                    (_, Some(_)) => {
                        let texts: Vec<&str> = errors.iter().map(|error| error.message.as_str()).collect();
                        RegistryError::Failed { registry, why: sanitize(texts.join("; ")) }
                    }
                }
            }
        }
    }
}

/// Whether the server responded to a TLS handshake with something other than TLS.
fn is_not_tls(error: &(dyn Error + 'static)) -> bool {
    if let Some(rustls::Error::InvalidMessage(kind)) = error.downcast_ref() {
        return matches!(kind, rustls::InvalidMessage::InvalidContentType);
    }
    // The `source` of an I/O error leaves out the error that it wraps.
    match error.downcast_ref().and_then(io::Error::get_ref) {
        Some(wrapped) => is_not_tls(wrapped),
        None => error.source().is_some_and(is_not_tls),
    }
}

fn sanitize(text: String) -> String {
    let text: String = text.chars().filter(|c| !c.is_control()).collect();
    let text = text.trim();
    match text.char_indices().nth(MAX_TEXT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_string(),
    }
}
