//! Contexts: the cells that the user has logged in to. Each has credentials and the addresses of its nodes, in a file that
//! only the user can read.

pub(crate) mod endpoint;
pub mod token;

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use api::rotation::RenewedLogin;
use gossip::tls::{ClientCredentials, TlsError};
use ledger::Role;
use model::{
    ids::{CellId, Principal},
    job::name::is_label,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::os;

/// The name that stands for this machine's agent, which is reached by its socket.
pub(crate) const LOCAL: &str = "local";
/// The maximum number of node addresses that a context stores and a command tries.
pub(crate) const MAX_NODES: usize = 16;

/// A cell that the user has logged in to.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) version: u32,
    pub(crate) cell: CellId,
    pub(crate) cell_name: String,
    pub(crate) principal: Principal,
    pub(crate) role: Role,
    /// The nodes' addresses as `HOST:PORT`, in the order in which they are tried.
    pub(crate) nodes: Vec<String>,
    /// The user's private key, in PKCS#8 PEM format.
    pub(crate) key: String,
    /// The user's certificate, in PEM format.
    pub(crate) certificate: String,
    /// The certificate of the cell's authority, in PEM format.
    pub(crate) authority: String,
    /// The default owner of the stacks of Compose files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<String>,
}

/// The `owner` of the context that the command uses.
static REMEMBERED_OWNER: Mutex<Option<String>> = Mutex::new(None);

/// Called once for each cell that a command uses.
pub(crate) fn set_remembered_owner(owner: Option<String>) {
    *REMEMBERED_OWNER.lock() = owner;
}

/// Returns the owner of a Compose file's stack, for a command without `--owner`.
pub(crate) fn remembered_owner() -> Option<String> {
    REMEMBERED_OWNER.lock().clone()
}

/// Why a context cannot be read, stored or used.
#[derive(Debug, thiserror::Error)]
pub enum ContextError {
    #[error("no directory for credentials: set HOME or XDG_CONFIG_HOME")]
    NoHome,
    #[error("cannot {what} {path}: {source}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error("{path} is not a valid context: {source}")]
    Malformed { path: PathBuf, source: serde_json::Error },
    #[error("{path} was written by a newer covey (format {version}): use that version, or log in again")]
    NewerVersion { path: PathBuf, version: u32 },
    #[error("there is no context `{name}`{}", known_names(.known))]
    Unknown { name: String, known: Vec<String> },
    #[error(
        "`{0}` is not a valid context name: a lower-case letter, then lower-case letters, digits and -, at most 63 characters"
    )]
    InvalidName(String),
    #[error("`{LOCAL}` is the name for this machine's agent: choose another name for the context")]
    ReservedName,
    #[error("the credentials of context `{name}` are not usable: {source}. Log in again")]
    Credentials { name: String, source: TlsError },
}

fn known_names(names: &[String]) -> String {
    match names {
        [] => "; `covey login` creates one".to_owned(),
        names => format!("; the contexts are {LOCAL}, {}", names.join(", ")),
    }
}

impl Context {
    pub(crate) fn credentials(&self, name: &str) -> Result<ClientCredentials, ContextError> {
        ClientCredentials::new(&self.key, &self.certificate, &self.authority)
            .map_err(|source| ContextError::Credentials { name: name.to_owned(), source })
    }
}

/// The directory of the contexts: `contexts/NAME.json`, and `current` with the name of the selected one.
#[derive(Debug, Clone, Hash)]
pub(crate) struct ContextStore {
    dir: PathBuf,
}

impl ContextStore {
    /// The store of the current user.
    pub(crate) fn open() -> Result<ContextStore, ContextError> {
        Ok(ContextStore::at(os::config_directory().ok_or(ContextError::NoHome)?.join("covey")))
    }

    pub(crate) fn at(dir: PathBuf) -> ContextStore {
        ContextStore { dir }
    }

    /// Returns the name of the selected context, or `None` if commands go to this machine's agent.
    pub(crate) fn current(&self) -> Result<Option<String>, ContextError> {
        let name = read(&self.dir.join("current"))?.map(|text| text.trim().to_owned());
        Ok(name.filter(|name| !name.is_empty() && name != LOCAL))
    }

    /// Selects a context for all further commands.
    pub(crate) fn select(&self, name: &str) -> Result<(), ContextError> {
        if name != LOCAL {
            self.load(name)?;
        }
        self.write(&self.dir.join("current"), format!("{name}\n").as_bytes())
    }

    /// The names of all contexts, sorted.
    pub(crate) fn names(&self) -> Result<Vec<String>, ContextError> {
        let dir = self.dir.join("contexts");
        let entries = match fs::read_dir(&dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(source) => return Err(ContextError::Io { what: "list", path: dir, source }),
        };
        let mut names: Vec<String> = entries
            .flatten()
            .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned()))
            .filter(|name| is_label(name))
            .collect();
        names.sort();
        Ok(names)
    }

    pub(crate) fn load(&self, name: &str) -> Result<Context, ContextError> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let path = self.path(name)?;
        let Some(text) = read(&path)? else {
            return Err(ContextError::Unknown { name: name.to_owned(), known: self.names()? });
        };
        let form = |source| ContextError::Malformed { path: path.clone(), source };
        let Versioned { version } = serde_json::from_str(&text).map_err(form)?;
        if version > 1 {
            return Err(ContextError::NewerVersion { path, version });
        }
        serde_json::from_str(&text).map_err(form)
    }

    pub(crate) fn save(&self, name: &str, context: &Context) -> Result<(), ContextError> {
        let path = self.path(name)?;
        let mut context = context.clone();
        context.nodes.truncate(MAX_NODES);
        let text = serde_json::to_vec_pretty(&context)
            .map_err(|source| ContextError::Malformed { path: path.clone(), source })?;
        self.write(&path, &text)
    }

    /// Checks that a context can be saved and selected. Call this before using a token, which may work only once.
    pub(crate) fn check_writable(&self) -> Result<(), ContextError> {
        for path in [self.dir.clone(), self.dir.join("contexts")] {
            let written = os::create_private_directory(&path)
                .and_then(|()| tempfile::tempfile_in(&path))
                .and_then(|mut file| file.write_all(&[0; 4096]));
            written.map_err(|source| ContextError::Io { what: "store credentials in", path, source })?;
        }
        Ok(())
    }

    fn path(&self, name: &str) -> Result<PathBuf, ContextError> {
        if name == LOCAL {
            return Err(ContextError::ReservedName);
        }
        if !is_label(name) {
            return Err(ContextError::InvalidName(name.to_owned()));
        }
        Ok(self.dir.join("contexts").join(format!("{name}.json")))
    }

    /// Writes a file atomically, with mode 0600 from the start: it may hold a private key.
    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), ContextError> {
        let failed = |what| move |source| ContextError::Io { what, path: path.to_owned(), source };
        let dir = path.parent().unwrap_or(&self.dir);
        os::create_private_directory(dir).map_err(failed("create the directory of"))?;
        let mut temp = tempfile::NamedTempFile::new_in(dir).map_err(failed("write"))?;
        let file = temp.as_file_mut();
        file.write_all(bytes).and_then(|()| file.sync_all()).map_err(failed("write"))?;
        temp.persist(path).map(drop).map_err(|why| failed("write")(why.error))
    }
}

/// Returns `None` if the file does not exist.
fn read(path: &Path) -> Result<Option<String>, ContextError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(ContextError::Io { what: "read", path: path.to_owned(), source }),
    }
}

// The credentials with which a command connects. They change when the cell's authority is replaced.

/// The login of one context.
pub(crate) struct Login {
    /// `None` if the login is kept only in memory.
    store: Option<ContextStore>,
    name: String,
    context: Mutex<Context>,
}

impl Login {
    /// Wraps the `context` that is stored under `name`.
    pub(crate) fn new(store: ContextStore, name: String, context: Context) -> Login {
        Login { store: Some(store), name, context: Mutex::new(context) }
    }

    /// Wraps credentials that last for one command.
    pub(crate) fn in_memory(context: Context) -> Login {
        Login { store: None, name: context.cell_name.clone(), context: Mutex::new(context) }
    }

    /// Replaces the stored node list if `change` returns a new one.
    pub(crate) fn change_nodes(
        &self,
        change: impl FnOnce(&[String]) -> Option<Vec<String>>,
    ) -> Result<(), ContextError> {
        let Some(store) = &self.store else { return Ok(()) };
        let context = store.load(&self.name)?;
        change(&context.nodes).map_or(Ok(()), |nodes| store.save(&self.name, &Context { nodes, ..context }))
    }

    pub(crate) fn credentials(&self) -> Result<ClientCredentials, ContextError> {
        self.context.lock().credentials(&self.name)
    }

    /// Switches to a renewed certificate from a node, and stores it. Returns false if the certificate is not
    /// for this user.
    pub(crate) fn renew(&self, RenewedLogin { certificate, authority }: RenewedLogin) -> bool {
        let mut context = self.context.lock();
        let checked = ClientCredentials::new(&context.key, &certificate, &authority);
        let Some(new) = checked.ok().filter(|new| new.principal == context.principal) else { return false };
        if new.cell == context.cell {
            return true;
        }
        *context = Context { cell: new.cell, certificate, authority, ..context.clone() };
        let Some(store) = &self.store else { return true };
        let stored = store.load(&self.name).and_then(|stored| match stored.key == context.key {
            true => store.save(&self.name, &Context { nodes: stored.nodes, ..context.clone() }),
            // The user has logged in again meanwhile.
            false => Ok(()),
        });
        if let Err(why) = stored {
            say!(
                "covey: warning: the cell has a new authority, and your new certificate is not stored: {why}"
            );
        }
        true
    }

    /// Picks up credentials that another command has stored for this user. Returns whether they come from a
    /// different authority.
    pub(crate) fn reload(&self) -> bool {
        let mut context = self.context.lock();
        let stored = self.store.as_ref().and_then(|store| store.load(&self.name).ok());
        let newer = stored.filter(|it| it.principal == context.principal && it.cell != context.cell);
        newer.map(|newer| *context = newer).is_some()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    #[cfg(unix)]
    use std::os::unix::fs::PermissionsExt;

    fn context() -> Context {
        Context {
            version: 1,
            cell: CellId("ab".repeat(32)),
            cell_name: "lab".into(),
            principal: Principal("ann".into()),
            role: Role::User,
            nodes: (0..20).map(|n| format!("n{n}:7411")).collect(),
            key: "k".into(),
            certificate: "c".into(),
            authority: "a".into(),
            owner: None,
        }
    }

    #[test]
    fn only_the_user_can_read_contexts() {
        let temp = tempfile::tempdir().unwrap();
        let store = ContextStore::at(temp.path().join("covey"));
        assert_eq!((store.current().unwrap(), store.names().unwrap()), (None, vec![]));
        store.save("lab", &context()).unwrap();
        store.save("b", &context()).unwrap();
        store.select("lab").unwrap();
        assert_eq!(store.names().unwrap(), ["b", "lab"]);
        assert_eq!(store.current().unwrap().as_deref(), Some("lab"));
        let read = store.load("lab").unwrap();
        assert_eq!((read.nodes.len(), read.principal.0.as_str()), (MAX_NODES, "ann"));
        #[cfg(unix)]
        for (path, mode) in [
            ("covey", 0o700),
            ("covey/contexts", 0o700),
            ("covey/contexts/lab.json", 0o600),
            ("covey/current", 0o600),
        ] {
            let found = fs::metadata(temp.path().join(path)).unwrap().permissions().mode();
            assert_eq!(found & 0o777, mode, "{path}");
        }
        store.select(LOCAL).unwrap();
        assert_eq!(store.current().unwrap(), None);
        assert!(store.select("c").unwrap_err().to_string().contains("the contexts are local, b, lab"));
        assert!(matches!(store.save(LOCAL, &context()), Err(ContextError::ReservedName)));
        assert!(matches!(store.save("../x", &context()), Err(ContextError::InvalidName(_))));
    }

    #[test]
    fn invalid_context_files_are_named() {
        let temp = tempfile::tempdir().unwrap();
        let store = ContextStore::at(temp.path().to_owned());
        store.save("lab", &context()).unwrap();
        let path = temp.path().join("contexts/lab.json");
        for (text, wanted) in [
            ("", "is not a valid context"),
            ("{}", "missing field `version`"),
            ("{\"version\": 1}", "missing field `cell`"),
            ("{\"version\": 2}", "was written by a newer covey (format 2)"),
        ] {
            fs::write(&path, text).unwrap();
            let why = store.load("lab").err().unwrap().to_string();
            assert!(why.contains(wanted), "{text}: {why}");
        }
        assert!(context().credentials("lab").unwrap_err().to_string().contains("Log in again"));
    }
}
