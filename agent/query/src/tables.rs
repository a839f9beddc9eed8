//! The tables that statements can read. `history::scan` says where their values are stored.

use wire::observe::sql::{Condition, Scan};

use self::Kind::{Integer, Real, Text};

/// The maximum number of conditions in a scan, and of strings in one condition. SQLite evaluates any other
/// conditions itself.
pub(crate) const MAX_CONDITIONS: usize = 16;
pub(crate) const MAX_TEXTS: usize = 100;
/// The longest text in a condition, in bytes.
pub(crate) const MAX_TEXT_BYTES: usize = 600;

/// The type of a column. All columns are nullable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Integer,
    /// A non-negative float, so that its bit pattern sorts like its value.
    Real,
    Text,
}

impl Kind {
    /// Returns the SQL name of the type.
    pub fn name(self) -> &'static str {
        match self {
            Integer => "integer",
            Real => "real",
            Text => "text",
        }
    }
}

/// A column of a table.
#[derive(Debug)]
pub struct Column {
    pub name: &'static str,
    pub kind: Kind,
    pub about: &'static str,
}

/// A table over the whole cell.
#[derive(Debug)]
pub struct Table {
    pub name: &'static str,
    pub about: &'static str,
    pub columns: &'static [Column],
    /// The column that resolves duplicates. If it is set, every node sends all of its rows, and the duplicate
    /// with the highest value wins. With `None`, each history file is read from only one node.
    pub newest_by: Option<&'static str>,
    /// The typical row count, which SQLite uses to choose the join order.
    pub(crate) usual_rows: f64,
}

impl Table {
    /// The table of this name.
    pub fn named(name: &str) -> Option<&'static Table> {
        TABLES.iter().find(|table| table.name == name)
    }

    /// Validates a scan, and returns its table. Returns `None` if it names an unknown table or column, or
    /// exceeds a limit.
    pub fn of(scan: &Scan) -> Option<&'static Table> {
        let table = Table::named(&scan.table)?;
        let fits = |(name, condition): &(String, Condition)| match (table.kind(name), condition) {
            (Some(Integer), Condition::Between(..)) => true,
            (Some(Text), Condition::OneOf(texts)) => {
                texts.len() <= MAX_TEXTS && texts.iter().all(|text| text.len() <= MAX_TEXT_BYTES)
            }
            _ => false,
        };
        let is_valid = scan.columns.len() <= table.columns.len()
            && scan.columns.iter().all(|name| table.kind(name).is_some())
            && scan.conditions.len() <= MAX_CONDITIONS
            && scan.conditions.iter().all(fits);
        is_valid.then_some(table)
    }

    /// The types of the values in a row of a page: the row's id, then these columns.
    pub fn kinds(&self, columns: &[String]) -> Vec<Kind> {
        [Integer].into_iter().chain(columns.iter().filter_map(|name| self.kind(name))).collect()
    }

    fn kind(&self, name: &str) -> Option<Kind> {
        self.columns.iter().find(|column| column.name == name).map(|column| column.kind)
    }
}

const fn column(name: &'static str, kind: Kind, about: &'static str) -> Column {
    Column { name, kind, about }
}

const MINUTE: Column = column("time_s", Integer, "the start of the minute, in seconds since 1970");
const NODE: Column = column("node", Text, "the node that measured the usage");
const OWNER: Column = column("owner", Text, "the owner of the job");
const JOB: Column = column("job", Text, "the job; a run of a schedule is NAME.NUMBER");
const INDEX: Column = column("task_index", Integer, "the index of the task");
const BAND: Column = column("band", Text, "free, batch, production or monitoring");
const SECONDS: Column = column("seconds", Integer, "how many seconds of the minute were measured: 10 to 60");
const SLOTS: Column = column("slots", Integer, "bit mask of the measured 10 s intervals, lowest bit first");
const CPU: Column = column("cpu_milli", Integer, "mean usage, in thousandths of a core");
const CPU_PEAK: Column = column("cpu_peak_milli", Integer, "the highest measurement");
const CPU_RESERVED: Column = column("cpu_reserved_milli", Integer, "mean reservation");
const CPU_LIMIT: Column =
    column("cpu_limit_milli", Integer, "mean request, which is the limit unless automatic");
const MEMORY: Column = column("memory_bytes", Integer, "mean usage");
const MEMORY_PEAK: Column = column("memory_peak_bytes", Integer, "the highest measurement");
const MEMORY_RESERVED: Column = column("memory_reserved_bytes", Integer, "mean reservation");
const MEMORY_LIMIT: Column =
    column("memory_limit_bytes", Integer, "mean request, which is the limit unless automatic");

/// The only table whose rows come from the ledger instead of the history.
pub const RELEASES: &str = "releases";

/// All tables. Columns may be added, never changed.
pub static TABLES: [Table; 5] = [
    Table {
        name: "events",
        about: "what happened to jobs, tasks and nodes in the last week",
        columns: &[
            column("time_s", Integer, "when the event happened, in seconds since 1970"),
            column("time_ms", Integer, "when the event happened, in milliseconds since 1970"),
            column("node", Text, "the node that recorded the event"),
            column("seq", Integer, "the event's sequence number on that node"),
            column("kind", Text, "submitted, accepted, exited, restarting, evicted, preempted, …"),
            OWNER,
            JOB,
            INDEX,
            column("generation", Text, "the generation of the task, as JSON"),
            column("about", Text, "the node that the event is about"),
            column("caused_by", Text, "the user who caused the event, or the preempting job"),
            column(
                "band",
                Text,
                "the job's band, for submissions and when a task is accepted, starts or ends",
            ),
            column("image", Text, "the job's image reference, for events that have a band"),
            column("cause", Text, "why a task exited: exited, stopped, unhealthy, oom.limit, reclaimed, …"),
            column("text", Text, "the event as a sentence"),
            column("detail", Text, "additional values, as JSON: detail ->> 'code'"),
        ],
        newest_by: None,
        usual_rows: 1e5,
    },
    Table {
        name: "usage",
        about: "what each task used in each minute of the last week",
        columns: &[
            MINUTE,
            NODE,
            OWNER,
            JOB,
            INDEX,
            BAND,
            column(
                "in_alloc",
                Integer,
                "1 if the alloc's row includes this usage; exclude such rows from sums",
            ),
            SECONDS,
            SLOTS,
            CPU,
            CPU_PEAK,
            CPU_RESERVED,
            CPU_LIMIT,
            MEMORY,
            MEMORY_PEAK,
            MEMORY_RESERVED,
            MEMORY_LIMIT,
        ],
        newest_by: None,
        usual_rows: 1e7,
    },
    Table {
        name: "band_usage",
        about: "what each band used on each node in each minute, even if it had no tasks",
        columns: &[
            MINUTE,
            NODE,
            BAND,
            SECONDS,
            SLOTS,
            CPU,
            CPU_PEAK,
            CPU_RESERVED,
            CPU_LIMIT,
            MEMORY,
            MEMORY_PEAK,
            MEMORY_RESERVED,
            MEMORY_LIMIT,
        ],
        newest_by: None,
        usual_rows: 1e6,
    },
    Table {
        name: "daily",
        about: "sums by day, node, owner and band, for a year",
        columns: &[
            column("time_s", Integer, "the start of the day (UTC), in seconds since 1970"),
            column("day", Text, "the day as a date: 2026-05-04"),
            NODE,
            OWNER,
            BAND,
            column("task_hours", Real, "total running time of the tasks, in hours"),
            column("cpu_hours", Real, "usage, in core-hours"),
            column("cpu_reserved_hours", Real, "reservations, in core-hours"),
            column("cpu_limit_hours", Real, "requests, in core-hours"),
            column("memory_gib_hours", Real, "usage, in GiB-hours"),
            column("memory_reserved_gib_hours", Real, "reservations, in GiB-hours"),
            column("memory_limit_gib_hours", Real, "requests, in GiB-hours"),
        ],
        newest_by: Some("task_hours"),
        usual_rows: 1e4,
    },
    Table {
        name: RELEASES,
        about: "the last 20 releases of each stack",
        columns: &[
            column("time_s", Integer, "when the release began, in seconds since 1970"),
            column("ended_s", Integer, "when the release ended, in seconds since 1970"),
            column("owner", Text, "the owner of the stack"),
            column("stack", Text, "the name of the stack"),
            column("release", Integer, "the number of the release"),
            column("state", Text, "running, done, rolled_back, failed or superseded"),
            column("kind", Text, "deploy, edit, variables, rollback or adopted"),
            column("made_by", Text, "the user who made the release"),
            column("message", Text, "the message that the user gave"),
            column("git_commit", Text, "the commit of the repository that the source was in"),
            column("failed_job", Text, "the job that failed the release"),
            column("reason", Text, "why that job failed"),
        ],
        newest_by: None,
        usual_rows: 1e3,
    },
];
