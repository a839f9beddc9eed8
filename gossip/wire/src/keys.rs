//! Keys in messages, as plain data. `gossip::tls` has the operations on them.

use std::{fmt, str::FromStr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
pub use placement::text::hex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay};

/// The public key of a node or principal: an uncompressed point on P-256. As text: 130 hex digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, SerializeDisplay, DeserializeFromStr, JsonSchema)]
#[schemars(with = "String")]
pub struct PublicKey([u8; 65]);

/// The text is not a [`PublicKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a public key must be a point on P-256, of 65 bytes in hex")]
pub struct BadPublicKey;

impl PublicKey {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl TryFrom<&[u8]> for PublicKey {
    type Error = BadPublicKey;

    fn try_from(bytes: &[u8]) -> Result<PublicKey, BadPublicKey> {
        let bytes: [u8; 65] = bytes.try_into().map_err(|_| BadPublicKey)?;
        if bytes[0] == 4 { Ok(PublicKey(bytes)) } else { Err(BadPublicKey) }
    }
}

impl FromStr for PublicKey {
    type Err = BadPublicKey;

    fn from_str(text: &str) -> Result<PublicKey, BadPublicKey> {
        PublicKey::try_from(unhex(text).ok_or(BadPublicKey)?.as_slice())
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({self})")
    }
}

/// The private key of the cell's certificate authority, as it is stored and as a new voter receives it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuthorityKey {
    pub version: u32,
    /// PKCS#8 PEM. The SHA-256 of its public key is the cell's id.
    pub key: String,
    /// The self-signed certificate, in PEM.
    pub certificate: String,
}

/// Leaves out the key, since debug output gets into logs.
impl fmt::Debug for AuthorityKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthorityKey").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

/// A secret. Its debug output hides the value, since that gets into logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Secret(pub String);

impl Secret {
    /// Encodes `bytes` as base64.
    pub fn encode(bytes: &[u8]) -> Secret {
        Secret(STANDARD.encode(bytes))
    }

    /// Decodes the secret, or returns `None` if it is not valid base64.
    pub fn decode(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.0).ok()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// Decodes hex digits, or returns `None` if the text contains anything else.
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).ok()
}
