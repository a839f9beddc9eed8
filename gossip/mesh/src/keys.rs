//! The X25519 keys by which nodes recognise each other. Their text form is 64 hex digits.

use std::str::FromStr;

use gotatun::x25519;
use hex::{FromHex as _, FromHexError};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::{Deserialize, Serialize};

/// A node's private key. Its debug output omits the key, because that output may be written to logs.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[debug("PrivateKey(..)")]
pub struct PrivateKey(#[serde(with = "hex")] [u8; 32]);

/// A node's public key.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[display("{}", hex::encode(_0))]
pub struct PublicKey(#[serde(with = "hex")] pub(crate) [u8; 32]);

/// The beginning of a public key, which names a node in probes and relayed packets.
pub(crate) type KeyId = [u8; 8];

impl PublicKey {
    pub(crate) fn id(&self) -> KeyId {
        std::array::from_fn(|index| self.0[index])
    }
}

impl PrivateKey {
    /// Derives the key from the node's own private key, about which it reveals nothing.
    #[expect(clippy::expect_used, reason = "only the constant length of the output can make HKDF fail")]
    pub fn derive(node_key: &[u8]) -> PrivateKey {
        let mut key = [0; 32];
        let secret = Salt::new(HKDF_SHA256, b"covey mesh").extract(node_key);
        let filled = secret.expand(&[b"x25519"], HKDF_SHA256).and_then(|output| output.fill(&mut key));
        filled.expect("SHA-256 has 32 bytes");
        PrivateKey(key)
    }

    pub fn public(&self) -> PublicKey {
        PublicKey(x25519::PublicKey::from(&self.secret()).to_bytes())
    }

    pub(crate) fn secret(&self) -> x25519::StaticSecret {
        self.0.into()
    }
}

impl FromStr for PublicKey {
    type Err = FromHexError;

    fn from_str(text: &str) -> Result<PublicKey, FromHexError> {
        <[u8; 32]>::from_hex(text).map(PublicKey)
    }
}
