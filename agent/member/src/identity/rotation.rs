//! The identity during a rotation, in which a node has certificates from both authorities and a voter holds
//! both keys (PROTOCOL rotation-stages, key-outside-ledger).

use std::{path::Path, sync::Arc};

use gossip::tls::{Authority, Credentials};
use ledger::{NewAuthority, Rotation};
use model::ids::CellId;
use serde::{Deserialize, Serialize};
use wire::{AuthorityKey, rotation::Authorities};

use super::{AUTHORITY, Identity, IdentityError, IdentityHandle, handle::State};
use crate::dir::{ROTATION_KEYS, quarantine, remove, twice, write_json};

/// The second authority of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherAuthority {
    pub fingerprint: CellId,
    /// The node's certificate from this authority, in PEM format.
    pub certificate: String,
    /// The authority's own certificate, in PEM format.
    pub authority: String,
}

/// The keys in `DIR/rotation.json`. The file holds both keys while `authority.json` and `identity.json` are
/// being replaced, so a crash loses neither.
#[derive(Clone, Default)]
pub(super) struct RotationKeys(Vec<(AuthorityKey, Arc<Authority>)>);

impl RotationKeys {
    pub(super) fn read(dir: &Path, cell_name: &str) -> Result<RotationKeys, IdentityError> {
        let keys: Option<Vec<AuthorityKey>> =
            quarantine::read_json(dir, &dir.join(ROTATION_KEYS), "authorities")?;
        let open = |key: AuthorityKey| Authority::open(&key, cell_name).ok().map(|it| (key, Arc::new(it)));
        Ok(RotationKeys(keys.into_iter().flatten().filter_map(open).collect()))
    }

    pub(super) fn get(&self, fingerprint: &CellId) -> Option<&(AuthorityKey, Arc<Authority>)> {
        self.0.iter().find(|(_, authority)| authority.cell() == fingerprint)
    }

    /// Keeps only the keys that `stays` selects, and `new`.
    pub(super) fn change(
        &mut self,
        dir: &Path,
        stays: impl Fn(&CellId) -> bool,
        new: Option<(AuthorityKey, Arc<Authority>)>,
    ) -> Result<(), IdentityError> {
        let is_new = |cell: &CellId| new.as_ref().is_some_and(|(_, authority)| authority.cell() == cell);
        let kept = self.0.iter().filter(|(_, it)| stays(it.cell()) && !is_new(it.cell()));
        let all: Vec<_> = kept.chain(&new).cloned().collect();
        let path = dir.join(ROTATION_KEYS);
        let keys = all.iter().map(|(key, _)| key).collect::<Vec<_>>();
        if keys.is_empty() { remove(&path) } else { write_json(&path, &keys) }?;
        self.0 = all;
        Ok(())
    }
}

impl Identity {
    /// Whether the node accepts this authority.
    pub fn accepts(&self, authority: &CellId) -> bool {
        self.cell == *authority || self.other.as_ref().is_some_and(|other| other.fingerprint == *authority)
    }
}

impl IdentityHandle {
    /// The authorities that this node has.
    pub fn authorities(&self) -> Authorities {
        let state = self.state();
        let keys = state.authority.iter().chain(state.rotation_keys.0.iter().map(|(_, authority)| authority));
        Authorities {
            present: state.identity.cell.clone(),
            other: state.identity.other.as_ref().map(|other| other.fingerprint.clone()),
            keys: keys.map(|authority| authority.cell().clone()).collect(),
        }
    }

    /// Stores the key of one of the rotation's authorities. With `is_own`, also accepts an authority that
    /// this node has just created for the rotation.
    pub fn keep_rotation_key(
        &self,
        rotation: &Rotation,
        key: &AuthorityKey,
        is_own: bool,
    ) -> Result<CellId, IdentityError> {
        let mut state = self.state();
        let authority = Authority::open(key, &state.identity.cell_name)?;
        let fingerprint = authority.cell().clone();
        if !is_own && !rotation.accepts(&fingerprint) {
            return Err(IdentityError::OtherAuthority);
        }
        let new = Some((key.clone(), Arc::new(authority)));
        state.rotation_keys.change(&self.dir, |known| rotation.accepts(known), new)?;
        Ok(fingerprint)
    }

    /// Installs `new`, which has issued `certificate`, as the second authority. Returns the node's
    /// credentials.
    pub fn prepare(&self, new: &NewAuthority, certificate: String) -> Result<Credentials, IdentityError> {
        let mut state = self.state();
        let checked = Credentials::new(&state.identity.key, &certificate, &new.certificate)?;
        checked.check()?;
        let other =
            OtherAuthority { fingerprint: checked.cell, certificate, authority: new.certificate.clone() };
        let identity = Identity { other: Some(other), ..state.identity.clone() };
        self.replace(&mut state, identity)
    }

    /// Swaps the current authority with the second one. Returns the node's credentials.
    pub fn swap(&self) -> Result<Credentials, IdentityError> {
        let mut state = self.state();
        let old = state.identity.clone();
        let new = old.other.clone().ok_or(IdentityError::OtherAuthority)?;
        if let Some(held) = self.key_in(&state, &old.cell)?.zip(state.authority.clone()) {
            state.rotation_keys.change(&self.dir, |known| *known == new.fingerprint, Some(held))?;
        }
        // Delete the old key file first, because an agent refuses to start with another authority's key.
        twice::remove(&self.dir.join(AUTHORITY))?;
        state.authority = None;
        let other = OtherAuthority {
            fingerprint: old.cell.clone(),
            certificate: old.certificate.clone(),
            authority: old.authority.clone(),
        };
        let OtherAuthority { fingerprint: cell, certificate, authority } = new;
        self.replace(&mut state, Identity { cell, certificate, authority, other: Some(other), ..old })
    }

    /// Forgets the authority `old`, and deletes its key. Returns the node's credentials.
    pub fn retire(&self, old: &CellId) -> Result<Credentials, IdentityError> {
        let mut state = self.state();
        let mut identity = state.identity.clone();
        if let Some((key, authority)) = state.rotation_keys.get(&identity.cell).cloned() {
            twice::write(&self.dir.join(AUTHORITY), &key)?;
            state.authority = Some(authority);
        }
        state.rotation_keys.change(&self.dir, |known| known != old && *known != identity.cell, None)?;
        identity.other.take_if(|other| other.fingerprint == *old);
        self.replace(&mut state, identity)
    }

    pub(super) fn replace(
        &self,
        state: &mut State,
        identity: Identity,
    ) -> Result<Credentials, IdentityError> {
        let credentials = identity.credentials()?;
        identity.write(&self.dir)?;
        state.identity = identity;
        Ok(credentials)
    }
}
