//! Reads the rows of the tables of `covey sql`, a page at a time. No text of a user's statement gets here: only names of known
//! columns, and values as parameters.

use query::{page::PageWriter, tables::Table};
use rusqlite::{
    Connection, OptionalExtension, params_from_iter,
    types::{Value, ValueRef},
};
use serde_json::json;
use wire::sql::{Condition, Page, PageRequest};

use crate::{
    directory::Directory,
    error::{Error, Result},
};

/// A page ends after about so many stored rows, or so many bytes. The thread of the history does nothing else meanwhile.
const PAGE_ROWS: u32 = 16_000;
const PAGE_BYTES: usize = 256 << 10;
/// It does not end within a minute or a day, but may not be larger than this.
const MAX_PAGE_BYTES: usize = 2 << 20;

/// Where the rows of a table are stored.
struct Source {
    table: &'static str,
    join: &'static str,
    /// The order of pages. It is the same in a file and its copies.
    key: &'static str,
    /// Tells a row from the others of its file.
    id: &'static str,
}

fn source(table: &Table) -> Source {
    let minutes = |table| Source {
        table,
        join: "LEFT JOIN subjects ON id = subject",
        key: "time_s",
        id: "((time_s / 60) << 22) | (subject & 0x3fffff)",
    };
    match table.name {
        "events" => Source { table: "events", join: "", key: "seq", id: "seq" },
        "usage" => minutes("task_minutes"),
        "band_usage" => minutes("band_minutes"),
        _ => Source { table: "days", join: "", key: "time_s", id: "id" },
    }
}

/// The expression for a column. `?1` is the name of the file's node.
fn expression<'a>(table: &Table, column: &'a str) -> &'a str {
    match (table.name, column) {
        ("events", "time_s") => "time_ms / 1000",
        ("events", "band") => "detail ->> 'band'",
        ("events", "image") => "detail ->> 'image'",
        ("events", "cause") => "detail ->> 'cause'",
        ("daily", "day") => "date(time_s, 'unixepoch')",
        ("daily", "task_hours") => "seconds / 3600.0",
        ("daily", _) => column,
        (_, "node") => "?1",
        (_, "seconds") => {
            "iif(slots = 63, 60, 10 * ((slots & 1) + (slots >> 1 & 1) + (slots >> 2 & 1) + (slots >> 3 & 1)
                + (slots >> 4 & 1) + (slots >> 5 & 1)))"
        }
        (_, "cpu_milli") => "cpu",
        (_, "cpu_peak_milli") => "cpu_peak",
        (_, "cpu_reserved_milli") => "cpu_reservation",
        (_, "cpu_limit_milli") => "cpu_limit",
        (_, "memory_bytes") => "memory",
        (_, "memory_peak_bytes") => "memory_peak",
        (_, "memory_reserved_bytes") => "memory_reservation",
        (_, "memory_limit_bytes") => "memory_limit",
        _ => column,
    }
}

impl Directory {
    /// The next rows of a scan, without the events that its reader may not see.
    ///
    /// # Errors
    /// The request is not valid, this node does not have the file, or cannot read it.
    pub fn page(&mut self, request: &PageRequest) -> Result<Page> {
        match (Table::of(&request.scan), request.file) {
            (Some(table), Some(id)) if table.newest_by.is_none() => {
                self.with(id, |file| read(file.db(), &file.node, table, request))
            }
            (Some(table), None) if table.newest_by.is_some() => {
                self.with_days(|db, _| read(db, "", table, request))
            }
            _ => Err(Error::Refused("it does not know the table, a column or a condition")),
        }
    }
}

fn read(db: &Connection, node: &str, table: &Table, request: &PageRequest) -> Result<Page> {
    let (Source { table: stored, join, key, id }, scan) = (source(table), &request.scan);
    let (mut from, mut to) = (request.from.unwrap_or(i64::MIN), i64::MAX);
    // `+` keeps SQLite from using another index than that of the key.
    let (mut filter, mut values) = (String::new(), Vec::<Value>::new());
    for (column, condition) in &scan.conditions {
        let (value, next) = (expression(table, column), values.len() + 4);
        match *condition {
            Condition::Between(min, max) if value == key => (from, to) = (from.max(min), to.min(max)),
            Condition::Between(min, max) => {
                filter += &format!(" AND +({value}) BETWEEN ?{next} AND ?{}", next + 1);
                values.extend([min, max].map(Value::Integer));
            }
            Condition::OneOf(ref texts) => {
                let numbers: Vec<String> =
                    (next..next + texts.len()).map(|number| format!("?{number}")).collect();
                filter += &format!(" AND +({value}) IN ({})", numbers.join(", "));
                values.extend(texts.iter().cloned().map(Value::Text));
            }
        }
    }
    // All users see all usage.
    if let Some(owners) = request.owners.as_ref().filter(|_| table.name == "events") {
        filter +=
            &format!(" AND (owner IS NULL OR owner IN (SELECT value FROM json_each(?{})))", values.len() + 4);
        values.push(Value::Text(json!(owners).to_string()));
    }
    let end = format!(
        "SELECT {key} FROM {stored} WHERE {key} BETWEEN ? AND ? ORDER BY {key} LIMIT 1 OFFSET {PAGE_ROWS}"
    );
    let end: Option<i64> = db.query_row(&end, [from, to], |row| row.get(0)).optional()?;
    let columns: String =
        scan.columns.iter().map(|column| format!("{}, ", expression(table, column))).collect();
    let mut select = db.prepare(&format!(
        "SELECT {id}, {columns}{key} FROM {stored} {join} WHERE {key} BETWEEN ?2 AND ?3{filter} ORDER BY {key}"
    ))?;
    let first = [Value::Text(node.into()), Value::Integer(from), Value::Integer(end.unwrap_or(to))];
    let mut rows = select.query(params_from_iter(first.into_iter().chain(values)))?;
    let (mut page, mut last) = (PageWriter::new(&table.kinds(&scan.columns)), None);
    while let Some(row) = rows.next()? {
        if page.bytes() > PAGE_BYTES {
            let key: i64 = row.get(scan.columns.len() + 1)?;
            if *last.get_or_insert(key) != key {
                return Ok(page.finish(Some(key)));
            }
            if page.bytes() > MAX_PAGE_BYTES {
                return Err(Error::Refused("it has too many rows for one time"));
            }
        }
        page.push(|place| row.get_ref(place).unwrap_or(ValueRef::Null));
    }
    Ok(page.finish(end.and_then(|end| end.checked_add(1))))
}
