//! Credentials for registries: those of the cell, in `DIR/registries.json` on each node, and those of a file on
//! this machine. The cell's file has mode 0600 and is not encrypted: root on any node can read it.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
};

use agent_member::dir::{self, DirError};
use api::Secret;
use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use sys::os::if_found;
use wire::images::{Credential, Login};

use super::{endpoint::DOCKER_HUB, locked};

/// A failure to read or store credentials. The messages contain no secrets.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error("the credentials in {path} cannot be read: {why}")]
    File { path: PathBuf, why: String },
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct StoredCredentials {
    #[serde(default)]
    registries: Vec<Credential>,
}

/// The parts of Docker's `config.json` that are used.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DockerConfig {
    auths: BTreeMap<String, DockerAuth>,
    /// The credential helper of each registry.
    cred_helpers: BTreeMap<String, String>,
    /// The credential helper of all other registries.
    creds_store: Option<String>,
}

#[derive(Deserialize)]
struct DockerAuth {
    /// Base64 of `user:password`.
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    /// An OAuth refresh token, which takes the place of the password.
    identitytoken: Option<String>,
}

impl DockerAuth {
    fn has_identity_token(&self) -> bool {
        self.identitytoken.as_ref().is_some_and(|token| !token.is_empty())
    }
}

pub(super) struct Credentials {
    path: PathBuf,
    file: Option<PathBuf>,
    known: Mutex<BTreeMap<String, Credential>>,
}

impl Credentials {
    pub(super) fn open(path: &Path, file: Option<PathBuf>) -> Result<Credentials, CredentialsError> {
        let data = path.parent().unwrap_or(path);
        let kept: StoredCredentials =
            dir::quarantine::read_json(data, path, "credentials for registries")?.unwrap_or_default();
        let known =
            kept.registries.into_iter().map(|credential| (credential.registry.clone(), credential)).collect();
        Ok(Credentials { path: path.to_path_buf(), file, known: Mutex::new(known) })
    }

    /// Adds the credentials that are newer than the known ones. Returns whether there were any.
    pub(super) fn merge(&self, credentials: Vec<Credential>) -> Result<bool, CredentialsError> {
        let mut known = locked(&self.known);
        let mut merged = known.clone();
        for credential in credentials {
            if merged.get(&credential.registry).is_none_or(|known| known.set_ms < credential.set_ms) {
                merged.insert(credential.registry.clone(), credential);
            }
        }
        if merged == *known {
            return Ok(false);
        }
        let kept = StoredCredentials { registries: merged.values().cloned().collect() };
        dir::write_json(&self.path, &kept)?;
        *known = merged;
        Ok(true)
    }

    /// Replaces all credentials, in memory only. Returns whether they changed.
    pub(super) fn replace(&self, credentials: Vec<Credential>) -> bool {
        let new: BTreeMap<_, _> = credentials.into_iter().map(|it| (it.registry.clone(), it)).collect();
        std::mem::replace(&mut *locked(&self.known), new.clone()) != new
    }

    pub(super) fn all(&self) -> Vec<Credential> {
        locked(&self.known).values().cloned().collect()
    }

    /// The cell's credentials for the registry, or else the file's.
    pub(super) fn login_for(&self, registry: &str) -> Result<Option<Login>, CredentialsError> {
        let of_cell = locked(&self.known).get(registry).and_then(|credential| credential.login.clone());
        match (of_cell, &self.file) {
            (None, Some(file)) => from_file(file, registry),
            (login, _) => Ok(login),
        }
    }

    /// Describes the file's way to log in to the registry, if Docker supports that way and covey does not.
    pub(super) fn unsupported_login(&self, registry: &str) -> Option<String> {
        let path = self.file.as_deref()?;
        let DockerConfig { auths, cred_helpers, creds_store } = read_config(path).ok()?;
        let path = path.display();
        if entry_of(auths, registry).is_some_and(|auth| auth.has_identity_token()) {
            return Some(format!("the `identitytoken` in {path}"));
        }
        let helper = entry_of(cred_helpers, registry).or(creds_store).filter(|name| !name.is_empty())?;
        Some(format!("the credential helper docker-credential-{helper}, which {path} names"))
    }
}

/// Reads a Docker `config.json`. The file is read for every request, so changes take effect without restarting the
/// agent.
fn read_config(path: &Path) -> Result<DockerConfig, CredentialsError> {
    let failed = |why: String| CredentialsError::File { path: path.to_path_buf(), why };
    let text = if_found(fs::read(path)).map_err(|error| failed(error.to_string()))?;
    let Some(text) = text else { return Ok(DockerConfig::default()) };
    // The parser's error message could quote a secret.
    serde_json::from_slice(&text).map_err(|error| {
        failed(format!("line {} does not have the format of Docker's config.json", error.line()))
    })
}

fn entry_of<T>(table: BTreeMap<String, T>, registry: &str) -> Option<T> {
    table.into_iter().find(|(key, _)| host(key) == registry).map(|(_, entry)| entry)
}

/// Looks up a registry's user and password in a Docker `config.json`.
fn from_file(path: &Path, registry: &str) -> Result<Option<Login>, CredentialsError> {
    let failed = |why: String| CredentialsError::File { path: path.to_path_buf(), why };
    let found = entry_of(read_config(path)?.auths, registry).filter(|auth| !auth.has_identity_token());
    let Some(found) = found else { return Ok(None) };
    let login = |user: &str, password: &str| Login { user: user.into(), password: Secret(password.into()) };
    if let (Some(user), Some(password)) = (&found.username, &found.password) {
        return Ok(Some(login(user, password)));
    }
    let Some(encoded) = found.auth.filter(|auth| !auth.is_empty()) else { return Ok(None) };
    let decoded = STANDARD.decode(encoded.trim()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    match decoded.as_deref().and_then(|text| text.split_once(':')) {
        Some((user, password)) => Ok(Some(login(user, password))),
        None => Err(failed(format!("`auth` of {registry} is not USER:PASSWORD in base64"))),
    }
}

/// Extracts a registry's `host[:port]` from user input, which may include a scheme or a path, or use one of
/// Docker Hub's aliases.
pub(crate) fn host(text: &str) -> &str {
    let text = text.split_once("://").map_or(text, |(_, rest)| rest);
    match text.split('/').next().unwrap_or(text) {
        "index.docker.io" | "registry-1.docker.io" | "hub.docker.com" => DOCKER_HUB,
        host => host,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn login(user: &str) -> Option<Login> {
        Some(Login { user: user.into(), password: Secret("secret".into()) })
    }

    fn set(registry: &str, login: Option<Login>, set_ms: u64) -> Credential {
        Credential { registry: registry.into(), login, set_ms }
    }

    #[test]
    fn the_newest_counts_and_is_kept() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("registries.json");
        let open = || Credentials::open(&path, None).unwrap();
        let here = open();
        assert_eq!(here.login_for("r:5000").unwrap(), None);
        assert!(here.merge(vec![set("r:5000", login("ann"), 5)]).unwrap());
        assert!(!here.merge(vec![set("r:5000", login("old"), 4)]).unwrap());
        assert_eq!(open().login_for("r:5000").unwrap(), login("ann"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(here.merge(vec![set("r:5000", None, 6)]).unwrap());
        assert!(!here.merge(vec![set("r:5000", login("ann"), 5)]).unwrap(), "taken away for good");
        assert_eq!(open().login_for("r:5000").unwrap(), None);
    }

    #[test]
    fn dockers_file_counts_where_the_cell_has_nothing() {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("config.json");
        let here = Credentials::open(&temp.path().join("none"), Some(file.clone())).unwrap();
        assert_eq!(here.login_for("docker.io").unwrap(), None, "there may be none");
        let text = r#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "YW5uOnNlY3JldA=="},
            "r:5000": {"username": "bob", "password": "secret"}, "x": {"auth": "%"}}, "credsStore": "pass"}"#;
        fs::write(&file, text).unwrap();
        assert_eq!(here.login_for("docker.io").unwrap(), login("ann"));
        assert_eq!(here.login_for("r:5000").unwrap(), login("bob"));
        here.merge(vec![set("r:5000", login("ann"), 5)]).unwrap();
        assert_eq!(here.login_for("r:5000").unwrap(), login("ann"));
        assert!(here.login_for("x").is_err());
        fs::write(&file, "{\"auths\": secret").unwrap();
        let error = here.login_for("docker.io").unwrap_err().to_string();
        assert!(error.contains("line 1") && !error.contains("secret"), "{error}");
    }
}
