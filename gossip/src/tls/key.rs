//! Private keys, and signatures with them. A node's id is derived from its public key.

use api::{hex, unhex};
use model::ids::NodeId;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey};
use ring::{
    digest::{SHA256, digest},
    signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey},
};
use wire::PublicKey;

use super::{TlsError, subject};

const WHAT: &str = "a key";
/// Prefix of the signed message, so that no other signature of the key can be used as a proof.
const PROOF: &[u8] = b"covey: this connection is of who holds the key\0";

/// The private key of a node or of a principal, on P-256.
pub struct Key {
    pair: KeyPair,
    public: PublicKey,
}

impl Key {
    /// Generates a new random key.
    pub fn generate() -> Result<Key, TlsError> {
        Key::of(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256))
    }

    /// Reads PKCS#8 PEM.
    pub fn from_pem(pem: &str) -> Result<Key, TlsError> {
        Key::of(KeyPair::from_pem(pem))
    }

    fn of(pair: Result<KeyPair, rcgen::Error>) -> Result<Key, TlsError> {
        let pair = pair.map_err(|source| TlsError::Make { what: WHAT, source })?;
        let public = PublicKey::try_from(pair.public_key_raw())?;
        Ok(Key { pair, public })
    }

    /// Returns the private key as PKCS#8 PEM.
    pub fn pem(&self) -> String {
        self.pair.serialize_pem()
    }

    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    /// The id of the node with this key.
    pub fn node(&self) -> NodeId {
        self.public.node()
    }

    /// Returns a hex-encoded signature which proves that the caller holds the key. The proof is only valid on
    /// this connection.
    pub fn prove(&self, connection: &Binding) -> Result<String, TlsError> {
        self.sign(&connection.message())
    }

    /// Signs `message` and returns the signature in hex. For domain separation, `message` must begin with its
    /// purpose.
    pub(super) fn sign(&self, message: &[u8]) -> Result<String, TlsError> {
        let signed = self.pair.sign(message);
        let bytes = signed.map_err(|source| TlsError::Make { what: "a signature", source })?;
        Ok(hex(&bytes))
    }
}

/// Channel binding: a value that identifies a TLS connection and that only its two sides know (RFC 8446, 7.5).
/// Its debug output hides the value, which is as sensitive as a secret.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq)]
#[debug("Binding")]
pub struct Binding(pub [u8; 32]);

impl Binding {
    fn message(&self) -> Vec<u8> {
        [PROOF, &self.0].concat()
    }
}

/// Operations on public keys.
pub trait Verify {
    /// The id of the node with this key.
    fn node(&self) -> NodeId;

    /// Returns the key's SHA-256 hash in hex, which identifies a login in the ledger.
    fn hash(&self) -> String;

    /// Whether `proof` was made on this connection by the holder of the private key.
    fn is_proven(&self, connection: &Binding, proof: &str) -> bool;

    /// Whether `signature` (hex) is a valid signature of `message`.
    fn has_signed(&self, message: &[u8], signature: &str) -> bool;
}

impl Verify for PublicKey {
    fn node(&self) -> NodeId {
        subject::node_of(self.as_bytes())
    }

    fn hash(&self) -> String {
        hex(digest(&SHA256, self.as_bytes()).as_ref())
    }

    fn is_proven(&self, connection: &Binding, proof: &str) -> bool {
        self.has_signed(&connection.message(), proof)
    }

    fn has_signed(&self, message: &[u8], signature: &str) -> bool {
        let Some(signature) = unhex(signature) else { return false };
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, self.as_bytes()).verify(message, &signature).is_ok()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use wire::BadPublicKey;

    use super::*;

    #[test]
    fn a_proof_is_of_one_key_on_one_connection() {
        let one = Key::generate().unwrap();
        let other = Key::generate().unwrap();
        let here = Binding([1; 32]);
        let there = Binding([2; 32]);
        let proof = one.prove(&here).unwrap();
        assert!(one.public().is_proven(&here, &proof));
        assert!(!one.public().is_proven(&there, &proof));
        assert!(!other.public().is_proven(&here, &proof));
        for bad in ["", "0", "zz", &proof[2..], "\u{e9}\u{e9}"] {
            assert!(!one.public().is_proven(&here, bad), "{bad}");
        }
    }

    #[test]
    fn public_keys_are_read_back_or_refused() {
        let key = Key::generate().unwrap();
        let text = key.public().to_string();
        assert_eq!(text.parse::<PublicKey>().unwrap(), *key.public());
        let moved = format!("05{}", &text[2..]);
        for bad in ["", "04", &text[2..], &format!("{text}00"), &moved, &text.replace('0', "g")] {
            assert!(matches!(bad.parse::<PublicKey>(), Err(BadPublicKey)), "{bad}");
        }
        // A point that is not on the curve cannot verify anything.
        let off: PublicKey = format!("04{}", "ab".repeat(64)).parse().unwrap();
        let here = Binding([1; 32]);
        assert!(!off.is_proven(&here, &key.prove(&here).unwrap()));
    }
}
