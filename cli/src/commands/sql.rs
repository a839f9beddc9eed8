//! `covey sql`.

use query::examples::EXAMPLES;
use serde_json::json;
use wire::{Call, sql::SqlCall};

use crate::{
    args::sql::Sql,
    failure::Failure,
    output::{self, Output},
    session::Session,
};

pub(super) async fn sql(args: Sql, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let example = EXAMPLES.iter().find(|example| Some(example.name) == args.example.as_deref());
    let Some(sql) = args.statement.or(example.map(|example| example.sql.to_owned())) else {
        return out.print(&json!(query::catalog()), output::sql_catalog);
    };
    if example.is_some() && !out.is_json() {
        say!("{sql}\n");
    }
    let call = SqlCall { sql, timeout_ms: args.timeout.map(|timeout| timeout.millis()) };
    out.print(&session.ask(Call::Sql(call)).await?, |answer| output::sql_answer(answer, args.wide.is_wide()))
}
