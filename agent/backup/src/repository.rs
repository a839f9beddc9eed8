//! Opens a repository, lists its backups, and deletes old ones.
//!
//! A backup is a restic snapshot with the tag `covey`. Snapshots tagged `covey-incomplete` are intermediate
//! steps of a backup. All other snapshots are ignored and never deleted.

use std::{cmp::Reverse, sync::Arc};

use rustic_core::{
    ConfigOptions, Credentials, FileType, IndexedFullStatus, KeyOptions, OpenStatus, PruneOptions,
    ReadBackend as _, Repository, RepositoryBackends, RepositoryOptions, RusticResult, WriteBackend as _,
    repofile::{Chunker, SnapshotFile},
};

use crate::{Backup, Error, Fault, Result, Store, store::Backend};

pub(crate) const COMPLETE: &str = "covey";
pub(crate) const INCOMPLETE: &str = "covey-incomplete";
/// Marks a backup that holds the output of a command. It is also the name of the only file in such a backup.
pub(crate) const DUMP: &str = "dump";
/// The prefixes of tags that carry a value.
pub(crate) const ORIGIN: &str = "origin=";
pub(crate) const OWNER: &str = "owner=";
pub(crate) const RELEASE: &str = "release=";
pub(crate) const PAUSE: &str = "pause_ms=";
/// A backup that is dated before an older one has this tag, with the time in milliseconds by which it is sorted.
pub(crate) const ORDER: &str = "order_ms=";
/// An incomplete snapshot older than this is considered abandoned by the node that wrote it.
const MAX_INCOMPLETE_AGE_MS: u64 = 24 * 3_600_000;

pub(crate) type Indexed = Repository<IndexedFullStatus>;

/// An open repository.
pub(crate) struct Repo {
    pub(crate) open: Repository<OpenStatus>,
    pub(crate) backend: Arc<Backend>,
}

fn closed(backend: &Arc<Backend>) -> Result<Repository<()>> {
    let options = RepositoryOptions::default().no_cache(true);
    backend.checked(Repository::new(&options, &RepositoryBackends::new(backend.clone(), None)))
}

impl Repo {
    /// Opens a repository. Returns `None` if it does not exist.
    pub(crate) fn open(store: &Store, repository: &str) -> Result<Option<Repo>> {
        let backend = Arc::new(Backend::new(store, repository)?);
        let closed = closed(&backend)?;
        let password = Credentials::password(&store.password);
        let open = closed.config_id().and_then(|id| id.map(|_| closed.open(&password)).transpose());
        Ok(backend.checked(open)?.map(|open| Repo { open, backend }))
    }

    pub(crate) fn open_or_create(store: &Store, repository: &str) -> Result<Repo> {
        if let Some(repo) = Repo::open(store, repository)? {
            return Ok(repo);
        }
        let backend = Arc::new(Backend::new(store, repository)?);
        let closed = closed(&backend)?;
        if !backend.checked(backend.list(FileType::Pack))?.is_empty() {
            let text =
                format_args!("{}/{repository} contains data, but its `config` file is missing", store.url);
            return Err(Error::new(Fault::Store, text));
        }
        let create = || {
            // An interrupted creation may have left a key that accepts the same password but cannot decrypt
            // the new repository.
            for key in backend.list(FileType::Key)? {
                backend.remove(FileType::Key, &key, false)?;
            }
            // Use fixed-size chunks: databases modify their files in place, and content-defined chunking
            // would dominate the backup time.
            let config = ConfigOptions::default().set_chunker(Chunker::FixedSize);
            closed.init(&Credentials::password(&store.password), &KeyOptions::default(), &config)
        };
        Ok(Repo { open: backend.checked(create())?, backend })
    }

    /// Converts rustic's errors.
    pub(crate) fn checked<T>(&self, result: RusticResult<T>) -> Result<T> {
        self.backend.checked(result)
    }

    /// Reloads the repository's index.
    pub(crate) fn indexed(&self) -> Result<Indexed> {
        let key = Credentials::Masterkey(self.open.key());
        self.checked(closed(&self.backend)?.open(&key).and_then(Repository::to_indexed))
    }

    /// Lists covey's complete and incomplete snapshots, newest first.
    pub(crate) fn snapshots(&self) -> Result<Vec<SnapshotFile>> {
        let is_ours = |snapshot: &SnapshotFile| is_complete(snapshot) || snapshot.tags.contains(INCOMPLETE);
        let mut all = self.checked(self.open.get_matching_snapshots(is_ours))?;
        all.sort_by_key(|snapshot| Reverse((order_ms(snapshot), snapshot.time.timestamp())));
        Ok(all)
    }

    /// Lists the complete backups, newest first.
    pub(crate) fn backups(&self) -> Result<Vec<Backup>> {
        Ok(self.snapshots()?.iter().filter(|snapshot| is_complete(snapshot)).map(describe).collect())
    }

    /// The newest backup, or the one whose id begins with `id`.
    pub(crate) fn find(&self, id: Option<&str>) -> Result<SnapshotFile> {
        let fits =
            |snapshot: &SnapshotFile| id.is_none_or(|id| snapshot.id.to_hex().as_str().starts_with(id));
        let mut found = self.snapshots()?.into_iter().filter(is_complete).filter(fits);
        let text = match (found.next(), found.next(), id) {
            (Some(one), None, _) | (Some(one), _, None) => return Ok(one),
            (Some(_), Some(_), Some(id)) => format!("the ids of several backups begin with {id:?}"),
            (None, _, Some(id)) => format!("the store has no backup {id:?} of it"),
            (None, _, None) => "the store has no backup of it".into(),
        };
        Err(Error::new(Fault::NoBackup, text))
    }

    /// Deletes the snapshots and data that the new backup makes obsolete. `all` is the list returned by
    /// `snapshots`.
    ///
    /// The repository is not locked, so a concurrent backup on another node may rely on data that appears
    /// unused. Such data is therefore only marked at first. A call 23 hours later deletes it if it is still
    /// unused.
    pub(crate) fn tidy(&self, all: &[SnapshotFile], new: &Backup, keep: Option<u32>) -> Result<()> {
        let (mut complete, incomplete): (Vec<_>, Vec<_>) =
            all.iter().partition(|snapshot| is_complete(snapshot));
        // A user must not rotate out the backups of an earlier user of the same name.
        complete.retain(|snapshot| describe(snapshot).owner_id == new.owner_id);
        // Dumps and backups of volumes cannot replace each other, so `keep` applies to each kind separately.
        complete.retain(|snapshot| describe(snapshot).is_dump == new.is_dump);
        let backups: Vec<Backup> = complete.iter().map(|snapshot| describe(snapshot)).collect();
        let expired = keep.map(|keep| expired(&backups, &new.id, keep as usize)).unwrap_or_default();
        let abandoned = incomplete.into_iter().filter(|snapshot| {
            let step = describe(snapshot);
            step.origin == new.origin || step.time_ms.saturating_add(MAX_INCOMPLETE_AGE_MS) < new.time_ms
        });
        let ids: Vec<_> = expired.iter().map(|at| complete[*at]).chain(abandoned).map(|old| old.id).collect();
        self.checked(self.open.delete_snapshots(&ids))?;
        if expired.is_empty() {
            return Ok(());
        }
        self.prune()
    }

    /// Marks unused data, and deletes the data that was marked at least 23 hours ago.
    pub(crate) fn prune(&self) -> Result<()> {
        let options = PruneOptions::default().fast_repack(true);
        self.checked(self.open.prune_plan(&options).and_then(|plan| self.open.prune(&options, plan)))
    }
}

fn is_complete(snapshot: &SnapshotFile) -> bool {
    snapshot.tags.contains(COMPLETE)
}

/// Returns the position of a snapshot among the others. Otherwise a backup with a date in the future would remain the
/// newest one after the clock was corrected.
pub(crate) fn order_ms(snapshot: &SnapshotFile) -> i64 {
    let tagged = snapshot.tags.iter().find_map(|tag| tag.strip_prefix(ORDER)?.parse().ok());
    tagged.unwrap_or_else(|| snapshot.time.timestamp().as_millisecond())
}

pub(crate) fn describe(snapshot: &SnapshotFile) -> Backup {
    let tag = |prefix: &str| snapshot.tags.iter().find_map(|tag| tag.strip_prefix(prefix));
    let summary = snapshot.summary.as_ref();
    let is_dump = snapshot.tags.contains(DUMP);
    let volumes = snapshot.paths.iter().filter(|_| !is_dump);
    Backup {
        id: snapshot.id.to_hex().as_str().into(),
        time_ms: u64::try_from(snapshot.time.timestamp().as_millisecond()).unwrap_or(0),
        host: snapshot.hostname.clone(),
        release: tag(RELEASE).and_then(|number| number.parse().ok()),
        origin: tag(ORIGIN).unwrap_or_default().into(),
        owner_id: tag(OWNER).map(str::to_owned),
        is_dump,
        names: volumes.map(|path| path.trim_start_matches('/').to_owned()).collect(),
        left_out: snapshot.description.iter().flat_map(|text| text.lines()).map(str::to_owned).collect(),
        bytes: summary.map_or(0, |summary| summary.total_bytes_processed),
        added_bytes: summary.map_or(0, |summary| summary.data_added_packed),
        pause_ms: tag(PAUSE).and_then(|ms| ms.parse().ok()),
    }
}

/// Returns the indices of the backups to delete. `backups` must be sorted newest first. `new` is always
/// retained, even with clock skew.
///
/// In addition to the newest `keep` backups, the last backup of each of `keep` earlier origins is retained.
/// Otherwise, a task that restarted with an empty volume would rotate out the backups of the data that it
/// lost.
pub(crate) fn expired(backups: &[Backup], new: &str, keep: usize) -> Vec<usize> {
    let mut origins = Vec::new();
    let mut stays = |at: usize| {
        let Backup { id, origin, .. } = &backups[at];
        let is_last_of_origin = !origins.contains(&origin) && origins.len() <= keep;
        origins.extend(is_last_of_origin.then_some(origin));
        at < keep || is_last_of_origin || id == new
    };
    (0..backups.len()).filter(|at| !stays(*at)).collect()
}
