//! Compares the engine with plain SQLite on the same rows, and tests the formats.
#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeMap,
    env, fs,
    sync::{Arc, Mutex},
};

use model::error::Refusal;
use rusqlite::{Connection, functions::FunctionFlags, types::Value as Sql};
use serde_json::{Value, json};
use wire::observe::sql::{Condition, Page, Scan};

use crate::{
    engine,
    examples::EXAMPLES,
    export::{Encoder, Format},
    message::{Agent, FromChild, NextPage, Start},
    page::{self, PageWriter},
    tables::{Kind, TABLES, Table},
};

const ROWS: u64 = 240;
const ROWS_PER_PAGE: usize = 50;

/// A few different values in each column, with nulls. Reals are quarters, so that their sums do not depend on the order.
fn value(table: &Table, row: u64, column: usize) -> Sql {
    let random = ((row * 31 + column as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23))
        .wrapping_mul(0xbf58_476d_1ce4_e5b9)
        >> 40;
    let pick = |texts: &[&str]| Sql::Text(texts[random as usize % texts.len()].into());
    match (table.columns[column].name, table.columns[column].kind) {
        ("seq", _) => Sql::Integer(row as i64),
        ("time_s", _) => Sql::Integer(4_000_000_020 + (random % 4 * 60) as i64),
        ("kind", _) => pick(&["exited", "exited", "evicted", "preempted", "restarting"]),
        ("cause", _) => pick(&["oom.limit", "stopped"]),
        ("detail", _) => pick(&[r#"{"code":0}"#, r#"{"code":3}"#]),
        ("owner" | "node", _) => pick(&["ann", "Ann"]),
        (_, Kind::Real) => Sql::Real((1 + random % 9) as f64 / 4.0),
        _ if random.is_multiple_of(11) => Sql::Null,
        (_, Kind::Integer) => Sql::Integer((random % 3) as i64 - 1),
        (_, Kind::Text) => pick(&["web", "1", "ä"]),
    }
}

fn push(page: &mut PageWriter, values: &[Sql]) {
    let cells: Vec<i64> =
        values.iter().enumerate().map(|(place, value)| page.cell(place, value.into())).collect();
    page.push(&cells);
}

/// Spreads the rows over three files. For `daily`, a fourth file holds older versions of all rows.
fn pages(scan: &Scan) -> Vec<(u16, Page)> {
    let table = Table::of(scan).unwrap();
    let of =
        |row, name: &String| value(table, row, table.columns.iter().position(|it| it.name == name).unwrap());
    let holds = |row: &u64| {
        scan.conditions.iter().all(|(name, condition)| match (condition, of(*row, name)) {
            (Condition::OneOf(texts), Sql::Text(text)) => texts.contains(&text),
            (Condition::Between(min, max), Sql::Integer(number)) => (*min..=*max).contains(&number),
            _ => false,
        })
    };
    let mut pages = Vec::new();
    for file in (0..if table.newest_by.is_some() { 4 } else { 3 }).rev() {
        let rows: Vec<u64> = (0..ROWS).filter(|row| file == 3 || row % 3 == file).filter(holds).collect();
        for rows in rows.chunks(ROWS_PER_PAGE).chain([&[][..]]) {
            let mut page = PageWriter::new(&table.kinds(&scan.columns));
            for row in rows {
                let id = Sql::Integer(if table.newest_by.is_some() { *row } else { row / 3 } as i64);
                let values = scan.columns.iter().map(|name| match of(*row, name) {
                    Sql::Real(_) if file == 3 => Sql::Real(0.0),
                    value => value,
                });
                let values: Vec<Sql> = [id].into_iter().chain(values).collect();
                push(&mut page, &values);
            }
            pages.push((file as u16, page.finish(None)));
        }
    }
    pages
}

#[derive(Default)]
struct Seen {
    open: BTreeMap<u32, Vec<(u16, Page)>>,
    scans: Vec<Scan>,
    pages: usize,
    columns: Vec<String>,
    rows: Vec<Vec<Value>>,
    refusal: Option<Refusal>,
}

impl Agent for Mutex<Seen> {
    fn send(&self, message: FromChild) {
        let mut seen = self.lock().unwrap();
        match message {
            FromChild::Open(number, scan) => {
                seen.open.insert(number, pages(&scan));
                seen.scans.push(scan);
            }
            FromChild::Close(number) => assert!(seen.open.remove(&number).is_some()),
            FromChild::Columns(columns) => seen.columns = columns,
            FromChild::Rows(rows) => seen.rows.extend(rows),
            FromChild::Failed(refusal) => seen.refusal = Some(refusal),
            FromChild::Done | FromChild::Next(_) => assert!(seen.open.is_empty()),
        }
    }

    fn next_page(&self, scan: u32) -> NextPage {
        let mut seen = self.lock().unwrap();
        seen.pages += 1;
        seen.open.get_mut(&scan).unwrap().pop()
    }
}

fn ask(sql: &str) -> Seen {
    let seen = Arc::new(Mutex::new(Seen::default()));
    let agent: Arc<dyn Agent> = seen.clone();
    engine::run(&Start { sql: sql.into(), user: "ann".into(), memory_bytes: 0, seconds: 0 }, &agent);
    std::mem::take(&mut *seen.lock().unwrap())
}

fn plain_database() -> Connection {
    let db = Connection::open_in_memory().unwrap();
    db.create_scalar_function("current_user", 0, FunctionFlags::SQLITE_UTF8, |_| Ok("ann".to_owned()))
        .unwrap();
    for table in &TABLES {
        let columns: Vec<_> =
            table.columns.iter().map(|it| format!("{} {}", it.name, it.kind.name())).collect();
        db.execute_batch(&format!("CREATE TABLE {} ({})", table.name, columns.join(","))).unwrap();
        let insert = format!("INSERT INTO {} VALUES ({})", table.name, vec!["?"; columns.len()].join(","));
        for row in 0..ROWS {
            let values = (0..columns.len()).map(|column| value(table, row, column));
            db.execute(&insert, rusqlite::params_from_iter(values)).unwrap();
        }
    }
    db
}

/// Each line is a statement whose order of rows is fixed.
const STATEMENTS: &str = "\
select * from events order by seq
select count(*) from usage
select seq from events order by job desc, task_index, band, time_s desc, seq
select seq from events order by job nulls last, owner collate nocase, seq
select seq from events order by job desc, seq limit 7 offset 3
select job, task_index, count(*) from usage group by job, task_index order by job desc, task_index
select job, task_index, count(*) from usage group by task_index, job order by 3, 1, 2
select distinct job, band from usage order by 1, 2
select count(*) from events where job = 'web' or task_index = 1 or owner = 'ann'
select count(*) from events where job in ('web', null, 1) and task_index in (1, -1)
select count(*) from events where job in (select task_index from usage)
select job, count(*) from events where kind in ('exited', 'evicted') and job > '1' group by job
select count(*) from events where owner = 'ANN' collate nocase and job = 1 and task_index = '1'
select count(*) from events where owner collate nocase in ('ANN', 'x')
select count(*) from usage where task_index > -0.5 and cpu_milli < '1' and memory_bytes between 0 and 1
select count(*) from usage where (task_index, cpu_milli) > (0, 0) and job is not null and band is null
select count(*), sum(e.seq * u.cpu_milli) from events e join usage u using (owner, job, task_index)
select count(*), count(u.job) from events e left join usage u on u.job = e.job and u.cpu_milli > e.task_index
select count(*), count(e.seq), count(u.time_s) from events e full join usage u on u.job = e.job and u.task_index = e.seq
select count(*) from events e cross join usage u on u.job = e.task_index or u.task_index = e.job
select count(*) from events e cross join usage u on u.time_s between e.time_s - 60 and e.time_s and u.band = e.band
select count(*) from events e cross join usage u on u.task_index between e.task_index and -e.task_index
select e.seq, u.band, count(*) from events e cross join usage u using (job) group by 1, 2 order by 1, 2
select seq, (select band from usage u where u.job = e.job and u.cpu_milli <= e.task_index order by band desc) from events e order by seq
select count(*) from events e where exists (select 1 from usage u where u.job = e.job and u.slots = e.task_index)
select seq, sum(task_index) over (partition by job order by seq desc) from events order by seq
select owner, count(*), sum(cpu_hours), max(task_hours) from daily where cpu_hours < 1 group by owner
select count(*) from daily a join daily b using (owner, band) where a.day = 'web' or a.band = 'web'
with recursive n(i) as (values (-1) union all select i + 1 from n where i < 2) select i, count(job) from n left join usage on task_index = i group by i
select sum(value) from events, json_each(detail)";

#[test]
fn answers_equal_those_of_plain_sqlite() {
    let db = plain_database();
    for sql in STATEMENTS.lines().chain(EXAMPLES.iter().map(|example| example.sql)) {
        let mut statement = db.prepare(sql).unwrap();
        let width = statement.column_count();
        let rows =
            statement.query_map([], |row| (0..width).map(|at| row.get_ref(at).map(engine::json)).collect());
        let expected: Vec<Vec<Value>> = rows.unwrap().map(Result::unwrap).collect();
        let seen = ask(sql);
        assert_eq!((seen.refusal, &seen.rows), (None, &expected), "{sql}");
        assert!(!expected.is_empty() && seen.scans.len() < 10, "{} scans: {sql}", seen.scans.len());
    }
}

#[test]
fn only_the_needed_rows_and_columns_are_fetched() {
    let seen = ask(
        "select sum(cpu_milli) from usage where owner = current_user() and job in ('a', 'b') and time_s >= 2 + 3",
    );
    let [Scan { columns, conditions, .. }] = seen.scans.as_slice() else { panic!("{:?}", seen.scans) };
    assert_eq!(columns, &["time_s", "owner", "job", "cpu_milli"]);
    let expected = json!({
        "owner": {"one_of": ["ann"]}, "job": {"one_of": ["a", "b"]}, "time_s": {"between": [5, i64::MAX]},
    });
    assert_eq!(json!(conditions.iter().cloned().collect::<BTreeMap<_, _>>()), expected);
    assert!(ask("select * from usage limit 3").pages <= 2);
    assert_eq!(ask("select job, job, count(*) from usage").columns, ["job", "job_2", "count(*)"]);
}

#[test]
fn all_but_one_select_is_refused() {
    for sql in [
        "",
        "selekt 1",
        "select 1; select 2",
        "select \"nothing\" from events",
        "delete from events",
        "insert into usage (job) values ('a') returning job",
        "create table a (b)",
        "create temp view a as select 1",
        "attach '/etc/passwd' as a",
        "pragma temp_store",
        "select * from pragma_database_list",
        "vacuum into '/tmp/covey-sql-test'",
        "begin",
        "select load_extension('a')",
        "select zeroblob(1e9)",
        "select ?",
    ] {
        let seen = ask(sql);
        assert!(seen.refusal.is_some() && seen.rows.is_empty(), "{sql}");
    }
}

#[test]
fn a_page_keeps_its_values_and_a_damaged_one_is_refused() {
    let kinds = [Kind::Integer, Kind::Text];
    let numbers = [0, 1, -1, i64::MAX, -i64::MAX, 300];
    let mut writer = PageWriter::new(&kinds);
    for number in numbers {
        let values = [Sql::Integer(number), Sql::Text((number % 2 == 0).to_string())];
        push(&mut writer, &values);
    }
    let page = writer.finish(None);
    let cells = page::cells(&page, &kinds).unwrap();
    assert!(cells.iter().step_by(2).eq(&numbers) && page.texts == ["true", "false"]);
    // Nodes of other versions read these bytes.
    assert_eq!(page.cells, "AAACAgMA////////////AQAEAKn7/////////wEB");
    assert_eq!(page::cells(&Page { texts: vec!["true".into()], ..page.clone() }, &kinds), None);
    for cells in ["AA==", "gA==", "?", "////////////////AAAA"] {
        assert_eq!(page::cells(&Page { cells: cells.into(), ..page.clone() }, &kinds), None, "{cells}");
    }
}

#[test]
fn exports_quote_texts_and_keep_null_apart_from_empty() {
    let columns = ["z", "count(*)", "2"].map(String::from);
    let rows = [vec![json!("a,\"b\"\n"), json!(-1), json!(null)], vec![json!(""), json!(0.5), json!("ä")]];
    let file = |format| {
        let (encoder, head) = Encoder::new(format, &columns, None).unwrap();
        [head, encoder.rows(&rows[..1]).unwrap(), encoder.rows(&rows[1..]).unwrap()].concat()
    };
    assert_eq!(file(Format::Csv), "z,count(*),2\n\"a,\"\"b\"\"\n\",-1,\n\"\",0.5,ä\n".as_bytes());
    let lines =
        "{\"z\":\"a,\\\"b\\\"\\n\",\"count(*)\":-1,\"2\":null}\n{\"z\":\"\",\"count(*)\":0.5,\"2\":\"ä\"}\n";
    assert_eq!(file(Format::JsonLines), lines.as_bytes());
    let avro = file(Format::Avro);
    let read =
        apache_avro::Reader::new(avro.as_slice()).unwrap().map(|row| Value::try_from(row.unwrap()).unwrap());
    let expected = rows.iter().map(|row| json!({"z": row[0], "count___": row[1], "_2": row[2]}));
    assert_eq!(read.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}

/// `UPDATE=1` rewrites that part of the page.
#[test]
fn the_book_has_the_tables_and_examples() {
    let mut text = String::from("## Tables\n");
    for table in &TABLES {
        text +=
            &format!("\n`{}`: {}.\n\n| column | type | meaning |\n|---|---|---|\n", table.name, table.about);
        text.extend(
            table.columns.iter().map(|it| format!("| `{}` | {} | {} |\n", it.name, it.kind.name(), it.about)),
        );
    }
    text += "\n## Examples\n";
    text.extend(
        EXAMPLES
            .iter()
            .map(|it| format!("\n{} (`--example {}`):\n\n```sql\n{}\n```\n", it.title, it.name, it.sql)),
    );
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/sql.md");
    let page = fs::read_to_string(path).unwrap();
    let start = page.find("## Tables\n").unwrap();
    let end = page.find("\n## Daily sums").unwrap();
    match env::var_os("UPDATE") {
        Some(_) => fs::write(path, format!("{}{text}{}", &page[..start], &page[end..])).unwrap(),
        None => assert_eq!(&page[start..end], text),
    }
}
