//! `covey logs --access`.

use std::{io, time::Duration};

use api::{
    calls,
    observe::traffic::{AccessEntry, MAX_ACCESS_ENTRIES},
};
use model::error::Refusal;
use serde_json::json;
use tokio::time::sleep;

use super::printer::timestamp;
use crate::{
    args::{self, values::names::Target},
    commands::jobs::targets::Resolved,
    failure::Failure,
    output::{joined, printable, write_now},
    session::Session,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Prints the requests that the proxy has served for one job.
pub(super) async fn print(args: &args::Logs, resolved: &Resolved, session: &Session) -> Result<(), Failure> {
    let Some(Target { job, index: None }) = resolved.single().cloned() else {
        let hint = "name the job that has the domain: `covey logs --access JOB`";
        return Err(Refusal::invalid("an access log belongs to one whole job").with_hint(hint).into());
    };
    let since_ms = args.since.as_ref().map(|since| since.0);
    let mut call = calls::ReadAccessLog { job, tail: args.tail, since_ms, after: None };
    if session.out.is_json() && !args.follow {
        return session.out.print_json(&session.ask(call).await?);
    }
    let mut missing: Vec<String> = Vec::new();
    loop {
        let log = session.read(call.clone()).await?;
        if log.list.coverage.missing.iter().any(|node| !missing.contains(node)) {
            say!("note: no response from {}", joined(&log.list.coverage.missing, ", "));
        }
        missing = log.list.coverage.missing;
        if log.list.items.len() >= MAX_ACCESS_ENTRIES {
            say!("note: showing only the latest {MAX_ACCESS_ENTRIES} requests");
        }
        for entry in &log.list.items {
            if session.out.is_json() {
                session.out.print_json(&json!(entry))?;
            } else {
                write_now(io::stdout(), format!("{}\n", printable(&line(entry))).as_bytes())?;
            }
        }
        if !args.follow {
            if log.list.items.is_empty() {
                say!("note: no requests found; the access log has only requests for the job's `domain`");
            }
            return Ok(());
        }
        call.tail = None;
        call.after = Some(log.next);
        sleep(POLL_INTERVAL).await;
    }
}

fn line(entry: &AccessEntry) -> String {
    let AccessEntry { node, client, method, path, status, bytes, user_agent, .. } = entry;
    let time = timestamp(entry.time_ms);
    let domain = entry.route.split('/').next().unwrap_or_default();
    let grpc = entry.grpc_status.map(|status| format!("/grpc={status}")).unwrap_or_default();
    let duration = match entry.duration_us {
        Some(duration_us) => format!("{:.1}ms", duration_us as f64 / 1e3),
        None => "aborted".to_owned(),
    };
    let task = match entry.upstream.as_ref().zip(entry.version) {
        Some((address, version)) => format!("{address} v{version}"),
        None => "- -".to_owned(),
    };
    format!(
        "{time} {node} {client} {method} {domain}{path} {status}{grpc} {bytes}B {duration} {task} {user_agent:?}"
    )
}
