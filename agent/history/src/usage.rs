//! The tables of usage: of tasks and of bands, by slot and by minute. All four have the same columns, and are ordered by time,
//! so that a write changes few pages.

use std::collections::{BTreeMap, BTreeSet};

use api::observe::{
    series::{Amounts, PastUsageItem, SeriesCall, Span, UsageSinceCall},
    usage::UsageBy,
};
use model::{ids::base_name, job::Band};
use rusqlite::{Connection, OptionalExtension, Result, Row, params, params_from_iter};
use wire::observe::history::{Figures, Measured, Minute, Subject};

use crate::{
    answer::{Peaks, add, add_total},
    number::{int, uint},
    sampler::{SLOT_S, Slot},
};

/// The table of tasks, and that of bands.
type Tables = [&'static str; 2];
const SLOTS: Tables = ["task_slots", "band_slots"];
const MINUTES: Tables = ["task_minutes", "band_minutes"];
/// How long slots are kept, in seconds.
const SLOT_RETENTION_S: u64 = 62 * 60;
/// The bits of the six slots of a minute.
const ALL_SLOTS: u64 = 0b11_1111;

fn tables() -> impl Iterator<Item = &'static str> {
    SLOTS.into_iter().chain(MINUTES)
}

pub(crate) fn create(db: &Connection) -> Result<()> {
    db.execute_batch(
        "CREATE TABLE subjects (id INTEGER PRIMARY KEY, owner TEXT, job TEXT, task_index INTEGER, band TEXT,
            in_alloc INTEGER, UNIQUE (owner, job, task_index, band, in_alloc));
        CREATE TABLE minutes (seq INTEGER PRIMARY KEY, time_s INTEGER UNIQUE);",
    )?;
    tables().try_for_each(|table| {
        db.execute_batch(&format!(
            "CREATE TABLE {table} (time_s INTEGER, subject INTEGER, slots INTEGER,
                cpu INTEGER, cpu_peak INTEGER, cpu_reservation INTEGER, cpu_limit INTEGER,
                memory INTEGER, memory_peak INTEGER, memory_reservation INTEGER, memory_limit INTEGER,
                PRIMARY KEY (time_s, subject)) WITHOUT ROWID"
        ))
    })
}

fn insert<'a>(
    db: &Connection,
    tables: Tables,
    periods: impl Iterator<Item = (u64, &'a Vec<(Subject, Measured)>)>,
) -> Result<()> {
    let mut find =
        db.prepare("SELECT id FROM subjects WHERE owner = ? AND job = ? AND task_index = ? AND band = ? AND in_alloc = ?")?;
    let into = |table| db.prepare(&format!("REPLACE INTO {table} VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"));
    let mut tasks = into(tables[0])?;
    let mut bands = into(tables[1])?;
    for (time_s, rows) in periods {
        for (Subject { owner, job, index, band, in_alloc }, Measured { slots, cpu, memory }) in rows {
            let subject = params![owner, job, index, band.as_str(), in_alloc];
            let id = match find.query_row(subject, |row| uint(row, 0)).optional()? {
                Some(id) => id,
                None => db
                    .prepare("INSERT INTO subjects VALUES (NULL, ?, ?, ?, ?, ?)")?
                    .insert(subject)?
                    .cast_unsigned(),
            };
            let figures = [cpu, memory].into_iter().flat_map(|f| [f.usage, f.peak, f.reservation, f.limit]);
            let values = [time_s, id, slots & ALL_SLOTS].into_iter().chain(figures).map(int);
            let table = if job.is_empty() { &mut bands } else { &mut tasks };
            table.execute(params_from_iter(values))?;
        }
    }
    Ok(())
}

/// Writes this node's slots, and recomputes the minutes that contain them. If the clock repeats a time, the
/// later slot replaces the earlier one.
pub(crate) fn insert_slots(db: &Connection, slots: &[Slot]) -> Result<()> {
    let Some(now_s) = slots.last().map(|slot| slot.time_s) else { return Ok(()) };
    insert(db, SLOTS, slots.iter().map(|slot| (slot.time_s, &slot.rows)))?;
    for minute in slots.iter().map(|slot| int(slot.time_s / 60 * 60)).collect::<BTreeSet<_>>() {
        for (from, to) in SLOTS.into_iter().zip(MINUTES) {
            let sql = format!(
                "REPLACE INTO {to} SELECT ?1, subject, sum(1 << (time_s - ?1) / {SLOT_S}),
                    round(avg(cpu)), max(cpu_peak), round(avg(cpu_reservation)), round(avg(cpu_limit)),
                    round(avg(memory)), max(memory_peak), round(avg(memory_reservation)), round(avg(memory_limit))
                FROM {from} WHERE time_s BETWEEN ?1 AND ?1 + 59 GROUP BY subject"
            );
            db.execute(&sql, [minute])?;
        }
        // Keep the sequence number at or above the time, so that a file restored from a backup overtakes its
        // copies.
        db.execute("UPDATE file SET last_minute = max(last_minute + 1, ?)", [int(now_s)])?;
        db.execute("REPLACE INTO minutes SELECT last_minute, ? FROM file", [minute])?;
    }
    let oldest_s = now_s.saturating_sub(SLOT_RETENTION_S) / 60 * 60;
    for table in SLOTS {
        db.execute(&format!("DELETE FROM {table} WHERE time_s < ?"), [int(oldest_s)])?;
    }
    Ok(())
}

/// Writes minutes of another node.
pub(crate) fn insert_minutes(db: &Connection, minutes: &[Minute]) -> Result<()> {
    let Some(last) = minutes.iter().map(|minute| minute.seq).max() else { return Ok(()) };
    insert(db, MINUTES, minutes.iter().map(|minute| (minute.time_s, &minute.rows)))?;
    let mut list = db.prepare("REPLACE INTO minutes VALUES (?, ?)")?;
    minutes.iter().try_for_each(|minute| list.execute([int(minute.seq), int(minute.time_s)]).map(drop))?;
    db.execute("UPDATE file SET last_minute = max(last_minute, ?)", [int(last)]).map(drop)
}

/// Deletes the minutes for which an SQL condition holds, with their slots. Returns their number.
pub(crate) fn delete_minutes(db: &Connection, condition: &str) -> Result<usize> {
    let times = format!(
        "SELECT time_s + column1 FROM minutes, (VALUES (0), (10), (20), (30), (40), (50)) WHERE {condition}"
    );
    for table in tables() {
        db.execute(&format!("DELETE FROM {table} WHERE time_s IN ({times})"), [])?;
    }
    db.execute(&format!("DELETE FROM minutes WHERE {condition}"), [])
}

/// Deletes the names of tasks that have no rows any more.
pub(crate) fn delete_unused_subjects(db: &Connection) -> Result<()> {
    db.execute_batch("DELETE FROM subjects WHERE job != '' AND id NOT IN (SELECT subject FROM task_minutes)")
}

fn measured(row: &Row<'_>) -> Result<Measured> {
    let figures = |first| -> Result<Figures> {
        let at = |offset: usize| uint(row, first + offset);
        Ok(Figures { usage: at(0)?, peak: at(1)?, reservation: at(2)?, limit: at(3)? })
    };
    Ok(Measured { slots: uint(row, 2)?, cpu: figures(3)?, memory: figures(7)? })
}

/// Decodes a subject from the columns starting at `first`.
fn subject(row: &Row<'_>, first: usize) -> Result<Subject> {
    Ok(Subject {
        owner: row.get(first)?,
        job: row.get(first + 1)?,
        index: row.get(first + 2)?,
        band: row.get::<_, String>(first + 3)?.parse().unwrap_or(Band::Free),
        in_alloc: row.get(first + 4)?,
    })
}

/// Returns the minutes after sequence number `seq`, up to a total of `max_rows` rows.
pub(crate) fn after(db: &Connection, seq: u64, max_rows: usize) -> Result<Vec<Minute>> {
    let [tasks, bands] = MINUTES
        .map(|table| format!("SELECT * FROM {table} CROSS JOIN subjects ON id = subject WHERE time_s = ?1"));
    let mut select = db.prepare(&format!("{bands} UNION ALL {tasks} LIMIT {max_rows}"))?;
    let mut list = db.prepare("SELECT seq, time_s FROM minutes WHERE seq > ? ORDER BY seq")?;
    let mut minutes = Vec::new();
    let mut count = 0;
    for minute in list.query_map([int(seq)], |row| Ok((uint(row, 0)?, uint(row, 1)?)))? {
        let (seq, time_s) = minute?;
        let rows = select.query_map([int(time_s)], |row| Ok((subject(row, 12)?, measured(row)?)))?;
        let rows = rows.collect::<Result<Vec<_>>>()?;
        count += rows.len().max(1);
        if count > max_rows {
            break;
        }
        minutes.push(Minute { seq, time_s, rows });
    }
    Ok(minutes)
}

/// Calls `each` with the rows that a series selects in a period, and their times.
fn scan(
    db: &Connection,
    tables: Tables,
    call: &SeriesCall,
    start_s: u64,
    end_s: u64,
    mut each: impl FnMut(u64, Measured),
) -> Result<()> {
    // Match the job and its scheduled runs, which are named `NAME.NUMBER`. `/` is the character after `.`.
    const SUBJECTS: &str = "SELECT id FROM subjects WHERE owner = ?1
        AND job >= ?2 AND job < ?2 || '/' AND (job = ?2 OR job > ?2 || '.')
        AND (?3 IS NULL OR task_index = ?3) AND (?4 IS NULL OR band = ?4)";
    let (table, owner, job) = match &call.job {
        Some(job) => (tables[0], job.owner.as_deref().unwrap_or_default(), job.name.as_str()),
        None => (tables[1], "", ""),
    };
    let band = call.band.map(Band::as_str);
    // Most nodes of a large cell have never run the job.
    if !db.prepare(SUBJECTS)?.exists(params![owner, job, call.index, band])? {
        return Ok(());
    }
    let mut select = db.prepare(&format!(
        "SELECT * FROM {table} WHERE subject IN ({SUBJECTS}) AND time_s >= ?5 AND time_s < ?6"
    ))?;
    let mut rows = select.query(params![owner, job, call.index, band, int(start_s), int(end_s)])?;
    while let Some(row) = rows.next()? {
        each(uint(row, 0)?, measured(row)?);
    }
    Ok(())
}

/// The sums over the slots of each step of a series.
pub(crate) fn series(
    db: &Connection,
    call: &SeriesCall,
    start_s: u64,
    end_s: u64,
) -> Result<BTreeMap<u32, Measured>> {
    let mut sums = BTreeMap::<u64, Measured>::new();
    if call.span == Span::Hour {
        scan(db, SLOTS, call, start_s, end_s, |time, row| {
            add(sums.entry(time).or_default(), &row, 1, Peaks::Sum)
        })?;
        // Fill the gaps from the minute rows, because copies have no slots.
        let exact: BTreeSet<u64> = sums.keys().copied().collect();
        scan(db, MINUTES, call, start_s / 60 * 60, end_s, |minute, row| {
            let times = (0..6).filter(|slot| row.slots >> slot & 1 == 1).map(|slot| minute + slot * SLOT_S);
            for time in times.filter(|time| !exact.contains(time)) {
                add(sums.entry(time).or_default(), &Measured { slots: 1, ..row }, 1, Peaks::Sum);
            }
        })?;
    } else {
        scan(db, MINUTES, call, start_s, end_s, |time, row| {
            add(sums.entry(time).or_default(), &row, row.slots.count_ones().into(), Peaks::Sum);
        })?;
    }
    let step_s = u64::from(call.span.steps().0);
    let mut steps = BTreeMap::new();
    for (time, sum) in sums.range(start_s..end_s.max(start_s)) {
        let Ok(step) = u32::try_from((time - start_s) / step_s) else { break };
        let slots = sum.slots << ((time - start_s) % step_s / SLOT_S);
        add(steps.entry(step).or_default(), &Measured { slots, ..*sum }, 1, Peaks::Highest);
    }
    Ok(steps)
}

/// Returns the total usage of each group, starting with the minute that contains `call.since_ms`.
pub(crate) fn totals(
    db: &Connection,
    node: &str,
    call: &UsageSinceCall,
) -> Result<BTreeMap<String, PastUsageItem>> {
    let mut totals = BTreeMap::new();
    let period = call.since_ms / 60_000 * 60..u64::MAX;
    by_subject(db, period, |Subject { owner, job, index, band, in_alloc }, item| {
        let name = match call.by {
            UsageBy::Band | UsageBy::Owner | UsageBy::Node if in_alloc => return,
            UsageBy::Band => band.to_string(),
            UsageBy::Owner => owner,
            UsageBy::Job => format!("{owner}/{}", base_name(&job)),
            UsageBy::Node => node.to_owned(),
            UsageBy::Task => format!("{owner}/{job}/{index}"),
        };
        add_total(&mut totals, name, &item);
    })?;
    Ok(totals)
}

/// Calls `each` with every task's total usage in `period`, which is given in Unix seconds.
pub(crate) fn by_subject(
    db: &Connection,
    period: std::ops::Range<u64>,
    mut each: impl FnMut(Subject, PastUsageItem),
) -> Result<()> {
    // GROUP BY would sort all rows in memory.
    let mut sums = BTreeMap::<i64, (Measured, u64)>::new();
    let mut select = db.prepare("SELECT * FROM task_minutes WHERE time_s >= ? AND time_s < ?")?;
    let mut rows = select.query([int(period.start), int(period.end)])?;
    while let Some(row) = rows.next()? {
        let (sum, slots) = sums.entry(row.get(1)?).or_default();
        let row = measured(row)?;
        add(sum, &row, row.slots.count_ones().into(), Peaks::Highest);
        *slots += u64::from(row.slots.count_ones());
    }
    let mut find = db.prepare("SELECT * FROM subjects WHERE id = ?")?;
    for (id, (sum, slots)) in sums {
        let amounts = |sum: Figures, unit: u32| {
            let hours = |sum: u64| sum as f64 * SLOT_S as f64 / 3600.0 / f64::from(unit);
            Amounts { usage: hours(sum.usage), reservation: hours(sum.reservation), limit: hours(sum.limit) }
        };
        let item = PastUsageItem {
            name: String::new(),
            task_seconds: slots * SLOT_S,
            cpu_core_hours: amounts(sum.cpu, 1000),
            memory_gib_hours: amounts(sum.memory, 1 << 30),
            peak_cpu_milli: sum.cpu.peak,
            peak_memory_bytes: sum.memory.peak,
        };
        each(find.query_row([id], |row| subject(row, 1))?, item);
    }
    Ok(())
}
