//! The table of events.

use std::collections::BTreeSet;

use api::{EventRecord, EventsCall};
use host::clock::{parse_rfc3339, rfc3339};
use model::{ids::base_name, util::text::truncate};
use rusqlite::{Connection, Result, Row, params};
use serde_json::json;

use crate::number::{int, uint};

/// The maximum length of an event's text, which is enough for a refusal with its reason.
const MAX_TEXT_BYTES: usize = 1_000;
/// The maximum length of a name in an event.
const MAX_NAME_BYTES: usize = 128;

pub(crate) const SCHEMA: &str = "
    CREATE TABLE events (seq INTEGER PRIMARY KEY, time_ms INTEGER, kind TEXT, owner TEXT, job TEXT, task_index INTEGER,
        generation TEXT, about TEXT, caused_by TEXT, text TEXT, detail TEXT);
    CREATE INDEX events_by_time ON events (time_ms);
    CREATE INDEX events_by_job ON events (job, time_ms) WHERE job IS NOT NULL;";

/// Truncates an event's strings, some of which are user-controlled.
pub fn bounded(mut event: EventRecord) -> EventRecord {
    for name in [&mut event.job, &mut event.owner, &mut event.about, &mut event.by] {
        *name = name.take().map(|name| truncate(name, MAX_NAME_BYTES));
    }
    if !event.detail.is_empty() && json!(event.detail).to_string().len() > MAX_TEXT_BYTES {
        event.detail.clear();
    }
    EventRecord {
        text: truncate(event.text, MAX_TEXT_BYTES),
        kind: truncate(event.kind, MAX_NAME_BYTES),
        ..event
    }
}

/// Returns whether an event matches a call. `owners`, if set, restricts job events to the owners that the
/// reader may see. `call.node` is not checked here, because it selects whole files.
pub fn selects(call: &EventsCall, owners: Option<&BTreeSet<String>>, event: &EventRecord) -> bool {
    let time = parse_rfc3339(&event.time).unwrap_or(0);
    // The events of a job include those of its scheduled runs.
    let is_of = |name: &str| event.job.as_deref().is_some_and(|job| job == name || base_name(job) == name);
    call.job.as_ref().is_none_or(|job| is_of(&job.name) && event.owner == job.owner)
        && call.index.zip(event.index).is_none_or(|(wanted, index)| wanted == index)
        && call.about.as_ref().is_none_or(|node| *node == event.node || event.about == call.about)
        && call.kind.as_ref().is_none_or(|kind| *kind == event.kind)
        && (call.since_ms.unwrap_or(0)..=call.until_ms.unwrap_or(u64::MAX)).contains(&time)
        && owners.zip(event.owner.as_ref()).is_none_or(|(owners, owner)| owners.contains(owner))
}

pub(crate) fn insert(db: &Connection, events: &[EventRecord]) -> Result<()> {
    let Some(last) = events.iter().map(|event| event.seq).max() else { return Ok(()) };
    let mut insert = db.prepare("INSERT OR IGNORE INTO events VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)")?;
    for event in events {
        let EventRecord { kind, owner, job, index, about, by, text, .. } = event;
        let seq = int(event.seq);
        let time = int(parse_rfc3339(&event.time).unwrap_or(0));
        let generation = event.generation.map(|generation| json!(generation).to_string());
        let detail = (!event.detail.is_empty()).then(|| json!(event.detail).to_string());
        insert.execute(params![seq, time, kind, owner, job, index, generation, about, by, text, detail])?;
    }
    db.execute("UPDATE file SET last_event = max(last_event, ?)", [int(last)]).map(drop)
}

/// Who is charged for an event. The events of the node and the cell share the empty name.
const ORIGINATOR: &str = "coalesce(owner, caused_by, '')";

/// Reduces the table to `total` events by deleting the oldest of the owners who have most. Nobody is reduced to
/// fewer than `protected` events. One call deletes at most 2,000 events of each owner, because a transaction
/// needs disk space itself. Returns the number of deleted events.
pub(crate) fn trim(db: &Connection, total: u64, protected: u64) -> Result<usize> {
    if db.query_row("SELECT count(*) FROM events", [], |row| uint(row, 0))? <= total.max(protected) {
        return Ok(0);
    }
    let mut select =
        db.prepare(&format!("SELECT {ORIGINATOR}, count(*) FROM events GROUP BY 1 ORDER BY 2"))?;
    let counts: Vec<(String, u64)> =
        select.query_map([], |row| Ok((row.get(0)?, uint(row, 1)?)))?.collect::<Result<_>>()?;
    let mut delete = db.prepare(&format!(
        "DELETE FROM events WHERE seq IN (SELECT seq FROM events WHERE {ORIGINATOR} = ? ORDER BY seq LIMIT ?)"
    ))?;
    let mut room = total;
    let mut deleted = 0;
    for (served, (owner, count)) in counts.iter().enumerate() {
        let kept = (room / (counts.len() - served) as u64).max(protected).min(*count);
        room = room.saturating_sub(kept);
        if kept < *count {
            deleted += delete.execute(params![owner, int((count - kept).min(2_000))])?;
        }
    }
    Ok(deleted)
}

fn decode(row: &Row<'_>, node: &str) -> Result<EventRecord> {
    let json = |column| row.get::<_, Option<String>>(column);
    Ok(EventRecord {
        node: node.to_owned(),
        seq: uint(row, 0)?,
        time: rfc3339(uint(row, 1)?),
        kind: row.get(2)?,
        owner: row.get(3)?,
        job: row.get(4)?,
        index: row.get(5)?,
        generation: json(6)?.and_then(|text| serde_json::from_str(&text).ok()),
        about: row.get(7)?,
        by: row.get(8)?,
        text: row.get(9)?,
        detail: json(10)?.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default(),
    })
}

/// At most `limit` events that follow a sequence number.
pub(crate) fn after(db: &Connection, seq: u64, limit: usize) -> Result<Vec<EventRecord>> {
    let mut select = db.prepare("SELECT * FROM events WHERE seq > ? ORDER BY seq")?;
    select.query_map([int(seq)], |row| decode(row, ""))?.take(limit).collect()
}

/// Returns the latest events that match a call, newest first. The SQL only prefilters, and `selects` makes
/// the final decision.
pub(crate) fn latest(
    db: &Connection,
    node: &str,
    call: &EventsCall,
    owners: Option<&BTreeSet<String>>,
) -> Result<Vec<EventRecord>> {
    let job = call.job.as_ref().map(|job| &job.name);
    // Scheduled runs are named `NAME.NUMBER`, and `/` is the character after `.`. The unary `+` makes SQLite
    // use the time index, which avoids a sort.
    let has_runs =
        db.prepare("SELECT 1 FROM events WHERE job > ?1 || '.' AND job < ?1 || '/'")?.exists([job])?;
    let of_job = match job {
        Some(_) if has_runs => "+job BETWEEN ?3 AND ?3 || '/'",
        Some(_) => "job = ?3",
        None => "?3 IS NULL",
    };
    let mut select = db.prepare(&format!(
        "SELECT * FROM events WHERE time_ms BETWEEN ?1 AND ?2 AND {of_job} AND (?4 IS NULL OR about = ?4)
            AND (?5 IS NULL OR kind = ?5) ORDER BY time_ms DESC, seq DESC"
    ))?;
    let since = int(call.since_ms.unwrap_or(0));
    let until = int(call.until_ms.unwrap_or(u64::MAX));
    let about = call.about.as_ref().filter(|about| *about != node);
    select
        .query_map(params![since, until, job, about, call.kind], |row| decode(row, node))?
        .filter(|event| event.as_ref().map_or(true, |event| selects(call, owners, event)))
        .take(call.limit() as usize)
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_tenant_pushes_out_only_their_own_events() {
        let db = Connection::open_in_memory().unwrap();
        db.execute_batch(SCHEMA).unwrap();
        let owners = [None, Some("bob")].into_iter().chain([Some("ann"); 8]);
        for owner in owners {
            let sql = "INSERT INTO events (time_ms, kind, text, owner) VALUES (0, '', '', ?)";
            db.execute(sql, [owner]).unwrap();
        }
        let left = || after(&db, 0, 100).unwrap().iter().map(|event| event.seq).collect::<Vec<_>>();
        trim(&db, 5, 0).unwrap();
        assert_eq!(left(), [1, 2, 8, 9, 10]);
        trim(&db, 0, 2).unwrap();
        assert_eq!(left(), [1, 2, 9, 10]);
    }
}
