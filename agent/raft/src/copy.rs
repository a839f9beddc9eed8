//! `DIR/copy.redb`: the ledger on a node that does not vote. It is copied from other nodes, entry by entry, so
//! that any surviving node can restore the cell. It may lag behind; nothing is decided by it.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};

use host::private_files;
use ledger::{CellGeneration, Ledger};
use redb::{Database, DatabaseError, ReadableTable, ReadableTableMetadata, StorageError, TableDefinition};
use serde_json::Value;

use crate::{LedgerView, file::guarded, read_entry, state::log_limit::MIN_SNAPSHOT_INTERVAL_BYTES};

/// The whole ledger as JSON, under `ledger`.
const FULL: TableDefinition<&str, &[u8]> = TableDefinition::new("whole");
/// The entries after the full ledger, as JSON, keyed by index.
const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("entries");
/// The full ledger is rewritten once the number of entries exceeds both this value and the number of jobs.
const MAX_ENTRIES: u64 = 5_000;
/// redb's default cache may grow to a gigabyte.
const CACHE_BYTES: usize = 256 << 10;

/// Errors of the copy.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("cannot open {path}: {source}")]
    Open { path: PathBuf, source: DatabaseError },
    #[error("cannot write the copy of the ledger to {path}: {source}")]
    Write { path: PathBuf, source: redb::Error },
    #[error("another node sent ledger entries that cannot be decoded: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("another node sent ledger entries from {first} on, but this node has only {has} entries")]
    Gap { first: u64, has: u64 },
    #[error("another node sent the ledger of another cell generation")]
    OtherGeneration,
    #[error("the task that writes the copy of the ledger failed")]
    TaskFailed,
}

impl CopyError {
    /// Whether the content of the file is the cause, and not the disk or another process.
    fn is_damage(&self) -> bool {
        match self {
            CopyError::Open { source: DatabaseError::Storage(StorageError::Io(error)), .. } => {
                matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
            }
            CopyError::Open { source: DatabaseError::DatabaseAlreadyOpen, .. } => false,
            CopyError::Open { .. } => true,
            CopyError::Write { source, .. } => !matches!(source, redb::Error::Io(_)),
            _ => false,
        }
    }
}

/// The copy of the ledger. All methods block on the disk.
pub struct LedgerCopy {
    db: Database,
    path: PathBuf,
    view: Arc<LedgerView>,
    /// The last entry in the file.
    stored_index: u64,
    /// How many more bytes of entries can be appended before the full ledger is rewritten. A voter's log uses
    /// the same rule.
    room_bytes: usize,
    /// The cell generation of the last pull; before the first, that of the file.
    generation: CellGeneration,
}

impl LedgerCopy {
    /// Opens or creates the file. Parts that cannot be read are copied again. A damaged file is renamed to
    /// `copy.damaged`, and a new one is created: other nodes have the same entries.
    pub(crate) fn open(path: &Path, view: Arc<LedgerView>) -> Result<LedgerCopy, CopyError> {
        let make_again = |why: String| {
            tracing::warn!("the copy of the ledger is damaged, and will be rebuilt: {why}");
            // If the rename fails, opening the file again reports the corruption.
            let _ = fs::rename(path, path.with_extension("damaged"));
            open_file(path)
        };
        let (db, ledger) = match guarded(|| open_file(path)) {
            Ok(Err(error)) if error.is_damage() => make_again(error.to_string())?,
            Ok(opened) => opened?,
            Err(panic) => make_again(panic)?,
        };
        let kept = ledger.applied;
        let generation = ledger.cell_generation();
        let entered = view.ledger().cell_generation();
        if kept > 0 && (generation == entered || generation.number > entered.number) {
            view.set_copy(Arc::new(ledger));
        }
        let path = path.to_owned();
        let room_bytes = MIN_SNAPSHOT_INTERVAL_BYTES;
        Ok(LedgerCopy { db, path, view, stored_index: kept, room_bytes, generation })
    }

    /// Returns the cell generation to request from another node. The pulled data is rejected if this node
    /// changes generation in the meantime.
    pub fn begin_pull(&mut self) -> CellGeneration {
        let present = self.view.ledger().cell_generation();
        if std::mem::replace(&mut self.generation, present) != present {
            self.stored_index = 0;
        }
        present
    }

    fn check_generation(&self, ledger: &Ledger) -> Result<(), CopyError> {
        if ledger.cell_generation() == self.generation { Ok(()) } else { Err(CopyError::OtherGeneration) }
    }

    /// Adds entries. The first one has the index `first`.
    pub fn append(&mut self, first: u64, entries: &[Value]) -> Result<(), CopyError> {
        let view = self.view.clone();
        let _copying = view.copying.lock();
        let mut ledger = self.view.ledger();
        self.check_generation(&ledger)?;
        let has = ledger.applied;
        if first > has + 1 || ledger.part_of.is_some() {
            return Err(CopyError::Gap { first, has });
        }
        let mut new = Vec::new();
        let mut clocks = Vec::new();
        for (index, text) in (first..).zip(entries) {
            if index > has {
                let text = serde_json::to_string(text)?;
                let entry = read_entry(&text)?;
                Arc::make_mut(&mut ledger).apply_parsed(index, &entry, &|json| view.parsed_jobs.take(json));
                new.push((index, text));
                clocks.push(ledger.clock_ms);
            }
        }
        let whole = (self.stored_index != has).then_some(&*ledger);
        self.store(whole, &new)?;
        for ((index, text), clock_ms) in new.into_iter().zip(clocks) {
            self.view.add_recent(index, &text, clock_ms);
        }
        self.view.set_copy(ledger);
        Ok(())
    }

    /// Replaces the whole ledger, if this one is newer.
    pub fn replace(&mut self, text: &str) -> Result<(), CopyError> {
        let ledger: Ledger = serde_json::from_str(text)?;
        let view = self.view.clone();
        let _copying = view.copying.lock();
        self.check_generation(&ledger).and(self.check_generation(&view.ledger()))?;
        if ledger.applied > self.view.ledger().applied {
            self.store(Some(&ledger), &[])?;
            self.view.set_copy(Arc::new(ledger));
        }
        Ok(())
    }

    fn store(&mut self, whole: Option<&Ledger>, new: &[(u64, String)]) -> Result<(), CopyError> {
        if self.view.is_disk_given_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        let text = whole.map(serde_json::to_vec).transpose()?;
        let written = self.write(text.as_deref(), new);
        let rewrite = written.map_err(|source| CopyError::Write { path: self.path.clone(), source })?;
        self.stored_index = whole.map_or(self.stored_index, |ledger| ledger.applied);
        self.stored_index = new.last().map_or(self.stored_index, |(index, _)| *index);
        self.room_bytes = match text {
            Some(text) => text.len().max(MIN_SNAPSHOT_INTERVAL_BYTES),
            None => self.room_bytes.saturating_sub(new.iter().map(|(_, text)| text.len()).sum()),
        };
        if rewrite || self.room_bytes == 0 {
            // Force the next `append` to write the full ledger.
            self.stored_index = 0;
        }
        Ok(())
    }

    /// Returns whether there are too many entries, and the whole ledger should be written.
    fn write(&self, whole: Option<&[u8]>, new: &[(u64, String)]) -> Result<bool, redb::Error> {
        let write = self.db.begin_write()?;
        let many = {
            let mut entries = write.open_table(ENTRIES)?;
            match whole {
                Some(text) => {
                    write.open_table(FULL)?.insert("ledger", text)?;
                    entries.retain(|_, _| false)?;
                }
                None => {
                    for (index, text) in new {
                        entries.insert(index, text.as_bytes())?;
                    }
                }
            }
            entries.len()? > MAX_ENTRIES.max(self.view.ledger().jobs.len() as u64)
        };
        self.view.flush_times.measure(|| write.commit())?;
        Ok(many)
    }
}

fn open_file(path: &Path) -> Result<(Database, Ledger), CopyError> {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    let opened = private_files::open_database(&builder, path);
    let db = opened.map_err(|source| CopyError::Open { path: path.to_owned(), source })?;
    let ledger = read(&db).map_err(|source| CopyError::Write { path: path.to_owned(), source })?;
    Ok((db, ledger))
}

/// Reads the ledger and applies the entries after it. Entries that do not follow are skipped.
fn read(db: &Database) -> Result<Ledger, redb::Error> {
    let write = db.begin_write()?;
    let mut ledger = Ledger::default();
    if let Some(text) = write.open_table(FULL)?.get("ledger")? {
        ledger = serde_json::from_slice(text.value()).unwrap_or_default();
    }
    for row in write.open_table(ENTRIES)?.iter()? {
        let (index, text) = row?;
        if index.value() != ledger.applied + 1 {
            continue;
        }
        let Ok(Ok(entry)) = str::from_utf8(text.value()).map(read_entry) else { break };
        ledger.apply(index.value(), &entry);
    }
    write.commit()?;
    Ok(ledger)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::{Command, Entry};
    use model::ids::{CellId, NodeId};

    use super::*;
    use crate::LedgerUpdate;

    fn entries(nodes: std::ops::Range<u64>) -> Vec<Value> {
        let found = Command::CreateCell { cell: CellId("c".into()), name: "lab".into(), generation: 1 };
        let admit = |n| Command::Admit { node: NodeId(n), name: format!("n{n}") };
        let command = |n| if n == 0 { found.clone() } else { admit(n) };
        let entry = |n| Entry::new(None, n, command(n));
        nodes.map(|n| serde_json::to_value(entry(n)).unwrap()).collect()
    }

    #[test]
    fn a_copy_grows_by_entries_and_is_there_after_a_restart() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("copy.redb");
        let view = Arc::<LedgerView>::default();
        let mut copy = LedgerCopy::open(&path, view.clone()).unwrap();
        copy.append(1, &entries(0..4)).unwrap();
        assert_eq!((view.ledger().applied, view.ledger().roster.len()), (4, 3));
        assert!(matches!(copy.append(7, &entries(6..7)), Err(CopyError::Gap { first: 7, has: 4 })));
        // Entries that are there already are skipped.
        copy.append(4, &entries(3..6)).unwrap();
        assert_eq!((view.ledger().applied, view.ledger().roster.len()), (6, 5));
        let texts = entries(4..6).iter().map(|entry| Arc::<str>::from(entry.to_string())).collect();
        assert_eq!(view.updates_since(4), LedgerUpdate::Entries(texts));
        assert_eq!(view.updates_since(6), LedgerUpdate::Entries(vec![]));
        drop(copy);

        let again = Arc::<LedgerView>::default();
        let mut copy = LedgerCopy::open(&path, again.clone()).unwrap();
        assert_eq!(*again.ledger(), *view.ledger());
        assert!(
            matches!(again.updates_since(2), LedgerUpdate::Full(_)),
            "a restarted node has no entries in memory"
        );
        copy.replace(&serde_json::to_string(&Ledger::default()).unwrap()).unwrap();
        assert_eq!(again.ledger().applied, 6, "an older one is not taken");
        copy.append(7, &entries(6..9)).unwrap();
        drop(copy);
        let last = Arc::<LedgerView>::default();
        let _copy = LedgerCopy::open(&path, last.clone()).unwrap();
        assert_eq!(last.ledger().roster.len(), 8);
    }

    #[test]
    fn a_stored_entry_of_a_higher_level_is_not_applied() {
        let temp = tempfile::tempdir().unwrap();
        let mut copy = LedgerCopy::open(&temp.path().join("copy.redb"), Arc::default()).unwrap();
        let mut stored = entries(0..4);
        stored[2]["level"] = (crate::known_level() + 1).into();
        let stored: Vec<_> = (1..).zip(stored.iter().map(Value::to_string)).collect();
        copy.store(None, &stored).unwrap();
        assert_eq!(read(&copy.db).unwrap().applied, 2);
    }

    #[test]
    fn large_entries_do_not_pile_up() {
        use redb::ReadableDatabase as _;
        let temp = tempfile::tempdir().unwrap();
        let mut copy = LedgerCopy::open(&temp.path().join("copy.redb"), Arc::default()).unwrap();
        copy.append(1, &entries(0..2)).unwrap();
        copy.room_bytes = 10_000;
        let large = Command::RemoveToken { hash: "x".repeat(6_000) };
        let large = [serde_json::to_value(Entry::new(None, 0, large)).unwrap()];
        let stored = [3, 4, 5, 6].map(|index| {
            copy.append(index, &large).unwrap();
            copy.db.begin_read().unwrap().open_table(ENTRIES).unwrap().len().unwrap()
        });
        assert_eq!(stored, [3, 4, 0, 1]);
    }

    #[test]
    fn a_damaged_copy_is_made_again() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("copy.redb");
        let open = || LedgerCopy::open(&path, Arc::default()).unwrap();
        open().append(1, &entries(0..4)).unwrap();
        let whole = fs::read(&path).unwrap();
        let half = whole.len() / 2;
        for damaged in [b"garbage".to_vec(), whole[..half].to_vec(), [&whole[..512], &vec![7; half]].concat()]
        {
            fs::write(&path, damaged).unwrap();
            open().append(1, &entries(0..4)).unwrap();
            assert_eq!(open().view.ledger().applied, 4);
        }
    }

    #[test]
    fn a_copy_that_was_a_voter_goes_on_from_what_it_applied() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("copy.redb");
        let view = Arc::<LedgerView>::default();
        LedgerCopy::open(&path, view.clone()).unwrap().append(1, &entries(0..2)).unwrap();
        // In the meantime, the node was a voter and applied more entries.
        let voted = Arc::<LedgerView>::default();
        voted.set_copy({
            let mut ledger = Ledger::default();
            for (n, text) in (1..).zip(entries(0..5)) {
                ledger.apply(n, &serde_json::from_value(text).unwrap());
            }
            Arc::new(ledger)
        });
        let mut copy = LedgerCopy {
            db: Database::create(temp.path().join("x")).unwrap(),
            path,
            view: voted,
            stored_index: 2,
            room_bytes: MIN_SNAPSHOT_INTERVAL_BYTES,
            generation: CellGeneration::default(),
        };
        copy.append(6, &entries(5..7)).unwrap();
        assert_eq!(read(&copy.db).unwrap().applied, 7);
    }
}
