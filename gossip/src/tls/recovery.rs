//! Proof that a cell was recovered: a signature by the node that performed the recovery (PROTOCOL give-way).
//!
//! A node that was offline does not know the nodes that have joined since. Their certificates do not prove
//! membership, because any former voter can issue one. It does know the node that recovered the cell, though,
//! and nobody else has that node's key.

use ledger::{Ledger, RecoveryProof};
use wire::PublicKey;

use super::{Key, TlsError, Verify};

/// Builds the message to sign. It begins with its purpose, so that no other signature by the node can be
/// passed off as a proof.
fn message(ledger: &Ledger, number: u64) -> Vec<u8> {
    let cell = ledger.cell.as_ref().map_or("", |cell| cell.id.0.as_str());
    format!("covey: this node has recovered the cell\0{cell}\0{number}").into_bytes()
}

impl Key {
    /// Signs a statement that this node starts generation `number` of the ledger's cell.
    pub fn prove_recovery(&self, ledger: &Ledger, number: u64) -> Result<RecoveryProof, TlsError> {
        let signature = self.sign(&message(ledger, number))?;
        Ok(RecoveryProof { number, public_key: self.public().to_string(), signature })
    }
}

/// Whether one of the proofs shows that a full node of this ledger has begun a newer generation.
pub fn is_recovered(ledger: &Ledger, proofs: &[RecoveryProof]) -> bool {
    // Verify at most one signature, no matter how many an untrusted peer sends.
    let newer = proofs.iter().filter(|proof| proof.number > ledger.cell_generation().number);
    newer
        .filter_map(|proof| Some((proof, proof.public_key.parse::<PublicKey>().ok()?)))
        .find(|(_, key)| ledger.roster.get(&key.node()).is_some_and(|member| member.worker.is_none()))
        .is_some_and(|(proof, key)| key.has_signed(&message(ledger, proof.number), &proof.signature))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::{Command, Entry};
    use model::ids::CellId;

    use super::*;

    fn ledger(id: &str, member: &Key) -> Ledger {
        let mut ledger = Ledger::default();
        let create = Command::CreateCell { cell: CellId(id.into()), name: "lab".into(), generation: 1 };
        ledger.apply(1, &Entry::new(None, 0, create));
        ledger.apply(2, &Entry::new(None, 0, Command::Admit { node: member.node(), name: "n1".into() }));
        ledger
    }

    #[test]
    fn only_a_member_proves_a_newer_generation() {
        let member = Key::generate().unwrap();
        let stranger = Key::generate().unwrap();
        let old = ledger("a", &member);
        let [real, foreign] = [&member, &stranger].map(|key| key.prove_recovery(&old, 2).unwrap());
        let shows =
            |ledger: &Ledger, proof: &RecoveryProof| is_recovered(ledger, std::slice::from_ref(proof));
        assert!(shows(&old, &real) && is_recovered(&old, &[foreign.clone(), real.clone()]));
        assert!(!shows(&old, &foreign) && !is_recovered(&old, &[]));
        assert!(!shows(&old, &RecoveryProof { public_key: real.public_key.clone(), ..foreign }), "forged");
        assert!(!shows(&old, &RecoveryProof { number: 9, ..real.clone() }), "for another number");
        assert!(!shows(&ledger("b", &member), &real), "for another cell");
        let new = old.recovered(&old, 2, member.node(), &Default::default(), 0);
        assert!(!shows(&new, &real), "used against the recovered cell");
        let mut without = old.clone();
        without.roster.remove(&member.node());
        assert!(!shows(&without, &real), "by a node that was removed");
    }
}
