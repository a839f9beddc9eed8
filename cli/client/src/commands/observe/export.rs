//! `covey report export`, which is implemented entirely with `covey report sql` statements.

mod cell;
mod download;

use std::path::Path;

use query::{export::Format, tables::Table};
use serde_json::json;

use self::download::{Destination, Download};
use crate::{args::observe::sql::Export, failure::Failure, output::printable, session::Session};

/// Sorting a trace takes memory on the node, so it is fetched in parts that each cover about this many
/// seconds.
const TRACE_PART_S: u64 = 3 * 3_600;

pub(crate) async fn export(args: Export, session: &Session) -> Result<(), Failure> {
    let what = args.what.as_str();
    let table = Table::named(&args.what);
    check(&args, table.is_some(), session.out.is_json())?;
    let mut download = Download::new(session);
    let mut done = match (what, &args.output) {
        ("cell", Some(directory)) => cell::export(&args, directory, &mut download).await?,
        _ => {
            let by_name = || args.output.as_deref()?.extension()?.to_str()?.parse().ok();
            let format = args.format.or_else(by_name).unwrap_or(Format::Csv);
            let mut file = Destination::new(args.output.as_deref(), format, table)?;
            let statements = match table {
                Some(_) => vec![format!("select * from {what} where {}", period(&args))],
                None if what == "trace" => trace(&args, &mut download).await?,
                None => vec![args.what.clone()],
            };
            for sql in statements {
                download.each(sql, |part| file.write(part)).await?;
            }
            json!({"rows": file.finish()?})
        }
    };
    let missing = Vec::from_iter(download.missing);
    if !missing.is_empty() && !session.out.is_json() {
        say!("note: no response from {}", printable(&missing.join(", ")));
    }
    let Some(path) = args.output.as_deref().map(Path::display) else { return Ok(()) };
    let counts = done.as_object().into_iter().flatten().map(|(name, count)| format!("{name}: {count}"));
    let text = format!("wrote {path} ({})", counts.collect::<Vec<_>>().join(", "));
    (done["file"], done["missing"]) = (json!(path.to_string()), json!(missing));
    session.out.print_either(&done, &text)
}

/// Refuses options that would have no effect.
fn check(args: &Export, is_table: bool, is_json: bool) -> Result<(), Failure> {
    let is_trace = args.what == "trace";
    let is_cell = args.what == "cell";
    let is_word = args.what.chars().all(|c| c.is_alphanumeric() || c == '_');
    let has_period = args.since.is_some() || args.until.is_some();
    let rules = [
        (
            is_word && !(is_table || is_trace || is_cell),
            "give a table (`covey report sql` lists them), a statement, trace or cell",
        ),
        (has_period && !(is_table || is_trace), "--since and --until apply only to a table or trace"),
        (args.step.is_some() && !is_trace, "--step applies only to trace"),
        (args.at.is_some() && !is_cell, "--at applies only to cell"),
        (
            is_cell && args.format.is_some_and(|format| format != Format::Csv),
            "cell can only be exported as CSV",
        ),
        (is_cell && args.output.is_none(), "cell writes two files: name their directory with -o"),
        (is_json && args.output.is_none(), "--json needs -o FILE; for rows as JSON, give --format jsonl"),
    ];
    rules
        .iter()
        .find(|(is_broken, _)| *is_broken)
        .map_or(Ok(()), |(_, why)| Err(Failure::Arguments((*why).into())))
}

/// Returns the SQL condition for `--since` and `--until`.
fn period(args: &Export) -> String {
    let until_s = args.until.map_or(i64::MAX.cast_unsigned(), |until| until.0 / 1000);
    format!("time_s >= {} and time_s < {until_s}", args.since.map_or(0, |since| since.0 / 1000))
}

/// Returns one statement for each part of a trace. Tasks inside an alloc are represented by the alloc.
async fn trace(args: &Export, download: &mut Download<'_>) -> Result<Vec<String>, Failure> {
    let step_s = args.step.unwrap_or(60);
    let period = period(args);
    let part_s = TRACE_PART_S.next_multiple_of(step_s);
    let sql = format!("select distinct time_s / {part_s} from band_usage where {period} order by 1");
    let mut parts: Vec<u64> =
        download.all(sql).await?.iter().filter_map(|row| row.first()?.as_u64()).collect();
    if parts.is_empty() {
        // Run one statement anyway, so that the header is written.
        parts.push(0);
    }
    let mean = |column: &str| format!("total({column} * seconds) / sum(seconds)");
    let [cpu_limit, cpu, memory_limit, memory] =
        ["cpu_limit_milli", "cpu_milli", "memory_limit_bytes", "memory_bytes"].map(mean);
    let statement = |part: u64| {
        let start_s = part * part_s;
        let end_s = (part + 1) * part_s;
        format!(
            "select time_s / {step_s} * {step_s} as time_s, node, owner || '/' || job || '/' || task_index as task,
                min(band) as band, round({cpu_limit}, 1) as cpu_limit_milli, round({cpu}, 1) as cpu_milli,
                round({memory_limit} / 1048576, 3) as memory_limit_mib, round({memory} / 1048576, 3) as memory_mib
            from usage where {period} and time_s >= {start_s} and time_s < {end_s} and not in_alloc
            group by 1, 2, 3 order by 1, 2, 3"
        )
    };
    Ok(parts.into_iter().map(statement).collect())
}
