//! Parses `max_unavailable` and the table `update`.

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use super::{
    super::{
        Job,
        field::{DocumentError, Field, Table},
        keys::{GATE, UPDATE},
        name, quantity,
        selector::Selector,
        update::{Gate, Share, Stage, UpdatePolicy},
    },
    DAY_MS, MAX_COUNT,
    consistency::meant_port,
    duration,
    health::{path, port},
};

const MAX_STAGES: usize = 100;
const MAX_RETRIES: u32 = 100;
const MAX_SELECTOR_BYTES: usize = 500;
/// A node keeps the readings of this time.
pub(super) const MAX_GATE_FOR_MS: u64 = 3_600_000;
const MAX_ABOVE: u64 = 1 << 53;

/// Reads a number of tasks, or a percentage such as `"20%"`.
pub(super) fn max_unavailable(f: &Field<'_>) -> Result<Share, DocumentError> {
    if f.value.as_u64() == Some(0) || f.value.as_str() == Some("0%") {
        let hint = "with 0, covey could never update the job or drain a node; the least is 1";
        return Err(f.error("must not be 0", Some(hint.to_string())));
    }
    share(f)
}

fn share(f: &Field<'_>) -> Result<Share, DocumentError> {
    let Some(text) = f.value.as_str() else { return f.integer_u32(1..=MAX_COUNT).map(Share::Tasks) };
    let percent = text.strip_suffix('%').and_then(|number| number.parse().ok()).filter(|n| *n <= 100);
    percent.map(Share::Percent).ok_or_else(|| {
        f.error(format_args!("must be a number of tasks or a percentage such as \"10%\", not `{text}`"), None)
    })
}

pub(super) fn update(f: &Field<'_>) -> Result<UpdatePolicy, DocumentError> {
    let table = f.table(&UPDATE)?;
    let usual = UpdatePolicy::default();
    let time = |key: &str, default, range| table.get(key).map_or(Ok(default), |f| duration(&f, range));
    let watch_ms = time("watch", usual.watch_ms, 0..=DAY_MS)?;
    let deadline_ms = time("deadline", usual.deadline_ms, 1_000..=30 * DAY_MS)?;
    if deadline_ms <= watch_ms
        && let Some(f) = table.get("deadline").or_else(|| table.get("watch"))
    {
        let (deadline, watch) = (quantity::format_duration(deadline_ms), quantity::format_duration(watch_ms));
        let message = format_args!("leaves no time: the deadline is {deadline}, and `watch` takes {watch}");
        return Err(f.error(message, Some("a longer `deadline`, or a shorter `watch`".to_string())));
    }
    Ok(UpdatePolicy {
        stages: table.get("stages").map_or(Ok(usual.stages), |f| stages(&f))?,
        watch_ms,
        retries: table.get("retries").map_or(Ok(usual.retries), |f| f.integer_u32(0..=MAX_RETRIES))?,
        failures: table.get("failures").map_or(Ok(usual.failures), |f| f.integer_u32(0..=MAX_COUNT))?,
        rollback: table.flag("rollback")?.unwrap_or(usual.rollback),
        deadline_ms,
        start_first: table.flag("start_first")?,
        gate: table.get("gate").map(|f| gate(&f)).transpose()?,
    })
}

fn gate(f: &Field<'_>) -> Result<Gate, DocumentError> {
    let table = f.table(&GATE)?;
    let of = table.get("of").map(|f| selector(&f)).transpose()?;
    let (above, percent) = limit(&table, of.is_some())?;
    Ok(Gate {
        http: path(&table.required("http", "say where the task has its metrics: http = \"/metrics\"")?)?,
        port: port(&table)?,
        metric: selector(
            &table.required("metric", "name what counts: metric = 'errors_total{code=~\"5..\"}'")?,
        )?,
        of,
        above,
        percent,
        for_ms: table.get("for").map_or(Ok(10_000), |f| duration(&f, 0..=MAX_GATE_FOR_MS))?,
    })
}

/// Reads `above`: the limit in thousandths, and whether it is a percentage.
pub(super) fn limit(table: &Table<'_>, has_of: bool) -> Result<(u64, bool), DocumentError> {
    let limit = table.required("above", "give the limit: above = \"5%\", or above = 10")?;
    let text = limit.scalar("a number or a percentage such as \"5%\"")?;
    let (number, percent) = text.strip_suffix('%').map_or((text.as_str(), false), |number| (number, true));
    let above = quantity::decimal(number).filter(|above| *above <= MAX_ABOVE).ok_or_else(|| {
        let message = format_args!("must be a number or a percentage, not `{text}`");
        limit.error(message, Some("at most three decimals: 10, 0.5 or \"5%\"".to_string()))
    })?;
    if percent && !has_of {
        let hint = "for instance of = \"http_requests_total\"".to_string();
        return Err(limit.error("is a percentage, but `of` does not say of what", Some(hint)));
    }
    Ok((above, percent))
}

pub(super) fn selector(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.text("a string")?;
    if text.len() > MAX_SELECTOR_BYTES {
        return Err(f.error(format_args!("has more than {MAX_SELECTOR_BYTES} bytes"), None));
    }
    match Selector::parse(text) {
        Ok(_) => Ok(text.to_string()),
        Err(why) => Err(f.error(why, Some("for instance 'http_requests_total{code=~\"5..\"}'".to_string()))),
    }
}

/// Checks that the job's tasks have the port of its gate. Only for what is submitted: the present `update` is also combined with
/// earlier versions, and they must stay readable if they do not have the port yet.
pub(super) fn check_gate(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    let Some(Gate { port, .. }) = &job.update.gate else { return Ok(()) };
    match (job.templates().find(|task| !task.ports.contains(port)), table.get("update")) {
        (Some(task), Some(f)) => {
            let message =
                format_args!("has a gate for the port `{port}`, which is not among the task's `ports`");
            Err(f.error(message, meant_port(port, task)))
        }
        _ => Ok(()),
    }
}

fn stages(f: &Field<'_>) -> Result<Vec<Stage>, DocumentError> {
    let items = f.list("a list such as [1, \"10m\", \"approve\"]", MAX_STAGES)?;
    items.iter().map(stage).collect()
}

fn stage(f: &Field<'_>) -> Result<Stage, DocumentError> {
    let Some(text) = f.value.as_str() else {
        return f.integer_u32(1..=MAX_COUNT).map(|tasks| Stage::Tasks(Share::Tasks(tasks)));
    };
    let label = |text: &str| -> Option<(String, String)> {
        let (label, value) = text.split_once('=')?;
        let valid = name::is_node_label(label) && name::is_node_label(value);
        valid.then(|| (label.to_string(), value.to_string()))
    };
    let stage = match text {
        "approve" => Some(Stage::Approve),
        _ if text.ends_with('%') => Some(Stage::Tasks(share(f)?)),
        _ if text.contains('=') => match text.split_once(" of ") {
            Some((most, rest)) => most
                .parse()
                .ok()
                .filter(|most| *most > 0)
                .zip(label(rest))
                .map(|(most, (label, value))| Stage::Label { most: Some(most), label, value }),
            None => label(text).map(|(label, value)| Stage::Label { most: None, label, value }),
        },
        _ => quantity::parse_duration(text).ok().filter(|ms| *ms <= 30 * DAY_MS).map(Stage::Wait),
    };
    stage.ok_or_else(|| {
        let hint =
            "a number of tasks, \"10%\", \"zone=a\", \"2 of zone=a\", a time such as \"10m\", or \"approve\"";
        f.error(format!("is not a stage: `{text}`"), Some(hint.to_string()))
    })
}
