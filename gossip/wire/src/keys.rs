//! The keys that nodes send to each other.

use std::str::FromStr;

use api::secret::unhex;
use model::util::text::hex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay};

/// The public key of a node or principal: an uncompressed point on P-256. As text: 130 hex digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, SerializeDisplay, DeserializeFromStr, JsonSchema)]
#[schemars(with = "String")]
#[derive(derive_more::Debug, derive_more::Display)]
#[debug("PublicKey({})", hex(_0))]
#[display("{}", hex(_0))]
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

/// The private key of the cell's certificate authority, as it is stored and as a new voter receives it.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuthorityKey {
    pub version: u32,
    /// PKCS#8 PEM. The SHA-256 of its public key is the cell's id.
    #[debug(skip)]
    pub key: String,
    /// The self-signed certificate, in PEM.
    pub certificate: String,
}
