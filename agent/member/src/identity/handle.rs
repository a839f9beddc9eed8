//! The identity while the agent runs: the certificate is renewed, and the key of the certificate authority is
//! stored only while the node is a voter.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
};

use gossip::tls::{Authority, Credentials, Key};
use host::{blocking::without_stalling, sync::locked};
use model::ids::CellId;
use tokio::sync::RwLock;
use wire::AuthorityKey;

use super::{AUTHORITY, Identity, IdentityError, rotation::RotationKeys};
use crate::dir::{DataDir, read_json, twice};

/// The node's identity and, on a voter, the certificate authority. Clones share their state. Changes are on
/// disk before they take effect.
#[derive(Clone)]
pub struct IdentityHandle {
    pub(super) dir: PathBuf,
    state: Arc<Mutex<State>>,
    sealing: Arc<RwLock<()>>,
}

pub(super) struct State {
    pub(super) identity: Identity,
    /// The authority loaded from `authority.json`.
    pub(super) authority: Option<Arc<Authority>>,
    pub(super) rotation_keys: RotationKeys,
    /// The node is being removed at its own request, and deletes the cell's data itself.
    leaving: bool,
}

impl IdentityHandle {
    /// Creates a handle for the `identity` that was opened in `dir`.
    pub fn new(dir: &DataDir, identity: Identity) -> Result<IdentityHandle, IdentityError> {
        let authority = identity.authority(dir)?.map(Arc::new);
        let rotation_keys = RotationKeys::read(dir.path(), &identity.cell_name)?;
        let state = Arc::new(Mutex::new(State { identity, authority, rotation_keys, leaving: false }));
        Ok(IdentityHandle { dir: dir.path().to_path_buf(), state, sealing: Arc::default() })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        // A change holds the lock during several flushes.
        self.state.try_lock().ok().unwrap_or_else(|| without_stalling(|| locked(&self.state)))
    }

    /// Returns the current identity.
    pub fn identity(&self) -> Identity {
        self.state().identity.clone()
    }

    /// The cell's certificate authority, if this node has its key.
    pub fn authority(&self) -> Option<Arc<Authority>> {
        let present = self.state().identity.cell.clone();
        self.authority_of(&present)
    }

    /// The authority with this fingerprint, if this node has its key. During a rotation there are two.
    pub fn authority_of(&self, fingerprint: &CellId) -> Option<Arc<Authority>> {
        let state = self.state();
        let present = state.authority.as_ref().filter(|authority| authority.cell() == fingerprint);
        present.or_else(|| state.rotation_keys.get(fingerprint).map(|(_, authority)| authority)).cloned()
    }

    /// The lock that serializes secret changes with rotation steps. Without it, an unchanged secret could
    /// count as a new version.
    ///
    /// A change that may reuse a ciphertext from the ledger holds it for reading until the change is
    /// committed. A rotation step holds it for writing.
    pub fn sealing(&self) -> &RwLock<()> {
        &self.sealing
    }

    /// The key of the certificate authority, to be sent to another voter.
    pub fn authority_key(&self) -> Result<Option<AuthorityKey>, IdentityError> {
        let state = self.state();
        self.key_in(&state, &state.identity.cell)
    }

    /// Returns the key of the authority with this fingerprint, if this node has it.
    pub fn key_of(&self, fingerprint: &CellId) -> Result<Option<AuthorityKey>, IdentityError> {
        self.key_in(&self.state(), fingerprint)
    }

    pub(super) fn key_in(
        &self,
        state: &State,
        fingerprint: &CellId,
    ) -> Result<Option<AuthorityKey>, IdentityError> {
        Ok(match state.rotation_keys.get(fingerprint) {
            Some((key, _)) => Some(key.clone()),
            None if state.identity.cell == *fingerprint => {
                read_json(&self.dir.join(AUTHORITY), "an authority")?
            }
            None => None,
        })
    }

    /// Stores the certificate authority's key when this node becomes a voter. Any node may send it, because
    /// another cell's key is rejected.
    pub fn keep_authority(&self, key: &AuthorityKey) -> Result<(), IdentityError> {
        let mut state = self.state();
        let authority = Authority::open(key, &state.identity.cell_name)?;
        if *authority.cell() != state.identity.cell {
            return Err(IdentityError::OtherAuthority);
        }
        // The leader sends the key repeatedly, and four more flushes could make each attempt time out.
        let path = self.dir.join(AUTHORITY);
        let stored = read_json::<AuthorityKey>(&path, "an authority").ok().flatten();
        if state.authority.is_none() || stored.as_ref() != Some(key) {
            twice::write(&path, key)?;
        }
        state.authority = Some(Arc::new(authority));
        Ok(())
    }

    /// Deletes the key of the certificate authority: this node is no longer a voter, so it need not be
    /// trusted with the key.
    pub fn drop_authority(&self) -> Result<(), IdentityError> {
        let mut state = self.state();
        twice::remove(&self.dir.join(AUTHORITY))?;
        state.authority = None;
        state.rotation_keys.change(&self.dir, |_| false, None)
    }

    /// Makes a new certificate authority, and trusts only it from now on. Returns the node's new credentials.
    pub fn create_authority(&self) -> Result<Credentials, IdentityError> {
        let Identity { key, name, cell_name, .. } = self.identity();
        let held = Authority::create(&cell_name)?;
        let authority = Authority::open(&held, &cell_name)?;
        let issued = authority.issue(Key::from_pem(&key)?.public(), &name, host::clock::system_time())?;
        let credentials = self.trust(authority.cell(), issued, held.certificate.clone())?;
        self.keep_authority(&held)?;
        Ok(credentials)
    }

    /// From now on, trusts only the authority with this fingerprint, which has issued `certificate`. Deletes
    /// the old authority's key.
    pub fn trust(
        &self,
        fingerprint: &CellId,
        certificate: String,
        authority: String,
    ) -> Result<Credentials, IdentityError> {
        let mut state = self.state();
        let cell = fingerprint.clone();
        let new = Identity { cell, certificate, authority, other: None, ..state.identity.clone() };
        if new.credentials()?.cell != new.cell {
            return Err(IdentityError::OtherAuthority);
        }
        // Delete the old key first, because an agent refuses to start with another authority's key.
        twice::remove(&self.dir.join(AUTHORITY))?;
        state.authority = None;
        state.rotation_keys.change(&self.dir, |_| false, None)?;
        self.replace(&mut state, new)
    }

    /// While this node leaves, a proof of its removal is expected and ignored.
    pub fn set_leaving(&self, leaving: bool) {
        self.state().leaving = leaving;
    }

    /// Stores a proof that this node was removed from its cell. Returns false if it is invalid or not needed.
    pub fn store_removal_proof(&self, proof: &str) -> Result<bool, IdentityError> {
        let mut state = self.state();
        let credentials = state.identity.credentials()?;
        if state.leaving || state.identity.removed.is_some() || !credentials.is_removal(proof) {
            return Ok(false);
        }
        let new = Identity { removed: Some(proof.to_string()), ..state.identity.clone() };
        self.replace(&mut state, new)?;
        Ok(true)
    }

    /// Stores a new certificate for this node. Rejects a certificate for another key or from another
    /// authority.
    pub fn store_certificate(&self, certificate: String) -> Result<Credentials, IdentityError> {
        let mut state = self.state();
        let new = Identity { certificate, ..state.identity.clone() };
        new.credentials()?.validity()?;
        self.replace(&mut state, new)
    }
}
