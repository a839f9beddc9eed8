//! A disk in memory with delays. It survives crashes of its node, which may lose the writes in progress.

use std::{
    collections::BTreeMap,
    future::Future,
    ops::Range,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use raft::{Disk, DiskChange, DiskError, MetaKey};

use super::runtime::{chance, now, random_in, sleep_until};

#[derive(Debug, Clone, Default)]
struct Stored {
    log: BTreeMap<u64, Vec<u8>>,
    notes: BTreeMap<MetaKey, Vec<u8>>,
    snapshot: Option<Vec<u8>>,
    /// When all writes so far will be done, in virtual time.
    busy_until: u64,
    full: bool,
    /// Records that could not be decoded. There must be none.
    damaged: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryDisk(Arc<Mutex<Stored>>);

impl MemoryDisk {
    pub(crate) fn set_full(&self, full: bool) {
        self.0.lock().unwrap().full = full;
    }

    /// Another disk with the same contents.
    pub(crate) fn copy(&self) -> MemoryDisk {
        let stored = self.0.lock().unwrap().clone();
        MemoryDisk(Arc::new(Mutex::new(Stored { full: false, ..stored })))
    }

    /// The index of the last entry in the log.
    pub(crate) fn last_index(&self) -> u64 {
        self.0.lock().unwrap().log.last_key_value().map_or(0, |(index, _)| *index)
    }

    pub(crate) fn damaged_records(&self) -> Vec<String> {
        self.0.lock().unwrap().damaged.clone()
    }
}

/// A write in progress. If its node crashes, the write is applied with probability 1/2.
struct PendingWrite {
    stored: Arc<Mutex<Stored>>,
    changes: Vec<DiskChange>,
}

impl PendingWrite {
    fn apply(&mut self) {
        let mut stored = self.stored.lock().unwrap();
        for change in self.changes.drain(..) {
            match change {
                DiskChange::Append(index, record) => drop(stored.log.insert(index, record)),
                DiskChange::TruncateFrom(index) => drop(stored.log.split_off(&index)),
                DiskChange::PurgeUpTo(index) => stored.log = stored.log.split_off(&(index + 1)),
                DiskChange::Meta(note, record) => drop(stored.notes.insert(note, record)),
                DiskChange::Snapshot(snapshot) => stored.snapshot = Some(snapshot),
                DiskChange::Clear => (stored.log, stored.notes, stored.snapshot) = Default::default(),
            }
        }
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        if !self.changes.is_empty() && chance(500) {
            self.apply();
        }
    }
}

impl Disk for MemoryDisk {
    async fn write(&self, changes: Vec<DiskChange>) -> Result<(), DiskError> {
        let mut write = PendingWrite { stored: self.0.clone(), changes };
        // Mostly fast, sometimes slowed down by other load.
        let micros = if chance(20) { random_in(5_000..60_000) } else { random_in(100..2_000) };
        let done = {
            let mut stored = self.0.lock().unwrap();
            stored.busy_until = stored.busy_until.max(now()) + micros * 1_000;
            stored.busy_until
        };
        sleep_until(done).await;
        if self.0.lock().unwrap().full {
            write.changes.clear();
            return Err(DiskError::Full { path: PathBuf::from("memory") });
        }
        write.apply();
        Ok(())
    }

    fn log_entries(&self, range: Range<u64>) -> Result<Vec<Vec<u8>>, DiskError> {
        Ok(self.0.lock().unwrap().log.range(range).map(|(_, record)| record.clone()).collect())
    }

    fn last_log_entry(&self) -> Result<Option<Vec<u8>>, DiskError> {
        Ok(self.0.lock().unwrap().log.last_key_value().map(|(_, record)| record.clone()))
    }

    fn meta(&self, note: MetaKey) -> Result<Option<Vec<u8>>, DiskError> {
        Ok(self.0.lock().unwrap().notes.get(&note).cloned())
    }

    fn snapshot(&self) -> Result<Option<Vec<u8>>, DiskError> {
        Ok(self.0.lock().unwrap().snapshot.clone())
    }

    fn damaged_record(&self, what: String, why: String) -> DiskError {
        self.0.lock().unwrap().damaged.push(format!("{what}: {why}"));
        DiskError::Damaged { path: PathBuf::from("memory"), what, why }
    }

    fn run_blocking<T, F>(&self, job: F) -> impl Future<Output = Option<T>> + Send
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let wait = super::runtime::sleep(Duration::from_millis(1));
        async move {
            wait.await;
            Some(job())
        }
    }
}
