//! The daily sums, stored in `days.db`.
//!
//! A node computes them from all of its files, including copies, and receives older ones from other nodes.
//! Each sum therefore exists on several nodes, possibly in different versions. The database is open only
//! while in use.

use std::collections::BTreeMap;

use api::observe::series::{Amounts, PastUsageItem};
use host::private_files;
use model::{ids::NodeId, job::Band, util::fnv::fnv1a};
use rusqlite::{Connection, OptionalExtension, Row, params};
use wire::observe::{history::FileId, sql::DailySum};

use crate::{
    directory::Directory,
    error::{Error, Result},
    file::{self, File, MAX_NAME_BYTES},
    number::{int, uint},
    usage,
};

const DAY_S: u64 = 86_400;
/// How many days are kept before the present one.
const RETENTION_DAYS: u64 = 366;
/// The maximum number of sums in one message.
pub const MAX_BATCH_SUMS: usize = 2_000;
/// A node stops accepting sums from other nodes once it has this many (about 60 MiB).
const MAX_SUMS: u64 = 500_000;

const SCHEMA: &str = "
    PRAGMA temp_store = MEMORY; PRAGMA cache_size = 48;
    CREATE TABLE IF NOT EXISTS summed (file TEXT PRIMARY KEY, last_minute INTEGER);
    CREATE TABLE IF NOT EXISTS days (time_s INTEGER, id INTEGER, origin INTEGER, file INTEGER, node TEXT, owner TEXT,
        band TEXT, seconds INTEGER, cpu_hours REAL, cpu_reserved_hours REAL, cpu_limit_hours REAL, memory_gib_hours REAL,
        memory_reserved_gib_hours REAL, memory_limit_gib_hours REAL, PRIMARY KEY (time_s, id)) WITHOUT ROWID;";

impl Directory {
    /// Runs `work` in one transaction on the daily sums. A corrupt database is deleted: the last week is
    /// recomputed, and other nodes have the rest.
    pub(crate) fn with_days<T>(&mut self, work: impl FnOnce(&Connection, &Self) -> Result<T>) -> Result<T> {
        let path = self.path.join("days.db");
        let attempt = || -> Result<T> {
            private_files::create_directory(&self.path)?;
            drop(private_files::open_file(&path)?);
            let mut db = Connection::open(&path)?;
            db.execute_batch(SCHEMA)?;
            let transaction = db.transaction()?;
            let result = work(&transaction, self)?;
            transaction.commit()?;
            Ok(result)
        };
        let result = attempt();
        match &result {
            Ok(_) | Err(Error::Refused(_)) => {}
            Err(error) if error.is_damage() => {
                file::remove(&path);
                let text = format!("{} was damaged and is deleted: {error}", path.display());
                self.warnings.insert(text + "; other nodes have the daily sums too");
            }
            Err(error) => {
                let text = format!("cannot use the daily sums in {}: {error}", path.display());
                self.warnings.insert(text + "; days that are not summed within a week are lost");
            }
        }
        result
    }

    /// Sums one day of one file that has new minutes. Returns false if there was nothing left to sum, or on
    /// an error.
    pub(crate) fn sum_next_day(&mut self) -> bool {
        let sum = |db: &Connection, directory: &Directory| -> Result<bool> {
            for (id, file) in &directory.files {
                let name = file::name(*id);
                let sql = "SELECT last_minute FROM summed WHERE file = ?";
                let summed = db.query_row(sql, [&name], |row| uint(row, 0)).optional()?.unwrap_or(0);
                // Skip a corrupt history file. Regular writes and queries will report it.
                let Ok(Some((sums, last))) = next_day(*id, file, summed) else { continue };
                insert(db, &sums)?;
                db.execute("REPLACE INTO summed VALUES (?, ?)", params![name, int(last)])?;
                return Ok(true);
            }
            Ok(false)
        };
        self.with_days(sum).unwrap_or(false)
    }

    /// Deletes the sums that are older than a year, both by the clock and by the number of later days.
    pub fn expire_days(&mut self, now_s: u64) {
        // `with_days` records a failure as a warning, and the next call tries again.
        let _ = self.with_days(|db, directory| {
            let oldest =
                format!("SELECT DISTINCT time_s FROM days ORDER BY 1 DESC LIMIT 1 OFFSET {RETENTION_DAYS}");
            let by_clock = int(now_s.saturating_sub((RETENTION_DAYS + 1) * DAY_S));
            db.execute(&format!("DELETE FROM days WHERE time_s < min(?, ({oldest}))"), [by_clock])?;
            let files: Vec<_> = directory.files.keys().copied().map(file::name).collect();
            let files = serde_json::json!(files).to_string();
            Ok(db.execute("DELETE FROM summed WHERE file NOT IN (SELECT value FROM json_each(?))", [files])?)
        });
    }

    /// Returns the nodes for which daily sums are stored.
    pub fn summed_nodes(&mut self) -> Vec<NodeId> {
        let list = |db: &Connection, _: &Directory| -> Result<Vec<NodeId>> {
            let mut select = db.prepare("SELECT DISTINCT origin FROM days")?;
            let nodes = select.query_map([], |row| Ok(NodeId(row.get::<_, i64>(0)?.cast_unsigned())))?;
            Ok(nodes.collect::<rusqlite::Result<_>>()?)
        };
        self.with_days(list).unwrap_or_default()
    }

    /// Returns one batch of a node's daily sums, starting at offset `skipped`.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub fn sums_of(&mut self, node: NodeId, skipped: usize) -> Result<Vec<DailySum>> {
        self.with_days(|db, _| {
            let sql = "SELECT * FROM days WHERE origin = ? ORDER BY time_s, id LIMIT ? OFFSET ?";
            let mut select = db.prepare(sql)?;
            let sums =
                select.query_map([node.0.cast_signed(), MAX_BATCH_SUMS as i64, skipped as i64], decode)?;
            Ok(sums.collect::<rusqlite::Result<_>>()?)
        })
    }

    /// Stores daily sums received from another node.
    ///
    /// # Errors
    /// Fails if the sums are invalid or too many, or if they cannot be written.
    pub fn store_sums(&mut self, sums: &[DailySum]) -> Result<()> {
        let is_valid = |sum: &DailySum| {
            sum.owner.len().max(sum.node.len()) <= MAX_NAME_BYTES && sum.time_s.is_multiple_of(DAY_S)
        };
        if sums.len() > MAX_BATCH_SUMS || !sums.iter().all(is_valid) {
            return Err(Error::Refused("the batch of daily sums is too large or invalid"));
        }
        self.with_days(|db, _| match db.query_row("SELECT count(*) FROM days", [], |row| uint(row, 0))? {
            MAX_SUMS.. => Err(Error::Refused("the node has reached its limit of daily sums")),
            _ => insert(db, sums),
        })
    }
}

/// Sums the day that contains the first minute after sequence number `summed`. Also returns the sequence
/// number up to which all minutes are then summed.
fn next_day(id: FileId, file: &File, summed: u64) -> Result<Option<(Vec<DailySum>, u64)>> {
    let first = "SELECT time_s FROM minutes WHERE seq > ? ORDER BY seq LIMIT 1";
    let first = file.db.query_row(first, [int(summed)], |row| uint(row, 0)).optional()?;
    let Some(time_s) = first.map(|minute| minute / DAY_S * DAY_S) else { return Ok(None) };
    let last = "SELECT coalesce(
        (SELECT seq - 1 FROM minutes WHERE seq > ? AND +time_s NOT BETWEEN ? AND ? ORDER BY seq LIMIT 1),
        (SELECT max(seq) FROM minutes))";
    let last = file.db.query_row(last, [summed, time_s, time_s + DAY_S - 1].map(int), |row| uint(row, 0))?;
    let mut totals = BTreeMap::<(String, Band), PastUsageItem>::new();
    usage::by_subject(&file.db, time_s..time_s + DAY_S, |subject, item| {
        if !subject.in_alloc {
            crate::answer::add_item(totals.entry((subject.owner, subject.band)).or_default(), &item);
        }
    })?;
    let sums = totals.into_iter().map(|((owner, band), total)| {
        let PastUsageItem { task_seconds, cpu_core_hours, memory_gib_hours, .. } = total;
        let node = file.node.clone();
        DailySum { file: id, node, time_s, owner, band, task_seconds, cpu_core_hours, memory_gib_hours }
    });
    Ok(Some((sums.collect(), last)))
}

/// Returns the id shared by all versions of a sum, which is the FNV-1a hash of its key.
fn id(sum: &DailySum) -> i64 {
    let key = format!("{} {} {} {}", file::name(sum.file), sum.time_s, sum.band, sum.owner);
    fnv1a(key.bytes()).cast_signed()
}

/// Inserts sums, never replacing a more complete version. A day therefore keeps its sum when its minutes
/// begin to expire.
fn insert(db: &Connection, sums: &[DailySum]) -> Result<()> {
    let mut insert = db.prepare(
        "REPLACE INTO days SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14
        WHERE NOT EXISTS (SELECT 1 FROM days WHERE time_s = ?1 AND id = ?2 AND seconds >= ?8)",
    )?;
    for sum in sums {
        let cpu = sum.cpu_core_hours;
        let memory = sum.memory_gib_hours;
        insert.execute(params![
            int(sum.time_s),
            id(sum),
            sum.file.node.0.cast_signed(),
            sum.file.number.cast_signed(),
            sum.node,
            sum.owner,
            sum.band.as_str(),
            int(sum.task_seconds),
            cpu.usage,
            cpu.reservation,
            cpu.limit,
            memory.usage,
            memory.reservation,
            memory.limit,
        ])?;
    }
    Ok(())
}

fn decode(row: &Row<'_>) -> rusqlite::Result<DailySum> {
    let bits = |column: usize| row.get::<_, i64>(column).map(i64::cast_unsigned);
    let amounts = |first: usize| -> rusqlite::Result<Amounts> {
        Ok(Amounts { usage: row.get(first)?, reservation: row.get(first + 1)?, limit: row.get(first + 2)? })
    };
    Ok(DailySum {
        time_s: uint(row, 0)?,
        file: FileId { node: NodeId(bits(2)?), number: bits(3)? },
        node: row.get(4)?,
        owner: row.get(5)?,
        band: row.get::<_, String>(6)?.parse().unwrap_or(Band::Free),
        task_seconds: uint(row, 7)?,
        cpu_core_hours: amounts(8)?,
        memory_gib_hours: amounts(11)?,
    })
}
