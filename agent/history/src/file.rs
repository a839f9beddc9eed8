//! One SQLite database: what one node has recorded, or a copy of it.

use std::{fs, path::Path, time::Instant};

use api::EventRecord;
use host::private_files;
use rusqlite::{Connection, OptionalExtension};
use wire::observe::history::{Answer, Batch, FileId, Minute, Position, Query};

use crate::{
    error::{Error, Result},
    events,
    number::{int, uint},
    sampler::Slot,
    usage,
};

/// The usual size of the write-ahead log.
pub(crate) const LOG_BYTES: u64 = 512 << 10;
const MAX_BATCH_EVENTS: usize = 500;
const MAX_BATCH_ROWS: usize = 4_000;
/// The maximum length of the name of an owner, a job or a node.
pub(crate) const MAX_NAME_BYTES: usize = 63;
/// The maximum number of events in a file, so that a flood of events cannot displace the usage data.
const MAX_EVENTS: u64 = 100_000;
/// When a file must shrink, owners with more events than this lose them before anything else is deleted.
const PROTECTED_EVENTS: u64 = 20_000;
/// The number of events written between checks of `MAX_EVENTS`.
const EVENTS_PER_CHECK: usize = 1_000;

pub(crate) struct File {
    /// The connection. Other modules must only read from it.
    pub(crate) db: Connection,
    /// The name of the node that has recorded it.
    pub(crate) node: String,
    pub(crate) position: Position,
    /// The size of the database, excluding the write-ahead log.
    pub(crate) bytes: u64,
    pub(crate) is_in_memory: bool,
    /// The last write since it was opened.
    pub(crate) written: Option<Instant>,
    unchecked_events: usize,
}

impl File {
    pub(crate) fn in_memory(node: &str) -> Result<File> {
        let db = Connection::open_in_memory()?;
        db.execute_batch(
            "PRAGMA auto_vacuum = FULL; PRAGMA user_version = 1; PRAGMA temp_store = MEMORY;
            CREATE TABLE file (node TEXT, last_minute INTEGER, last_event INTEGER);",
        )?;
        db.execute("INSERT INTO file VALUES (?, 0, 0)", [node])?;
        db.execute_batch(events::SCHEMA)?;
        usage::create(&db)?;
        File::new(db, true)
    }

    /// Opens an existing file. With `durable`, each write is synced to disk. Otherwise, a power failure can
    /// lose the latest writes.
    pub(crate) fn open(path: &Path, durable: bool) -> Result<File> {
        let db = Connection::open(path)?;
        // Check the schema, because SQLite treats an empty file as a new database.
        db.query_row("SELECT 1 FROM sqlite_schema WHERE name = 'file'", [], |_| Ok(()))?;
        db.pragma_update(None, "journal_mode", "WAL")?;
        db.pragma_update(None, "synchronous", if durable { "FULL" } else { "NORMAL" })?;
        db.pragma_update(None, "temp_store", "MEMORY")?;
        db.pragma_update(None, "cache_size", 48)?;
        db.pragma_update(None, "wal_autocheckpoint", 100)?;
        db.pragma_update(None, "journal_size_limit", int(LOG_BYTES))?;
        db.pragma_update(None, "busy_timeout", 0)?;
        File::new(db, false)
    }

    fn new(db: Connection, is_in_memory: bool) -> Result<File> {
        let node = db.query_row("SELECT node FROM file", [], |row| row.get(0))?;
        let position = Position::default();
        let mut file =
            File { db, node, position, bytes: 0, is_in_memory, written: None, unchecked_events: 0 };
        file.measure()?;
        Ok(file)
    }

    /// Writes all content to a new file, and opens that.
    pub(crate) fn save(&self, path: &Path, durable: bool) -> Result<File> {
        let temp = path.with_file_name("new.tmp");
        let save = || {
            path.parent().map(private_files::create_directory).transpose()?;
            let file = private_files::open_file(&temp)?;
            file.set_len(0)?;
            self.db.execute("VACUUM INTO ?", [temp.to_string_lossy()])?;
            file.sync_all()?;
            drop(file);
            fs::rename(&temp, path)?;
            File::open(path, durable)
        };
        save().inspect_err(|_| [&temp, path].into_iter().for_each(remove))
    }

    fn measure(&mut self) -> Result<()> {
        let position = |row: &rusqlite::Row<'_>| Ok(Position { minute: uint(row, 0)?, event: uint(row, 1)? });
        self.position = self.db.query_row("SELECT last_minute, last_event FROM file", [], position)?;
        let pragma = |name| self.db.pragma_query_value(None, name, |row| uint(row, 0));
        self.bytes = pragma("page_count")? * pragma("page_size")?;
        Ok(())
    }

    fn transaction<T>(&mut self, change: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T> {
        let transaction = self.db.transaction()?;
        let result = change(&transaction)?;
        transaction.commit()?;
        self.measure()?;
        Ok(result)
    }

    pub(crate) fn write(&mut self, events: &[EventRecord], slots: &[Slot], minutes: &[Minute]) -> Result<()> {
        self.written = Some(Instant::now());
        self.unchecked_events += events.len();
        let is_due = self.unchecked_events >= EVENTS_PER_CHECK;
        self.unchecked_events %= EVENTS_PER_CHECK;
        self.transaction(|db| {
            events::insert(db, events)?;
            if is_due {
                while events::trim(db, MAX_EVENTS, 0)? > 0 {}
            }
            usage::insert_slots(db, slots)?;
            usage::insert_minutes(db, minutes)
        })
    }

    /// The next rows for a copy that has everything up to `after`.
    pub(crate) fn batch(&self, file: u64, after: Position) -> Result<Batch> {
        let events = events::after(&self.db, after.event, MAX_BATCH_EVENTS)?;
        Ok(Batch { file, after, events, minutes: usage::after(&self.db, after.minute, MAX_BATCH_ROWS)? })
    }

    /// Appends a batch from another node. A batch that does not start at this copy's position is ignored.
    pub(crate) fn append(&mut self, Batch { after, events, minutes, .. }: Batch) -> Result<()> {
        let mut subjects = minutes.iter().flat_map(|minute| &minute.rows).map(|(subject, _)| subject);
        let rows: usize = minutes.iter().map(|minute| minute.rows.len().max(1)).sum();
        // A duplicate sequence number would leave rows that are never deleted.
        let numbers = [after.minute].into_iter().chain(minutes.iter().map(|minute| minute.seq)).map(int);
        if events.len() > MAX_BATCH_EVENTS
            || rows > MAX_BATCH_ROWS
            || !numbers.is_sorted_by(|a, b| a < b)
            || subjects.any(|s| {
                s.owner.len().max(s.job.len()) > MAX_NAME_BYTES
                    || s.job.is_empty() && (s.index > 0 || !s.owner.is_empty())
            })
        {
            return Err(Error::Refused("the batch is too large or not valid"));
        }
        if after != self.position {
            return Ok(());
        }
        self.write(&events.into_iter().map(events::bounded).collect::<Vec<_>>(), &[], &minutes)
    }

    pub(crate) fn read(&self, query: &Query) -> Result<Answer> {
        let File { db, node, .. } = self;
        let mut answer = Answer::default();
        match query {
            Query::Events { call, owners } => {
                answer.events = events::latest(db, node, call, owners.as_ref())?
            }
            Query::Series { call, start_s, end_s } => {
                answer.steps = usage::series(db, call, *start_s, *end_s)?
            }
            Query::Totals(call) => answer.totals = usage::totals(db, node, call)?,
            Query::Files => {}
        }
        Ok(answer)
    }

    /// Returns the Unix time of the minute that lies `count` recorded minutes before the newest one.
    pub(crate) fn minute_before(&self, count: u64) -> Result<Option<u64>> {
        let sql = "SELECT time_s FROM minutes ORDER BY time_s DESC LIMIT 1 OFFSET ?";
        Ok(self.db.query_row(sql, [int(count)], |row| uint(row, 0)).optional()?)
    }

    /// Deletes all rows older than `time_s`. Returns whether any rows remain.
    pub(crate) fn expire(&mut self, time_s: u64) -> Result<bool> {
        self.transaction(|db| {
            db.execute("DELETE FROM events WHERE time_ms < ?", [int(time_s * 1000)])?;
            if usage::delete_minutes(db, &format!("time_s < {time_s}"))? > 0 {
                usage::delete_unused_subjects(db)?;
            }
            db.prepare("SELECT 1 FROM events UNION ALL SELECT 1 FROM minutes")?.exists([])
        })
    }

    /// Deletes the rows that were written first until the file has at most this size, or no rows. Each transaction is small,
    /// since it needs disk space itself.
    pub(crate) fn shrink(&mut self, bytes: u64) -> Result<()> {
        let first = |table| {
            format!(
                "seq <= (SELECT seq FROM {table} ORDER BY seq LIMIT 1 OFFSET (SELECT count(*) / 50 FROM {table}))"
            )
        };
        let delete = |db: &Connection| {
            let events = db.execute(&format!("DELETE FROM events WHERE {}", first("events")), [])?;
            Ok(events + usage::delete_minutes(db, &first("minutes"))?)
        };
        while self.bytes > bytes && self.transaction(|db| events::trim(db, 0, PROTECTED_EVENTS))? > 0 {}
        while self.bytes > bytes && self.transaction(delete)? > 0 {}
        self.transaction(usage::delete_unused_subjects)?;
        Ok(self.db.query_row("PRAGMA wal_checkpoint", [], |_| Ok(()))?)
    }
}

/// Returns a file's base name, `NODE-NUMBER`.
pub(crate) fn name(id: FileId) -> String {
    format!("{}-{}", id.node, id.number)
}

/// Deletes a database with its logs.
pub(crate) fn remove(path: &Path) {
    for suffix in ["-wal", "-shm", "-journal", ""] {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        // Most of these files usually do not exist.
        let _ = fs::remove_file(name);
    }
}
