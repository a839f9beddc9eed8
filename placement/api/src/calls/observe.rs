//! Calls that read events, usage and metrics.

use super::{
    declaration::calls,
    route::{Direct, Stream},
};
use crate::{
    EventRecord, EventsCall, JobName,
    access::{Audited, Need, Verb},
    bounds::{Bounded, Checked, MAX_ARGUMENT, MAX_NAME, MAX_URL, fixed_size},
    documents::{
        List,
        usage::{Top, Usage},
    },
    observe::{
        monitoring::TaskMetrics,
        series::{PastUsage, Series, SeriesCall, UsageSinceCall},
        sql::{ExportPart, MAX_SQL_BYTES, SqlAnswer, SqlCall, SqlCatalog},
        traffic::{AccessLog, RouteTraffic},
        usage::UsageBy,
    },
};

calls! {
    /// Calls that read events, usage and metrics.
    pub enum ObserveCall;

    /// Lists the latest events, oldest first. With `follow`, streams each event as an item instead.
    pub struct ListEvents {
        #[serde(flatten)]
        filter: EventsCall,
    } -> List<EventRecord> {
        route: Stream<EventRecord>,
        verb: Verb::new("events", Need::Login, Audited::IfDenied),
        action: |call, action| action.filtered_by(&call.filter.job),
        on_removed_node: true,
    }

    /// Shows limits, reservations and usage, as the nodes report them now.
    pub struct ShowUsage {
        by: UsageBy,
    } -> Usage {
        route: Direct,
        verb: Verb::new("usage", Need::Login, Audited::IfDenied),
        on_removed_node: true,
    }

    /// Shows the usage over the last hour, day or week.
    pub struct ShowSeries {
        #[serde(flatten)]
        query: SeriesCall,
    } -> Series {
        route: Direct,
        verb: ShowUsage::VERB,
        on_removed_node: true,
    }

    /// Shows what tasks have used since a given time.
    pub struct ShowPastUsage {
        #[serde(flatten)]
        query: UsageSinceCall,
    } -> PastUsage {
        route: Direct,
        verb: ShowUsage::VERB,
        on_removed_node: true,
    }

    /// Runs an SQL statement over the history.
    pub struct Sql {
        #[serde(flatten)]
        statement: SqlCall,
    } -> SqlAnswer {
        route: Direct,
        verb: Verb::new("sql", Need::Login, Audited::IfDenied),
        on_removed_node: true,
    }

    /// Lists the tables of the history, with example statements.
    pub struct ListTables {} -> SqlCatalog {
        route: Direct,
        verb: Sql::VERB,
        on_removed_node: true,
    }

    /// Runs an SQL statement, and streams any number of rows.
    pub struct Export {
        #[serde(flatten)]
        statement: SqlCall,
    } -> ExportPart {
        route: Stream<ExportPart>,
        verb: Verb::new("export", Need::Login, Audited::IfDenied),
        on_removed_node: true,
    }

    /// Shows the current usage by node, band and task.
    pub struct ShowTop {} -> Top {
        route: Direct,
        verb: Verb::new("top", Need::Login, Audited::IfDenied),
        on_removed_node: true,
    }

    /// Shows the stored series of a task.
    pub struct ShowMetrics {
        job: JobName,
        index: u32,
        /// Shows the current values of the series that match this selector instead.
        select: Option<String> [MAX_URL],
    } -> TaskMetrics {
        route: Direct,
        verb: Verb::new("metrics", Need::Read, Audited::IfDenied),
        action: |call, action| action.on(&call.job, Some(call.index)),
    }

    /// Shows the recent requests, errors and latency of each route of a job.
    pub struct ShowTraffic {
        job: JobName,
    } -> List<RouteTraffic> {
        route: Direct,
        verb: ShowMetrics::VERB,
        action: |call, action| action.on(&call.job, None),
    }

    /// Lists the latest requests for a job's domains.
    pub struct ReadAccessLog {
        job: JobName,
        /// The number of requests from the end.
        tail: Option<u64>,
        /// Skips requests that ended before this time, in milliseconds since 1970.
        since_ms: Option<u64>,
        /// The `next` of an earlier response.
        after: Option<String> [MAX_ARGUMENT],
    } -> AccessLog {
        route: Direct,
        verb: Verb::new("logs", Need::Read, Audited::IfDenied),
        action: |call, action| action.on(&call.job, None),
        is_large: true,
    }
}

impl Bounded for EventsCall {
    fn check(&self, _: &str, (): ()) -> Checked {
        let EventsCall { job, node, about, kind, index: _, since_ms: _, until_ms: _, last: _, follow: _ } =
            self;
        job.check("job", ())?;
        node.check("node", MAX_NAME)?;
        about.check("about", MAX_NAME)?;
        kind.check("kind", MAX_NAME)
    }
}

impl Bounded for SeriesCall {
    fn check(&self, _: &str, (): ()) -> Checked {
        let SeriesCall { job, node, span: _, band: _, index: _ } = self;
        job.check("job", ())?;
        node.check("node", MAX_NAME)
    }
}

impl Bounded for SqlCall {
    fn check(&self, _: &str, (): ()) -> Checked {
        let SqlCall { sql, timeout_ms: _ } = self;
        sql.check("sql", MAX_SQL_BYTES)
    }
}

fixed_size!(UsageBy, UsageSinceCall);
