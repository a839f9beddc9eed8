//! The messages for joining without a certificate, which use their own ALPN protocol (`tls::ALPN_JOIN`). The
//! client sends one `JoinRequest` and receives one `JoinResponse`. The member forwards the
//! `CertificateRequest` to the placer.

use std::net::SocketAddr;

use ledger::Role;
use model::{
    error::Refusal,
    ids::{Activation, Principal},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::PublicKey;

/// Maximum size of a `JoinRequest`.
pub const MAX_REQUEST_BYTES: usize = 16 << 10;
/// Maximum size of a `JoinResponse`.
pub const MAX_RESPONSE_BYTES: usize = 256 << 10;

/// The only message that a client without a certificate can send.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinRequest {
    pub protocol: String,
    /// The client's version of covey.
    pub version: String,
    /// Proof that the client holds the private key: see `Key::prove`.
    pub proof: String,
    pub request: CertificateRequest,
    /// The client's time in milliseconds since the Unix epoch, for the clock check on joining
    /// (PROTOCOL join-checks).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
}

/// A request for a certificate for this key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateRequest {
    pub public_key: PublicKey,
    pub credentials: JoinCredentials,
}

/// The credentials of the client.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JoinCredentials {
    /// A new node with a token's secret. If `cell` is set, the cell must have that name.
    Node {
        secret: String,
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cell: Option<String>,
    },
    /// A user or an admin, with the secret of a token.
    Principal { secret: String },
    /// A member whose certificate expired while it was off.
    Returning,
    /// A member that has missed a rotation, with a token's secret. The response is the same as for `Node`.
    Rejoining { secret: String },
    /// Like `Principal`, but only for an API token, so that a login token is not used up by mistake.
    ApiToken { secret: String },
}

/// Leaves out the secret, since debug output gets into logs.
impl std::fmt::Debug for JoinCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            JoinCredentials::Node { name, cell, .. } => {
                f.debug_struct("Node").field("name", name).field("cell", cell).finish_non_exhaustive()
            }
            JoinCredentials::Principal { .. } => f.debug_struct("Principal").finish_non_exhaustive(),
            JoinCredentials::ApiToken { .. } => f.debug_struct("ApiToken").finish_non_exhaustive(),
            JoinCredentials::Returning => f.write_str("Returning"),
            JoinCredentials::Rejoining { .. } => f.debug_struct("Rejoining").finish_non_exhaustive(),
        }
    }
}

/// The response. Certificates are PEM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JoinResponse {
    Node(Box<NewNode>),
    Principal(Box<NewPrincipal>),
    /// A renewed certificate for a member.
    Renewed {
        certificate: String,
        /// The authority's certificate, for a member that trusted another one before.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        authority: Option<String>,
    },
    /// Tells a returning member that it was removed from the cell. See `tls::Credentials::is_removal`.
    Removed {
        proof: String,
    },
    Refused(Refusal),
}

/// Everything that a new node needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewNode {
    pub certificate: String,
    /// The authority's certificate.
    pub authority: String,
    /// The cell's name.
    pub cell: String,
    /// The activation in force when the node was admitted. It becomes the node's initial promise
    /// (PROTOCOL agent-promise).
    pub promise: Activation,
    /// Addresses of some members.
    #[schemars(with = "Vec<String>")]
    pub members: Vec<SocketAddr>,
}

/// Everything that a new user needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewPrincipal {
    pub principal: Principal,
    pub role: Role,
    pub certificate: String,
    pub authority: String,
    pub cell: String,
    /// Addresses of some nodes.
    #[schemars(with = "Vec<String>")]
    pub nodes: Vec<SocketAddr>,
}

/// Formats a token for users to copy. Both arguments are hex strings.
pub fn token_text(cell: &str, secret: &str) -> String {
    format!("covey1.{cell}.{secret}")
}
