//! Proof that a node was removed from its cell: a signature of the cell's authority.
//!
//! A removed node stops all its tasks, so it must not trust the claim of a single member. Only voters have the
//! authority's key. The signature covers the cell and the node, so members that forward it can neither create nor
//! change it.

use model::ids::NodeId;

use super::{Authority, Credentials, TlsError, Verify, subject};

/// Prefix of the signed message, so that no other signature of the authority can be used as a proof. (Certificates
/// begin with the byte 0x30.)
const REMOVED: &str = "covey: this node was removed from the cell";

fn message(cell: &str, node: NodeId) -> Vec<u8> {
    format!("{REMOVED}\0{cell}\0{node}").into_bytes()
}

impl Authority {
    /// Signs the removal of `node`, in hex. The caller must have checked the ledger.
    pub fn prove_removal(&self, node: NodeId) -> Result<String, TlsError> {
        self.key.sign(&message(&self.cell.0, node))
    }
}

impl Credentials {
    /// Whether `proof` is valid for the removal of the node with these credentials.
    pub fn is_removal(&self, proof: &str) -> bool {
        self.all().any(|it| {
            let signed = message(&it.cell.0, it.subject.node);
            subject::key_of(it.authority()).is_some_and(|authority| authority.has_signed(&signed, proof))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::SystemTime;

    use super::*;
    use crate::tls::Key;

    #[test]
    fn only_the_own_authority_proves_the_removal_of_a_node() {
        let made = Authority::create("lab").unwrap();
        let authority = Authority::open(&made, "lab").unwrap();
        let credentials = |key: &Key| {
            let certificate = authority.issue(key.public(), "n1", SystemTime::now()).unwrap();
            Credentials::new(&key.pem(), &certificate, authority.certificate()).unwrap()
        };
        let one = Key::generate().unwrap();
        let other = Key::generate().unwrap();
        let proof = authority.prove_removal(one.node()).unwrap();
        assert!(credentials(&one).is_removal(&proof));
        assert!(!credentials(&other).is_removal(&proof), "of another node");
        let elsewhere = Authority::open(&Authority::create("lab").unwrap(), "lab").unwrap();
        assert!(
            !credentials(&one).is_removal(&elsewhere.prove_removal(one.node()).unwrap()),
            "of another cell"
        );
        // Signed by a member without the authority's key.
        let forged = other.sign(&message(&authority.cell().0, one.node())).unwrap();
        assert!(!credentials(&one).is_removal(&forged) && !credentials(&one).is_removal(""));
    }
}
