//! Parses `max_unavailable` and the table `update`.

use super::{
    DAY_MS, MAX_COUNT, duration,
    monitoring::{METRICS_HINT, OWN_ENDPOINT, own_endpoint},
    task::consistency::suggest_port,
};
use crate::job::{
    Job,
    field::{DocumentError, Field, Table},
    keys::{GATE, STAGE, UPDATE},
    monitoring::{Endpoint, LATENCY_LIMITS_MS, ProxyLimits},
    name, quantity,
    selector::Selector,
    update::{Gate, ProxyGate, Share, Stage, UpdatePolicy},
};

const MAX_STAGES: usize = 100;
const MAX_RETRIES: u32 = 100;
const MAX_SELECTOR_BYTES: usize = 500;
/// The longest `for` of a gate. A node must keep its samples for this long.
pub(super) const MAX_GATE_FOR_MS: u64 = 3_600_000;
/// What the default deadline leaves for fetching the image and stopping the old task.
const DEADLINE_MARGIN_MS: u64 = 300_000;
const MAX_ABOVE: u64 = 1 << 53;

/// Reads a number of tasks, or a percentage such as `"20%"`.
pub(super) fn max_unavailable(f: &Field<'_>) -> Result<Share, DocumentError> {
    if f.value.as_u64() == Some(0) || f.value.as_str() == Some("0%") {
        let hint = "with 0, covey could never update the job or drain a node; the minimum is 1";
        return Err(f.hinted("must not be 0", hint));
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

/// Reads the table `update` of a job whose tasks have been read already.
pub(super) fn policy(root: &Table<'_>, job: &Job) -> Result<UpdatePolicy, DocumentError> {
    let mut policy = UpdatePolicy::default();
    let Some(f) = root.get("update") else {
        return Ok(UpdatePolicy { deadline_ms: default_deadline_ms(job, policy.watch_ms), ..policy });
    };
    let table = f.table(&UPDATE)?;
    table.read("watch", &mut policy.watch_ms, |f| duration(f, 0..=DAY_MS))?;
    policy.deadline_ms = default_deadline_ms(job, policy.watch_ms);
    table.read("deadline", &mut policy.deadline_ms, |f| duration(f, 1_000..=30 * DAY_MS))?;
    if policy.deadline_ms <= policy.watch_ms
        && let Some(f) = table.get("deadline")
    {
        let [deadline, watch] = [policy.deadline_ms, policy.watch_ms].map(quantity::format_duration);
        let message = format_args!("leaves no time: the deadline is {deadline}, and `watch` takes {watch}");
        return Err(f.hinted(message, "use a longer `deadline` or a shorter `watch`"));
    }
    if let Some(f) = table.get("stages") {
        read_stages(&f, &mut policy)?;
    }
    table.read("delay", &mut policy.delay_ms, |f| duration(f, 0..=DAY_MS))?;
    table.read("retries", &mut policy.retries, |f| f.integer_u32(0..=MAX_RETRIES))?;
    table.read("failures", &mut policy.failures, |f| f.integer_u32(0..=MAX_COUNT))?;
    table.read("rollback", &mut policy.rollback, Field::flag)?;
    table.read("start_first", &mut policy.start_first, Field::flag)?;
    if let Some(f) = table.get("gate") {
        let table = f.table_allowing(&GATE, OWN_ENDPOINT)?;
        let for_ms = table.get("for").map_or(Ok(10_000), |f| duration(&f, 0..=MAX_GATE_FOR_MS))?;
        policy.proxy_gate = proxy_limits(&table)?.map(|limits| ProxyGate { limits, for_ms });
        if policy.proxy_gate.is_some() && for_ms >= policy.deadline_ms {
            return Err(
                f.hinted("cannot pass before the deadline", "use a longer `deadline` or a shorter `for`")
            );
        }
        let reads_tasks =
            ["http", "port", "metric", "of", "above"].iter().any(|key| table.get(key).is_some());
        if reads_tasks || policy.proxy_gate.is_none() {
            policy.gate = Some(gate(&table, for_ms)?);
        }
    }
    Ok(policy)
}

/// The default deadline never rolls back an update whose tasks are still starting or being watched.
fn default_deadline_ms(job: &Job, watch_ms: u64) -> u64 {
    let checks = job.templates().flat_map(|task| [&task.health, &task.ready]).flatten();
    let start_ms = checks.map(|check| check.start_ms).max().unwrap_or(0);
    UpdatePolicy::default().deadline_ms.max(start_ms + watch_ms + DEADLINE_MARGIN_MS)
}

/// Reads the keys about the proxy's metrics that gates and alert rules share. Returns `None` if they set no limit.
pub(super) fn proxy_limits(table: &Table<'_>) -> Result<Option<ProxyLimits>, DocumentError> {
    if let Some(f) = table.get("metric")
        && f.value.as_str().is_some_and(|text| text.starts_with("covey_proxy_"))
    {
        let hint = "write errors = \"5%\" or latency = \"500ms\" instead";
        return Err(f.hinted("is read from the tasks, which do not have the proxy's metrics", hint));
    }
    let mut limits = ProxyLimits::default();
    table.read("errors", &mut limits.errors, error_share)?;
    table.read("latency", &mut limits.latency_ms, latency)?;
    if limits.errors.is_none() && limits.latency_ms.is_none() {
        return Ok(None);
    }
    Ok(Some(limits))
}

fn error_share(f: &Field<'_>) -> Result<u64, DocumentError> {
    let number = f.value.as_str().and_then(|text| text.strip_suffix('%'));
    let share = number.and_then(quantity::decimal).filter(|share| *share < 100_000);
    share.ok_or_else(|| f.error("must be a percentage below 100, such as \"5%\"", None))
}

fn latency(f: &Field<'_>) -> Result<u64, DocumentError> {
    let ms = duration(f, 0..=DAY_MS)?;
    if !LATENCY_LIMITS_MS.contains(&ms) {
        let valid = LATENCY_LIMITS_MS.map(quantity::format_duration).join(", ");
        return Err(f.hinted("must be a bound of the proxy's histogram", format!("use one of {valid}")));
    }
    Ok(ms)
}

fn gate(table: &Table<'_>, for_ms: u64) -> Result<Gate, DocumentError> {
    let of = table.get("of").map(|f| selector(&f)).transpose()?;
    let (above, percent) = read_threshold(table, of.is_some())?;
    Ok(Gate {
        endpoint: own_endpoint(table)?,
        metric: selector(
            &table.required("metric", "name the metric to watch: metric = 'errors_total{code=~\"5..\"}'")?,
        )?,
        of,
        above,
        percent,
        for_ms,
    })
}

/// Reads `above`: the limit in thousandths, and whether it is a percentage.
pub(super) fn read_threshold(table: &Table<'_>, has_of: bool) -> Result<(u64, bool), DocumentError> {
    let limit = table.required("above", "give the limit: above = \"5%\", or above = 10")?;
    let text = limit.scalar("a number or a percentage such as \"5%\"")?;
    let (number, percent) = text.strip_suffix('%').map_or((text.as_str(), false), |number| (number, true));
    let above = quantity::decimal(number).filter(|above| *above <= MAX_ABOVE).ok_or_else(|| {
        let message = format_args!("must be a number or a percentage, not `{text}`");
        limit.hinted(message, "at most three decimals: 10, 0.5 or \"5%\"")
    })?;
    if percent && !has_of {
        let hint = "for instance of = \"http_requests_total\"";
        return Err(limit.hinted("is a percentage, but `of` does not say of what", hint));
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
        Err(why) => Err(f.hinted(why, "for instance 'http_requests_total{code=~\"5..\"}'")),
    }
}

/// Checks at submission that a job has a domain if its update or its rules depend on the proxy.
pub(super) fn check_domain(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    if !job.domain.is_empty() {
        return Ok(());
    }
    let hint = "only requests through the proxy count: add domain = \"app.example.org\"";
    let has_limits = "has `errors` or `latency`, but the job has no domain";
    if job.update.proxy_gate.is_some() {
        table.refuse(&["update"], has_limits, hint)?;
    }
    if !job.update.traffic.is_empty() {
        table.refuse(&["update"], "has a stage with `traffic`, but the job has no domain", hint)?;
    }
    if job.alerts.iter().any(|rule| rule.is_about_proxy()) {
        table.refuse(&["alert"], has_limits, hint)?;
    }
    Ok(())
}

/// Checks that each of the job's tasks serves the metrics that its gate reads. This runs only at submission: the
/// current `update` table is also combined with earlier versions, which must still parse even if they have no metrics.
pub(super) fn check_gate(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    let (Some(gate), Some(f)) = (&job.update.gate, table.get("update")) else { return Ok(()) };
    for task in job.templates() {
        let Some(Endpoint { port, .. }) = task.container.metrics_endpoint(gate.endpoint.as_ref()) else {
            return Err(f.hinted("has a gate with a `metric`, but `[task]` has no `metrics`", METRICS_HINT));
        };
        if !task.ports.contains(&port) {
            let message =
                format_args!("has a gate for the port `{port}`, which is not among the task's `ports`");
            return Err(f.error(message, suggest_port(&port, task)));
        }
    }
    Ok(())
}

fn read_stages(f: &Field<'_>, policy: &mut UpdatePolicy) -> Result<(), DocumentError> {
    let items = f.list("a list such as [1, \"10m\", \"approve\"]", MAX_STAGES)?;
    policy.stages = Vec::new();
    for (position, item) in (0_u32..).zip(&items) {
        if !item.value.is_object() {
            policy.stages.push(stage(item)?);
            continue;
        }
        let table = item.table(&STAGE)?;
        policy.stages.push(stage_of_table(item, &table)?);
        if let Some(f) = table.get("traffic") {
            policy.traffic.insert(position, traffic(&f)?);
        }
    }
    Ok(())
}

fn stage_of_table(item: &Field<'_>, table: &Table<'_>) -> Result<Stage, DocumentError> {
    match (table.get("tasks"), table.get("wait")) {
        (Some(f), None) => match stage(&f) {
            Ok(Stage::Wait(_) | Stage::Approve) => {
                Err(f.hinted("must select tasks", "for a pause, use `wait`"))
            }
            other => other,
        },
        (None, Some(f)) => match stage(&f) {
            Ok(pause @ (Stage::Wait(_) | Stage::Approve)) => Ok(pause),
            _ => Err(f.error("must be a time such as \"10m\", or \"approve\"", None)),
        },
        _ => {
            Err(item
                .hinted("must have either `tasks` or `wait`", "for instance { tasks = 1, traffic = \"5%\" }"))
        }
    }
}

fn traffic(f: &Field<'_>) -> Result<u8, DocumentError> {
    let number = f.value.as_str().and_then(|text| text.strip_suffix('%'));
    let percent = number.and_then(|number| number.parse::<u8>().ok()).filter(|percent| *percent <= 100);
    percent.ok_or_else(|| f.error("must be a whole percentage from \"0%\" to \"100%\"", None))
}

fn stage(f: &Field<'_>) -> Result<Stage, DocumentError> {
    let Some(text) = f.value.as_str() else { return share(f).map(Stage::Tasks) };
    let label = |text: &str, most| {
        let (label, value) = text.split_once('=')?;
        let valid = name::is_node_label(label) && name::is_node_label(value);
        valid.then(|| Stage::Label { most, label: label.into(), value: value.into() })
    };
    let stage = match text {
        "approve" => Some(Stage::Approve),
        _ if text.ends_with('%') => Some(Stage::Tasks(share(f)?)),
        _ if text.contains('=') => match text.split_once(" of ") {
            Some((most, rest)) => most.parse().ok().filter(|n| *n > 0).and_then(|n| label(rest, Some(n))),
            None => label(text, None),
        },
        _ => quantity::parse_duration(text).ok().filter(|ms| *ms <= 30 * DAY_MS).map(Stage::Wait),
    };
    stage.ok_or_else(|| {
        let hint =
            "a number of tasks, \"10%\", \"zone=a\", \"2 of zone=a\", a time such as \"10m\", or \"approve\"";
        f.hinted(format!("is not a stage: `{text}`"), hint)
    })
}
