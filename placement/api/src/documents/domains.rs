//! Domains and the state of their certificates. These documents never contain a key.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// A domain, or a path of a domain, that is routed to a job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DomainRoute {
    pub domain: String,
    /// The path prefix, such as `/api`. Empty if the route covers the whole domain.
    pub path: String,
    /// The URL at which clients reach the route.
    pub url: String,
    /// The route's settings in words, such as `redirects to https://example.org`.
    pub settings: Vec<String>,
    pub owner: String,
    pub job: String,
    /// Whether the job is stopped. A stopped job keeps its domain, but receives no requests.
    pub stopped: bool,
    pub certificate: OpenEnum<CertificateState>,
    /// When the certificate expires (RFC 3339). Null if there is no certificate.
    pub expires: Option<String>,
    /// Why the latest order has failed. An older certificate may still be valid.
    pub failure: Option<String>,
    /// What to do about the failure.
    pub hint: Option<String>,
}

/// The state of a domain's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CertificateState {
    /// No certificate has been issued yet.
    Pending,
    /// The certificate has not expired.
    Valid,
    /// The latest order has failed, or a certificate from a secret must be replaced.
    Failing,
    /// The certificate has expired.
    Expired,
    /// The domain is served over plain HTTP.
    Off,
}
