//! Reads the tables of `covey report sql`, one page at a time. The user's SQL never reaches this module: it receives
//! only known column names, and binds values as parameters.

use std::collections::{BTreeMap, btree_map::Entry};

use query::{
    page::PageWriter,
    tables::{RELEASES, Table},
};
use rusqlite::{
    Connection, OptionalExtension, Row, params_from_iter,
    types::{Value, ValueRef},
};
use serde_json::json;
use wire::observe::sql::{Condition, Page, PageRequest};

use crate::{
    directory::Directory,
    error::{Error, Result},
};

/// The approximate number of stored rows or bytes after which a page ends. Reading a page blocks the history
/// thread.
const PAGE_ROWS: u32 = 16_000;
const PAGE_BYTES: usize = 256 << 10;
/// The hard limit for a page. A page can exceed `PAGE_BYTES` because it never ends in the middle of a minute
/// or a day.
const MAX_PAGE_BYTES: usize = 2 << 20;

/// Where the rows of a table are stored.
#[derive(Clone, Copy)]
struct Source {
    table: &'static str,
    /// The column to paginate by. Its order is the same in a file and in its copies.
    key: &'static str,
    /// An expression that uniquely identifies a row within its file.
    id: &'static str,
    /// The names of tasks are in the table `subjects`.
    has_subjects: bool,
}

impl Source {
    fn is_of_subject(&self, column: &str) -> bool {
        self.has_subjects && matches!(column, "owner" | "job" | "task_index" | "band" | "in_alloc")
    }
}

fn source(table: &Table) -> Source {
    let id = "((time_s / 60) << 22) | (subject & 0x3fffff)";
    match table.name {
        "events" => Source { table: "events", key: "seq", id: "seq", has_subjects: false },
        "usage" => Source { table: "task_minutes", key: "time_s", id, has_subjects: true },
        "band_usage" => Source { table: "band_minutes", key: "time_s", id, has_subjects: true },
        _ => Source { table: "days", key: "time_s", id: "id", has_subjects: false },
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
    /// Returns the next page of a scan, omitting events that the reader may not see.
    ///
    /// # Errors
    /// Fails if the request is invalid, or if the file is missing or unreadable.
    pub fn page(&mut self, request: &PageRequest) -> Result<Page> {
        match (Table::of(&request.scan).filter(|table| table.name != RELEASES), request.file) {
            (Some(table), Some(id)) if table.newest_by.is_none() => {
                self.with(id, |file| read(&file.db, &file.node, table, request))
            }
            (Some(table), None) if table.newest_by.is_some() => {
                self.with_days(|db, _| read(db, "", table, request))
            }
            _ => Err(Error::Refused("unknown table, column or condition")),
        }
    }
}

/// The conditions of a request in SQL, with their parameters from `?4` on, and the keys that are left to read.
fn filter(table: &Table, source: &Source, request: &PageRequest) -> (String, Vec<Value>, [i64; 2]) {
    let mut from = request.from.unwrap_or(i64::MIN);
    let mut to = i64::MAX;
    let mut filter = String::new();
    let mut values = Vec::<Value>::new();
    for (column, condition) in &request.scan.conditions {
        let value = expression(table, column);
        let next = values.len() + 4;
        let test = match *condition {
            Condition::Between(min, max) if value == source.key => {
                from = from.max(min);
                to = to.min(max);
                continue;
            }
            Condition::Between(min, max) => {
                values.extend([min, max].map(Value::Integer));
                format!("BETWEEN ?{next} AND ?{}", next + 1)
            }
            Condition::OneOf(ref texts) => {
                values.extend(texts.iter().cloned().map(Value::Text));
                let numbers: Vec<String> =
                    (next..next + texts.len()).map(|number| format!("?{number}")).collect();
                format!("IN ({})", numbers.join(", "))
            }
        };
        // The unary `+` stops SQLite from using any index but the key's.
        filter += &match source.is_of_subject(column) {
            true => format!(" AND +subject IN (SELECT id FROM subjects WHERE {value} {test})"),
            false => format!(" AND +({value}) {test}"),
        };
    }
    // Only events are filtered by owner. Usage is visible to all users.
    if let Some(owners) = request.owners.as_ref().filter(|_| table.name == "events") {
        filter +=
            &format!(" AND (owner IS NULL OR owner IN (SELECT value FROM json_each(?{})))", values.len() + 4);
        values.push(Value::Text(json!(owners).to_string()));
    }
    for (owner, &at_ms) in request.hidden_before.iter().filter(|_| table.name == "events") {
        let next = values.len() + 4;
        filter += &format!(" AND NOT (owner IS ?{next} AND time_ms < ?{})", next + 1);
        values.extend([Value::Text(owner.clone()), Value::Integer(i64::try_from(at_ms).unwrap_or(i64::MAX))]);
    }
    (filter, values, [from, to])
}

fn read(db: &Connection, node: &str, table: &Table, request: &PageRequest) -> Result<Page> {
    let source = source(table);
    let columns = &request.scan.columns;
    let (filter, values, [from, to]) = filter(table, &source, request);
    let Source { table: stored, key, id, .. } = source;
    let end = format!(
        "SELECT {key} FROM {stored} WHERE {key} BETWEEN ? AND ? ORDER BY {key} LIMIT 1 OFFSET {PAGE_ROWS}"
    );
    let end: Option<i64> = db.query_row(&end, [from, to], |row| row.get(0)).optional()?;
    // Pair each column with its position in the page's rows.
    let placed = columns.iter().map(String::as_str).zip(1usize..);
    let (of_subject, of_row): (Vec<_>, Vec<_>) = placed.partition(|(column, _)| source.is_of_subject(column));
    let list = |columns: &[(&str, usize)]| -> String {
        columns.iter().map(|(column, _)| format!(", {}", expression(table, column))).collect()
    };
    // Looking up each subject once takes half the time of a join.
    let find = (!of_subject.is_empty())
        .then(|| format!("SELECT id{} FROM subjects WHERE id = ?", list(&of_subject)));
    let mut find = find.map(|sql| db.prepare(&sql)).transpose()?;
    let mut select = db.prepare(&format!(
        "SELECT {id}, {key}, {}{} FROM {stored} WHERE {key} BETWEEN ?2 AND ?3{filter} ORDER BY {key}",
        if find.is_some() { "subject" } else { "0" },
        list(&of_row)
    ))?;
    let first = [Value::Text(node.into()), Value::Integer(from), Value::Integer(end.unwrap_or(to))];
    let mut rows = select.query(params_from_iter(first.into_iter().chain(values)))?;
    let mut page = PageWriter::new(&table.kinds(columns));
    let mut last_key = None;
    let mut subjects = BTreeMap::<i64, Vec<i64>>::new();
    while let Some(row) = rows.next()? {
        if page.bytes() > PAGE_BYTES {
            let key: i64 = row.get(1)?;
            if *last_key.get_or_insert(key) != key {
                return Ok(page.finish(Some(key)));
            }
            if page.bytes() > MAX_PAGE_BYTES {
                return Err(Error::Refused("too many rows share one timestamp"));
            }
        }
        let cells = match subjects.entry(row.get(2)?) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let mut cells = vec![page.cell(0, ValueRef::Null); columns.len() + 1];
                if let Some(find) = &mut find {
                    let fill = |subject: &Row<'_>| fill(&mut cells, &mut page, subject, 1, &of_subject);
                    find.query_row([new.key()], fill).optional()?;
                }
                new.insert(cells)
            }
        };
        cells[0] = row.get(0)?;
        fill(cells, &mut page, row, 3, &of_row)?;
        page.push(cells);
    }
    Ok(page.finish(end.and_then(|end| end.checked_add(1))))
}

/// Sets the cells of some columns, whose values follow each other in `row` from `first` on.
fn fill(
    cells: &mut [i64],
    page: &mut PageWriter,
    row: &Row<'_>,
    first: usize,
    columns: &[(&str, usize)],
) -> rusqlite::Result<()> {
    for (&(_, place), at) in columns.iter().zip(first..) {
        cells[place] = page.cell(place, row.get_ref(at)?);
    }
    Ok(())
}
