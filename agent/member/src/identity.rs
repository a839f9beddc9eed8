//! The identity of this node and its cell: keys are generated once, and ids are derived from them.

mod handle;
mod rotation;

use std::{fmt, fs, net::SocketAddr, path::Path, time::SystemTime};

use gossip::tls::{Authority, Credentials, Key, TlsError};
use model::{
    ids::{Activation, CellId, NodeId},
    job::name::is_node,
};
use serde::{Deserialize, Serialize};
use wire::{AuthorityKey, join::NewNode};

use crate::dir::{
    DataDir, DirError, IDENTITY, has_node, io_error, quarantine, read_json, remove, twice, write_json,
};

pub use self::handle::IdentityHandle;
pub use self::rotation::OtherAuthority;

/// An identity that cannot be created or read.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error("cannot use this node's key or certificate: {0}")]
    Make(#[from] TlsError),
    #[error("this is not the authority of this node's cell")]
    OtherAuthority,
    #[error(
        "{file} of {dir} cannot be used: {source}. Restore identity.json and authority.json of one node from a copy, or \
         start with a new directory"
    )]
    Damaged { dir: String, file: &'static str, source: TlsError },
    #[error("{dir} belongs to the cell `{has}`, not `{wanted}`: leave out --cell, or use another directory")]
    OtherCell { dir: String, has: String, wanted: String },
    #[error(
        "{dir} belongs to the node `{has}`, not `{wanted}`: a node keeps the name by which its cell knows it. Leave out \
         --name, or let the node leave and join again"
    )]
    OtherName { dir: String, has: String, wanted: String },
    #[error("`{0}` cannot be a node's name: a letter, then letters, digits or '-', at most 63 (--name)")]
    Name(String),
    #[error("`{0}` cannot be a cell's name: a letter, then letters, digits or '-', at most 63 (--cell)")]
    CellName(String),
}

/// The node's identity. It is stored in `DIR/identity.json`, which only root can read.
#[serde_with::skip_serializing_none]
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub version: u32,
    pub node: NodeId,
    /// The node's name, which is unique in the cell.
    pub name: String,
    /// The node's private key, PKCS#8 PEM. The node's id is the first 64 bits of the public key's SHA-256.
    pub key: String,
    /// The fingerprint of the authority that the node trusts. It is the cell's id, unless a recovery or a rotation has made a new authority.
    pub cell: CellId,
    pub cell_name: String,
    /// The newest certificate of this node, PEM.
    pub certificate: String,
    /// The certificate of the cell's certificate authority, PEM.
    pub authority: String,
    /// The second authority during a rotation: the new one until the node switches to it, and then the old
    /// one.
    pub other: Option<OtherAuthority>,
    /// The activation that was in force when the ledger admitted this node, which is its initial promise
    /// (PROTOCOL agent-promise). `None` for the node that created the cell.
    pub admitted: Option<Activation>,
    /// The members' addresses at the time this node joined. They are used for the first start, and whenever
    /// no newer address is known. Empty for the node that created the cell.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<SocketAddr>,
    /// The authority's proof that the cell has removed this node (see `removed`).
    pub removed: Option<String>,
}

/// Omits the private key, because debug output may be written to logs.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Identity");
        shown.field("node", &self.node).field("name", &self.name).field("cell", &self.cell);
        shown
            .field("cell_name", &self.cell_name)
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

/// The file with the `AuthorityKey`, which only root can read. Only voters and the second node of a two-node
/// cell have it. Copies of the ledger never contain the key.
const AUTHORITY: &str = "authority.json";
/// The file with the key of a node that has begun to join, so that the node keeps its ID if it has to retry.
const JOINING: &str = "joining.json";

#[derive(Serialize, Deserialize)]
struct Joining {
    version: u32,
    /// The private key in PKCS#8 PEM format.
    key: String,
}

impl Identity {
    /// Reads the identity in `dir`. Returns `None` if the node has not created or joined a cell yet.
    pub fn read(dir: &DataDir) -> Result<Option<Identity>, IdentityError> {
        let path = dir.join(IDENTITY);
        // A node that leaves also deletes its databases. If they still exist, the identity file was lost.
        if !path.exists() && has_node(dir.path()) {
            tracing::warn!("{} is missing; its second copy replaces it", path.display());
            fs::rename(twice::copy_of(&path), &path).map_err(io_error("replace", &path))?;
        }
        Ok(twice::read(&path, "an identity", Identity::is_sound)?)
    }

    /// Whether the key, the certificate and the names are consistent.
    fn is_sound(&self) -> bool {
        let fits = |it: Credentials| {
            (it.subject.node, &it.subject.name, &it.cell) == (self.node, &self.name, &self.cell)
        };
        self.credentials().is_ok_and(fits)
    }

    /// Reads the identity in `dir`, or creates a new node in a new cell. If the node has the authority's key,
    /// its certificate is valid afterwards.
    pub fn open(dir: &DataDir, name: Option<&str>, cell: Option<&str>) -> Result<Identity, IdentityError> {
        Identity::open_at(dir, name, cell, host::clock::system_time())
    }

    fn open_at(
        dir: &DataDir,
        name: Option<&str>,
        cell: Option<&str>,
        now: SystemTime,
    ) -> Result<Identity, IdentityError> {
        let was = Identity::read(dir)?;
        let mut is = match &was {
            Some(found) => found.clone(),
            None => Identity::make(dir, name, cell.unwrap_or("covey"), now)?,
        };
        if let Some(wanted) = cell
            && wanted != is.cell_name
        {
            let dir = dir.path().display().to_string();
            let has = is.cell_name;
            return Err(IdentityError::OtherCell { dir, has, wanted: wanted.to_string() });
        }
        if let Some(name) = name
            && valid_name(name)? != is.name
        {
            let dir = dir.path().display().to_string();
            let has = is.name;
            return Err(IdentityError::OtherName { dir, has, wanted: name.to_string() });
        }
        // Check the identity first, so that a damaged identity cannot get the authority's file quarantined.
        is.credentials().map_err(damaged(dir, IDENTITY))?;
        if let Some(authority) = is.authority(dir)?
            && is.wants_renewal(now).map_err(damaged(dir, IDENTITY))?
        {
            is.issue(&authority, now)?;
        }
        is.credentials().map_err(damaged(dir, IDENTITY))?;
        if was.as_ref() != Some(&is) {
            is.write(dir.path())?;
        }
        Ok(is)
    }

    fn make(
        dir: &DataDir,
        name: Option<&str>,
        cell_name: &str,
        now: SystemTime,
    ) -> Result<Identity, IdentityError> {
        // Names are checked first, so that a refused start writes nothing.
        let cell_name = valid_name(cell_name).map_err(|_| IdentityError::CellName(cell_name.to_string()))?;
        let name = name.map_or_else(|| Ok(host_name()), valid_name)?;
        let key = Key::generate()?;
        // An interrupted start may have left an authority that no identity uses yet. It is as good as a new
        // one.
        let held = match read_json::<AuthorityKey>(&dir.join(AUTHORITY), "an authority")? {
            Some(found) => found,
            None => {
                let made = Authority::create(&cell_name)?;
                twice::write(&dir.join(AUTHORITY), &made)?;
                made
            }
        };
        let authority = Authority::open(&held, &cell_name).map_err(damaged(dir, AUTHORITY))?;
        let certificate = authority.issue(key.public(), &name, now)?;
        Ok(Identity {
            version: 1,
            node: key.node(),
            name,
            key: key.pem(),
            cell: authority.cell().clone(),
            cell_name,
            certificate,
            authority: authority.certificate().to_string(),
            other: None,
            admitted: None,
            members: Vec::new(),
            removed: None,
        })
    }

    /// The credentials that the node presents to others.
    pub fn credentials(&self) -> Result<Credentials, TlsError> {
        let present = Credentials::new(&self.key, &self.certificate, &self.authority)?;
        Ok(match &self.other {
            Some(other) => {
                present.with_other(Credentials::new(&self.key, &other.certificate, &other.authority)?)
            }
            None => present,
        })
    }

    /// The cell's certificate authority, if this node has its key.
    pub fn authority(&self, dir: &DataDir) -> Result<Option<Authority>, IdentityError> {
        let path = dir.join(AUTHORITY);
        let open = |held: &AuthorityKey| Authority::open(held, &self.cell_name);
        let is_ours = |held: &AuthorityKey| open(held).is_ok_and(|it| *it.cell() == self.cell);
        let why = match twice::read(&path, "an authority", is_ours).map(|held| held.as_ref().map(open)) {
            Ok(None) => return Ok(None),
            Ok(Some(Ok(authority))) if *authority.cell() == self.cell => return Ok(Some(authority)),
            // One of the two files belongs to another node, and we cannot tell which.
            Ok(Some(Ok(_))) => return Err(damaged(dir, AUTHORITY)(TlsError::OtherAuthority)),
            Ok(Some(Err(why))) => why.to_string(),
            Err(DirError::Unreadable { why, .. }) => why,
            Err(error) => return Err(error.into()),
        };
        quarantine::put(dir.path(), &path, &why)?;
        Ok(None)
    }

    /// The key with which the node in `dir` joins a cell. It is generated at the first attempt, and kept
    /// until one succeeds.
    pub fn joining_key(dir: &DataDir) -> Result<Key, IdentityError> {
        let path = dir.join(JOINING);
        match quarantine::read_json::<Joining>(dir.path(), &path, "a key")?.map(|it| Key::from_pem(&it.key)) {
            Some(Ok(key)) => return Ok(key),
            Some(Err(why)) => quarantine::put(dir.path(), &path, &why.to_string())?,
            None => {}
        }
        let key = Key::generate()?;
        write_json(&path, &Joining { version: 1, key: key.pem() })?;
        Ok(key)
    }

    /// Stores the identity of a node that a cell has admitted. From here on, the directory holds a cell.
    pub fn joined(
        dir: &DataDir,
        key: &Key,
        name: &str,
        cell: &CellId,
        new: NewNode,
    ) -> Result<Identity, IdentityError> {
        let made = Identity {
            version: 1,
            node: key.node(),
            name: name.to_string(),
            key: key.pem(),
            cell: cell.clone(),
            cell_name: new.cell,
            certificate: new.certificate,
            authority: new.authority,
            other: None,
            admitted: Some(new.promise),
            members: new.members,
            removed: None,
        };
        let credentials = made.credentials()?;
        if credentials.cell != *cell {
            return Err(IdentityError::OtherAuthority);
        }
        // Fail if an earlier attempt to create a cell has left an authority behind, which would be mistaken
        // for this cell's.
        made.authority(dir)?;
        made.write(dir.path())?;
        remove(&dir.join(JOINING))?;
        Ok(made)
    }

    fn wants_renewal(&self, now: SystemTime) -> Result<bool, TlsError> {
        let credentials = self.credentials()?;
        let (from, _) = credentials.validity()?;
        // `now < from` means that the certificate was issued while the clock was far ahead, so no node would
        // accept it.
        Ok(now < from || now >= credentials.renew_at()?)
    }

    fn issue(&mut self, authority: &Authority, now: SystemTime) -> Result<(), IdentityError> {
        let key = Key::from_pem(&self.key)?;
        self.certificate = authority.issue(key.public(), &self.name, now)?;
        self.authority = authority.certificate().to_string();
        Ok(())
    }

    fn write(&self, dir: &Path) -> Result<(), IdentityError> {
        Ok(twice::write(&dir.join(IDENTITY), self)?)
    }
}

fn damaged(dir: &DataDir, file: &'static str) -> impl FnOnce(TlsError) -> IdentityError {
    move |source| IdentityError::Damaged { dir: dir.path().display().to_string(), file, source }
}

/// Checks a node's name by the rule of the ledger.
pub(crate) fn valid_name(name: &str) -> Result<String, IdentityError> {
    if is_node(name) { Ok(name.to_string()) } else { Err(IdentityError::Name(name.to_string())) }
}

/// The default name of this node.
pub(crate) fn host_name() -> String {
    let host = nix::unistd::gethostname().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    name_of_host(&host)
}

/// Derives a node name from a host name. Takes the part before the first dot, replaces anything but letters
/// and digits with `-`, and prepends `node-` if it starts with a digit. Falls back to `node`.
fn name_of_host(host: &str) -> String {
    let first = host.split('.').next().unwrap_or_default().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let first = first.trim_matches('-');
    valid_name(first).or_else(|_| valid_name(&format!("node-{first}"))).unwrap_or_else(|_| "node".to_string())
}

#[cfg(test)]
mod tests;
