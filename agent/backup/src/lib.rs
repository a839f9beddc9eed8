//! Copies directories into repositories of restic's format, and back (docs/backups.md). It knows nothing of cells and jobs.
//!
//! The agent starts a process for each [`Request`] (see [`child`]). `save` makes a backup: `scan` lists the files, `stage` copies the
//! changing ones on the local disk, and `pause` freezes their writers for the last pass. `restore` writes a backup into a new directory.
//! `repository` lists and deletes backups, and `store` reads and writes the files of a repository.
//! [`transfer`] copies a directory to another node instead, without a repository.

pub mod child;
mod nodes;
mod parallel;
mod pause;
mod repository;
mod restore;
mod save;
mod scan;
mod space;
mod stage;
mod store;
#[cfg(test)]
mod tests;
pub mod transfer;

use std::{fmt::Display, io, path::Path, path::PathBuf};

use serde::{Deserialize, Serialize};

pub use self::pause::{Moment, Writers};
use self::repository::Repo;

/// The repository that every store has. A directory without it is not mounted, or is another one.
pub const FIRST_REPOSITORY: &str = "cell";

/// Where repositories are, and what opens them. Not `Debug`: it has passwords.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Store {
    /// An absolute path, or `s3:URL/BUCKET[/PREFIX]`.
    pub url: String,
    /// This and the next two are for S3.
    pub region: String,
    pub key_id: String,
    pub secret_key: String,
    /// Of all its repositories.
    pub password: String,
}

/// Work on one repository.
#[derive(Clone, Serialize, Deserialize)]
pub struct Request {
    pub store: Store,
    /// Its relative path in the store.
    pub repository: String,
    pub work: Work,
}

/// What is done with a repository.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Work {
    /// Creates the repository if it is missing, and checks the password.
    Prepare,
    List,
    Save(Save),
    Restore(Restore),
}

/// Makes a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Save {
    /// Its subdirectories are copied, except those whose names begin with a dot. Their content may be hostile.
    pub source: PathBuf,
    /// An empty directory for the copies of changing files.
    pub stage: PathBuf,
    /// The name of this node.
    pub host: String,
    /// One word that changes when the source is replaced by another. The last backup of an earlier source is kept longer.
    pub origin: String,
    /// So many backups stay. None: none is deleted.
    pub keep: Option<u32>,
    /// The backup fails if the writers would be frozen for longer, in milliseconds.
    pub max_pause_ms: u64,
    /// Stored with the backup: lines that describe related data outside of the source.
    pub left_out: Vec<String>,
}

/// Writes a backup to the disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restore {
    /// The beginning of its id. None: the newest.
    pub backup: Option<String>,
    /// An empty directory that nobody else writes to.
    pub into: PathBuf,
}

/// A complete backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// That of restic's snapshot: 64 hex digits.
    pub id: String,
    /// The time whose state it has, in milliseconds since 1970.
    pub time_ms: u64,
    pub host: String,
    pub origin: String,
    /// The subdirectories of the source.
    pub names: Vec<String>,
    /// As [`Save::left_out`].
    pub left_out: Vec<String>,
    /// The size of its files, and by how much the store has grown with it.
    pub bytes: u64,
    pub added_bytes: u64,
    /// The longest time for which the writers were frozen. None: there were none.
    pub pause_ms: Option<u64>,
}

/// The result of a request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// Newest first: all for `List`, else the one that was saved or restored.
    pub backups: Vec<Backup>,
    /// The backup was made, but old ones could not be deleted.
    pub warning: Option<String>,
}

/// Why a request has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    pub fault: Fault,
    pub text: String,
}

/// What an error is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// The store cannot be reached, refuses, or is damaged. The text names no file of a volume.
    Store,
    /// The store's URL or password is wrong.
    Settings,
    NoBackup,
    /// The files on this node, or their writers.
    Local,
}

type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn new(fault: Fault, text: impl Display) -> Error {
        Error { fault, text: text.to_string() }
    }

    fn local(text: impl Display) -> Error {
        Error::new(Fault::Local, text)
    }

    /// For `map_err`. `what`: an infinitive.
    fn file(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |why| Error::local(format_args!("cannot {what} {path:?}: {why}"))
    }
}

/// Carries out a request. Blocks, and starts threads.
///
/// # Errors
/// Earlier backups are unchanged then. The caller deletes what is left in `stage` or `into`.
pub fn run(request: &Request, writers: &mut dyn Writers) -> Result<Outcome> {
    let Request { store, repository, work } = request;
    let only = |backups| Outcome { backups, warning: None };
    if !matches!(work, Work::Prepare) {
        store::check_mounted(store)?;
    }
    match work {
        Work::Prepare => Repo::open_or_create(store, repository).map(|_| Outcome::default()),
        Work::List => Repo::open(store, repository)?.map_or(Ok(Vec::new()), |repo| repo.backups()).map(only),
        Work::Save(save) => {
            save::save(&Repo::open_or_create(store, repository)?, save, &save::USUAL, writers)
        }
        Work::Restore(restore) => {
            let repo = Repo::open(store, repository)?;
            let repo = repo.ok_or_else(|| Error::new(Fault::NoBackup, "the store has no backup of it"))?;
            restore::restore(&repo, restore).map(|backup| only(vec![backup]))
        }
    }
}
