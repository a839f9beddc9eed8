//! `covey report sql` and `covey report export`. Each statement runs in its own process (`process`). The process requests
//! the rows that it needs, and this node fetches them from the cell with the user's rights (`sources`).

mod process;
mod releases;
mod sources;

use std::{pin::pin, sync::Arc, time::Duration};

use agent_control::{errors::invalid, turns::FairTurns};
use api::{
    calls,
    documents::Coverage,
    observe::sql::{ExportPart, SqlAnswer, SqlCall},
};
use host::clock;
use ledger::ROOT;
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use oci::cgroup::Tree;
use query::message::{LESS_HINT, Start};
use serde_json::{Value, json};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

use self::{process::Statement, sources::Sources};
use super::cell_history::Queries;
use crate::request::{
    connection::{Answered, Stopped},
    context::Context,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    sink::Sink,
};

/// The maximum number of concurrent user statements on a node. Root does not count against this limit.
const MAX_STATEMENTS: usize = 2;
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
/// The default timeout for `covey report sql`. `covey report export` defaults to `MAX_TIMEOUT`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_TIMEOUT: Duration = Duration::from_secs(600);
/// How often to report progress. A client assumes that a node has failed if it stays silent for long.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A statement may use the machine's memory divided by this number, clamped to between `MIN_MEMORY_BYTES` and
/// `MAX_MEMORY_BYTES`.
const MEMORY_DIVISOR: u64 = 8;
const MIN_MEMORY_BYTES: u64 = 64 << 20;
const MAX_MEMORY_BYTES: u64 = 512 << 20;
/// The row limit for a `covey report sql` response. The size limit, `MAX_ANSWER_BYTES`, counts the JSON plus
/// `VALUE_BYTES` of in-memory overhead per value.
const MAX_ROWS: usize = 10_000;
const MAX_ANSWER_BYTES: usize = 6 << 20;
const VALUE_BYTES: usize = 24;

/// Runs SQL statements, and limits their number.
pub(crate) struct Statements {
    queries: Arc<Queries>,
    tree: Tree,
    turns: Turns,
}

impl Statements {
    pub(crate) fn new(queries: Arc<Queries>, tree: Tree) -> Self {
        Statements { turns: Default::default(), queries, tree }
    }
}

/// Limits the concurrent statements on a node. Each user may run one at a time.
#[derive(Default)]
pub(crate) struct Turns(FairTurns<MAX_STATEMENTS, 1>);

impl Turns {
    async fn take(&self, user: &Principal) -> Result<Vec<OwnedSemaphorePermit>, Refusal> {
        let turn = async {
            match user.0 == ROOT {
                true => self.0.take_own(user).await.map(|own| vec![own]),
                false => self.0.take(user).await.map(Vec::from),
            }
        };
        timeout(TURN_TIMEOUT, turn).await.ok().flatten().ok_or_else(|| {
            let message = format!(
                "this node is already running one of your statements, or {MAX_STATEMENTS} from other users"
            );
            Refusal::new(
                ErrorCode::Busy,
                message,
                Some("try again when they have finished, or use another node: --node"),
            )
        })
    }
}

fn limit(call: &SqlCall, default: Duration) -> Result<Duration, Refusal> {
    let limit = call.timeout_ms.map_or(default, Duration::from_millis);
    if limit > MAX_TIMEOUT {
        return Err(invalid(format!("a statement may run for at most {} s", MAX_TIMEOUT.as_secs())));
    }
    Ok(limit)
}

fn out_of_time(limit: Duration) -> Refusal {
    let message = format!("the statement did not finish within {} s", limit.as_secs_f32());
    let longer = if limit < MAX_TIMEOUT { "; or give a longer --timeout" } else { "" };
    Refusal::new(ErrorCode::Timeout, message, Some(&format!("{LESS_HINT}{longer}")))
}

async fn start<'a>(
    cx: &Context<'a>,
    statements: &'a Statements,
    sql: String,
    limit: Duration,
) -> Result<Statement<'a>, Refusal> {
    let user = &cx.stamp.principal;
    let machine_bytes = statements.tree.capacity().memory_bytes;
    let memory_bytes = (machine_bytes / MEMORY_DIVISOR).clamp(MIN_MEMORY_BYTES, MAX_MEMORY_BYTES);
    let start = Start { sql, user: user.owner().into(), memory_bytes, seconds: limit.as_secs() as u32 + 5 };
    Statement::start(start, Sources::new(&statements.queries, user)).await
}

impl DirectHandler for calls::Sql {
    type State = Statements;

    /// Runs a statement and responds with a `SqlAnswer`.
    async fn respond(self, cx: &Context<'_>, statements: &Statements, client: Client<'_>) -> Responded<Self> {
        let call = self.statement;
        let limit = limit(&call, DEFAULT_TIMEOUT)?;
        let answer = pin!(async {
            let _turn = statements.turns.take(&cx.stamp.principal).await?;
            let work = async { collect(start(cx, statements, call.sql, limit).await?).await };
            timeout(limit, work).await.unwrap_or_else(|_| Err(out_of_time(limit)))
        });
        Ok(client.out.during("runs the statement", PROGRESS_INTERVAL, answer).await??)
    }
}

async fn collect(mut statement: Statement<'_>) -> Result<SqlAnswer, Refusal> {
    let as_of = clock::rfc3339(clock::now().wall_ms);
    let columns = statement.columns.clone();
    let name_bytes = json!(columns).to_string().len() + columns.len() * VALUE_BYTES;
    let mut items = Vec::new();
    let mut bytes = 0;
    let mut truncated = false;
    while !truncated && let Some(rows) = statement.rows().await? {
        for row in rows {
            bytes += name_bytes + serde_json::to_vec(&row).map_or(0, |json| json.len());
            truncated = items.len() == MAX_ROWS || bytes > MAX_ANSWER_BYTES;
            if truncated {
                break;
            }
            items.push(columns.iter().cloned().zip(row).collect());
        }
    }
    Ok(SqlAnswer { as_of, coverage: Coverage::without(statement.missing()), columns, items, truncated })
}

impl StreamHandler<ExportPart> for calls::Export {
    type State = Statements;

    /// Runs a statement and streams the result as `ExportPart`s. Time spent waiting for a slow client counts
    /// towards the statement's timeout.
    async fn stream(
        self,
        cx: &Context<'_>,
        statements: &Statements,
        out: &mut Sink<'_, Self::Response, ExportPart>,
    ) -> Answered {
        let call = self.statement;
        let limit = limit(&call, MAX_TIMEOUT)?;
        let _turn = statements.turns.take(&cx.stamp.principal).await?;
        let send = async {
            let mut statement = start(cx, statements, call.sql, limit).await?;
            let mut offset = 0;
            loop {
                let rows: Option<Vec<Vec<Value>>> = statement.rows().await?;
                let is_last = rows.is_none();
                let rows = rows.unwrap_or_default();
                let columns = statement.columns.clone();
                let missing = statement.missing();
                let count = rows.len();
                out.item(ExportPart { offset, columns, rows, missing }).await?;
                if is_last {
                    return Ok::<(), Stopped>(());
                }
                offset += count as u64;
            }
        };
        timeout(limit, send).await.unwrap_or_else(|_| Err(out_of_time(limit).into()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_user_has_one_turn_and_users_cannot_take_that_of_root() {
        let turns = Turns::default();
        let taken =
            ["eve", "eve", "ann", "bob", ROOT].map(|user| turns.take(&Principal(user.into())).now_or_never());
        assert_eq!(taken.each_ref().map(Option::is_some), [true, false, true, false, true]);
    }
}
