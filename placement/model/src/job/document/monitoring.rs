//! Parses `task.metrics`, the rules of alerts, and the file of `covey cell alert set`.

use serde_json::Value;

use super::{
    DAY_MS, duration, label,
    task::consistency::{check_port, meant},
    task::health::{path, port},
    task_tables, unique,
    update::{MAX_GATE_FOR_MS, proxy_limits, read_threshold, selector},
};
use crate::job::{
    Job, Template,
    field::{DocumentError, Field, Table},
    keys::{ALERT_FILE, METRICS, RECEIVER, RULE},
    monitoring::{
        AlertFile, AlertSeverity, Condition, Endpoint, MAX_JOB_RULES, Metrics, NewReceiver, ReceiverKind,
        Rule,
    },
};
use crate::problem_kind::ProblemKind;

/// The hint for a key that reads a metric from a task without `metrics`.
pub(super) const METRICS_HINT: &str =
    "add this below [task]: metrics = { http = \"/metrics\", port = \"http\" }";

const MAX_KEEP: usize = 16;
const MAX_FILE_ITEMS: usize = 100;
const MAX_URL_BYTES: usize = 2_000;

/// Applies the key `metrics`, if it is present, and checks that the task has its port.
pub(super) fn metrics(table: &Table<'_>, task: &mut Template) -> Result<(), DocumentError> {
    if let Some(f) = table.get("metrics") {
        let table = f.table(&METRICS)?;
        let keep = table.get("keep").map(|f| f.list("a list such as ['queue_length']", MAX_KEEP));
        let metrics = Metrics {
            http: path(&table.required("http", "say where the task has its metrics: http = \"/metrics\"")?)?,
            port: port(&table)?,
            interval_ms: table.get("interval").map_or(Ok(10_000), |f| duration(&f, 1_000..=60_000))?,
            keep: keep.transpose()?.iter().flatten().map(selector).collect::<Result<_, _>>()?,
        };
        task.container.metrics = Some(metrics.into());
    }
    check_port(table, task, "metrics", "asks", task.container.metrics.as_ref().map(|it| &*it.port))
}

/// The keys with which a gate or a signal had an endpoint of its own, up to covey 2.0.0. Stored jobs keep them, because a move
/// to `task.metrics` would make a new version and restart the tasks.
pub(super) const OWN_ENDPOINT: &[&str] = &["http", "port"];

/// Rejects the keys that job files can no longer have. The parsers still accept them, because `covey set` submits a job's
/// stored document again.
///
/// # Errors
/// Returns an error for the first `http` or `port` in a gate or a signal.
pub fn reject_removed_keys(document: &Value) -> Result<(), DocumentError> {
    let root = Field::root(document);
    let overrides = root.get("override").and_then(|f| f.list("a list", usize::MAX).ok()).unwrap_or_default();
    let signals = root.get("task").into_iter().chain(overrides).filter_map(|task| task.get("signal"));
    let gate = root.get("update").and_then(|update| update.get("gate"));
    for table in signals.chain(gate) {
        if let Some(f) = OWN_ENDPOINT.iter().find_map(|key| table.get(key)) {
            let hint = format!("remove `http` and `port` here, and {METRICS_HINT}");
            return Err(f.key_error("belongs in `task.metrics`", &hint));
        }
    }
    Ok(())
}

/// Reads the [`OWN_ENDPOINT`] of a stored gate or signal.
pub(super) fn own_endpoint(table: &Table<'_>) -> Result<Option<Endpoint>, DocumentError> {
    if let (Some(f), Some(_)) = (table.get("http"), table.get("port")) {
        return Ok(Some(Endpoint { http: path(&f)?, port: port(table)? }));
    }
    table.refuse(
        OWN_ENDPOINT,
        "belongs in `task.metrics`",
        "remove it here, because covey reads the metric from `task.metrics`",
    )?;
    Ok(None)
}

/// The rules in the key `alert` of the job `job`.
pub(super) fn rules_of_job(f: &Field<'_>, job: &str) -> Result<Vec<Rule>, DocumentError> {
    rules(f, MAX_JOB_RULES, Some(job))
}

/// Returns the alert rules in a job's document without parsing the other keys. The result is empty if the
/// rules are invalid.
pub fn rules_in(document: &Value) -> Vec<Rule> {
    let rules = |list| rules_of_job(&Field::root(list), document["name"].as_str()?).ok();
    document.get("alert").and_then(rules).unwrap_or_default()
}

/// Whether a job has the key `metrics` in any of its tasks.
pub fn has_metrics(document: &Value) -> bool {
    task_tables(document).any(|table| table.get("metrics").is_some())
}

/// Checks that the job has metrics if a rule needs them. This only applies on submission, because the current
/// rules are also combined with earlier versions.
pub(super) fn check(table: &Table<'_>, job: &Job, document: &Value) -> Result<(), DocumentError> {
    match (job.alerts.iter().find(|rule| rule.is_about_metric()), table.get("alert")) {
        (Some(rule), Some(f)) if !has_metrics(document) => {
            let name = &rule.name;
            Err(f.hinted(
                format_args!("has the rule `{name}` about a metric, but no task has any"),
                METRICS_HINT,
            ))
        }
        _ => Ok(()),
    }
}

impl AlertFile {
    /// Parses the file for `covey cell alert set`.
    ///
    /// # Errors
    /// Returns the first mistake in the file. Error messages never quote a URL.
    pub fn from_document(document: &Value) -> Result<AlertFile, DocumentError> {
        let root = Field::root(document);
        let table = root.table(&ALERT_FILE)?;
        let rules = table.get("alert").map_or(Ok(Vec::new()), |f| rules(&f, MAX_FILE_ITEMS, None))?;
        let mut receivers = Vec::new();
        let mut names = Vec::new();
        let items = table.get("receiver").map(|f| f.list("a list of tables, [[receiver]]", MAX_FILE_ITEMS));
        for item in items.transpose()?.iter().flatten() {
            let receiver = receiver(item)?;
            unique(&mut names, &receiver.name, item)?;
            receivers.push(receiver);
        }
        if rules.is_empty() && receivers.is_empty() {
            return Err(root.error("has no [[alert]] and no [[receiver]]", None));
        }
        Ok(AlertFile { rules, receivers })
    }
}

fn rules(f: &Field<'_>, most: usize, job: Option<&str>) -> Result<Vec<Rule>, DocumentError> {
    let mut all = Vec::new();
    let mut names = Vec::new();
    for item in f.list("a list of tables, [[alert]]", most)? {
        let rule = rule(&item, job)?;
        unique(&mut names, &rule.name, &item)?;
        all.push(rule);
    }
    Ok(all)
}

/// Parses one rule. `own` is the job whose document contains the rule, if any.
fn rule(f: &Field<'_>, own: Option<&str>) -> Result<Rule, DocumentError> {
    let table = f.table(&RULE)?;
    let name = label(&table.required("name", "give the rule a name: name = \"errors\"")?)?;
    let job = match (table.get("job"), own) {
        (Some(f), Some(_)) => return Err(f.key_error("has no effect in a job file", "leave it out")),
        (Some(f), None) => Some(label(&f)?),
        (None, own) => own.map(String::from),
    };
    let of_metric = ["metric", "of", "above"].iter().any(|key| table.get(key).is_some());
    let (condition, most_ms) = match (table.get("problem"), proxy_limits(&table)?) {
        (_, Some(limits)) => {
            let others = ["problem", "metric", "of", "above"];
            table.refuse(&others, "excludes `errors` and `latency`", "write two rules")?;
            if job.is_none() {
                table.required("job", "say which job gets the requests: job = \"web\"")?;
            }
            (Condition::Proxy(limits), MAX_GATE_FOR_MS)
        }
        (Some(f), None) if of_metric => return Err(f.error("excludes `metric`, `of` and `above`", None)),
        (Some(f), None) => (Condition::Problem(problems(&f)?), DAY_MS),
        (None, None) => {
            let hint = "say what to watch: metric = 'queue_length', or problem = \"failing\"";
            let metric = selector(&table.required("metric", hint)?)?;
            let of = table.get("of").map(|f| selector(&f)).transpose()?;
            let (above, percent) = read_threshold(&table, of.is_some())?;
            if job.is_none() {
                table.required("job", "say whose tasks have the metric: job = \"web\"")?;
            }
            (Condition::Metric { metric, of, above, percent }, MAX_GATE_FOR_MS)
        }
    };
    let severities = [("critical", AlertSeverity::Critical), ("warning", AlertSeverity::Warning)];
    Ok(Rule {
        name,
        job,
        condition,
        for_ms: table.get("for").map_or(Ok(10_000), |f| duration(&f, 0..=most_ms))?,
        severity: table.get("severity").map(|f| f.one_of(&severities)).transpose()?,
    })
}

fn problems(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    let kinds = ProblemKind::category_names();
    let wanted = "a kind of problem such as \"failing\", or a list of them";
    let texts = f.text_or_texts(wanted, kinds.len())?;
    if texts.is_empty() {
        return Err(f.error("must name at least one kind of problem", meant("", &kinds)));
    }
    let known = |(text, item): (&str, Field<'_>)| match kinds.contains(&text) {
        true => Ok(text.to_string()),
        false => Err(item.error(format_args!("is not a kind of problem: `{text}`"), meant(text, &kinds))),
    };
    texts.into_iter().map(known).collect()
}

fn receiver(f: &Field<'_>) -> Result<NewReceiver, DocumentError> {
    let table = f.table(&RECEIVER)?;
    let name = label(&table.required("name", "give the receiver a name: name = \"ops\"")?)?;
    let (kind, given) = match (table.get("webhook"), table.get("alertmanager")) {
        (Some(f), None) => (ReceiverKind::Webhook, f),
        (None, Some(f)) => (ReceiverKind::Alertmanager, f),
        _ => return Err(f.error("must have one of `webhook` and `alertmanager`", None)),
    };
    let url = given.text("a string")?;
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    if rest.is_none_or(str::is_empty)
        || url.len() > MAX_URL_BYTES
        || !url.bytes().all(|b| b.is_ascii_graphic())
    {
        let hint = format!("it must begin with https:// or http:// and have at most {MAX_URL_BYTES} bytes");
        return Err(given.hinted("must be a URL", hint));
    }
    let owners = table.get("owners").map(|f| f.list("a list such as [\"shop\"]", MAX_FILE_ITEMS));
    let owners = owners.transpose()?.iter().flatten().map(label).collect::<Result<_, _>>()?;
    Ok(NewReceiver { name, kind, url: url.to_string(), owners })
}
