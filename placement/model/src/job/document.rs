//! Parses a job's document (a job file as JSON) into a `Job`, or returns the first error in it.
//!
//! In each table unknown keys are reported first, since a misspelt key is often the reason why another seems to be
//! missing. Then the known keys are read in the order of the tables below.

mod allocs;
mod arguments;
mod backup;
mod container;
mod count;
pub mod difference;
mod hidden;
mod identity;
pub mod image_volumes;
mod labels;
mod mirrors;
mod monitoring;
mod network;
mod nfs;
mod singleton;
mod stack;
mod stored;
mod task;
mod timing;
mod update;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use serde_json::{Map, Value};

use self::task::template;
use super::{
    Band, DEFAULT_BATCH_RETRIES, Job, Kind, Template,
    field::{DocumentError, Field, Table},
    keys::{JOB, OVERRIDE, TASK},
    name, quantity,
    stack::STACK_LABEL,
};

pub use self::hidden::{CONTENT_KEYS, HIDDEN};
pub use self::identity::{CREDENTIAL_VARIABLE, SOCKET_VARIABLE, identity_in};
pub use self::monitoring::{has_metrics, reject_removed_keys, rules_in};
pub use self::stored::StoredJob;
pub use self::task::files::MAX_FILES;
pub use self::{
    arguments::MAX_ARGUMENT_BYTES,
    difference::{difference, effective_difference},
    hidden::hide_env,
};

/// Maximum number of tasks that a user may request in one job. All of them must fit into a single response.
pub const MAX_JOB_TASKS: u32 = 10_000;
/// The largest count that the ledger accepts.
pub const MAX_COUNT: u32 = 100_000;
/// Maximum size of the text in a document, including keys. A document is a ledger entry, and every node
/// stores several versions of it.
pub const MAX_DOCUMENT_BYTES: usize = 256 << 10;

const MAX_ITEMS: usize = 1000;
const MAX_RETRIES: u32 = 1000;
/// Maximum number of jobs in `after`.
const MAX_AFTER: usize = 100;
/// Maximum number of labels in `spread`.
pub const MAX_SPREAD_LABELS: usize = 8;
/// Each override has its own template, so this and `MAX_DOCUMENT_BYTES` bound a job's memory.
const MAX_OVERRIDES: usize = 100;
/// Maximum memory limit for a task, chosen so that the sum over `MAX_COUNT` tasks fits into 64 bits.
const MAX_MEMORY: u64 = 16 << 40;
const DAY_MS: u64 = 24 * 3_600_000;
const KINDS: [(&str, Kind); 4] =
    [("service", Kind::Service), ("batch", Kind::Batch), ("system", Kind::System), ("alloc", Kind::Alloc)];

impl Job {
    /// Parses a document that a user submits. This applies stricter limits than `from_document`, which must
    /// keep accepting documents that are already in the ledger.
    ///
    /// This may only add checks: the ledger uses the returned job in place of the one from `from_document`.
    pub fn from_submission(document: &Value) -> Result<Job, DocumentError> {
        let root = Field::root(document);
        // Check the count first, so that the error reports `MAX_JOB_TASKS` rather than `MAX_COUNT`.
        if let Some(count) = root.table(&JOB).ok().and_then(|table| table.get("count"))
            && !count.value.is_object()
        {
            count.integer_u32(0..=MAX_JOB_TASKS)?;
        }
        check_document(&root)?;
        let job = Job::from_document(document)?;
        check_job(&root, &job)?;
        arguments::check(&root)?;
        let table = root.table(&JOB)?;
        if job.task.container.builder && !super::builder::is_unchanged(&job, document) {
            table.refuse(&["builder"], "is only for the job that covey submits for a build", "remove it")?;
        }
        backup::check(&table, &job)?;
        labels::check_system(&table, job.kind)?;
        count::check(&table, &job)?;
        update::check_domain(&table, &job)?;
        update::check_gate(&table, &job)?;
        monitoring::check(&table, &job, document)?;
        timing::check(&table, &job)?;
        stack::check_published(&table, &job)?;
        mirrors::check(&table, &job)?;
        singleton::check_update(&table, &job)?;
        super::domain::check(&table, &job)?;
        Ok(job)
    }

    /// Parses a job's document. Never panics, whatever the value.
    pub fn from_document(document: &Value) -> Result<Job, DocumentError> {
        let root = Field::root(document);
        if text_bytes(document) > MAX_DOCUMENT_BYTES {
            return Err(
                root.error(format_args!("holds more than {} KiB of text", MAX_DOCUMENT_BYTES >> 10), None)
            );
        }
        let table = root.table(&JOB)?;
        let name = label(&table.required("name", "give the job a name: name = \"web\"")?)?;
        let kind = table.get("kind").map_or(Ok(Kind::Service), |f| f.one_of(&KINDS))?;
        let band = band(&table, document)?;
        let mut job = Job {
            kind,
            count: u32::from(kind != Kind::System),
            retries: if kind == Kind::Batch { DEFAULT_BATCH_RETRIES } else { 0 },
            ..Job::new(name, band, Default::default())
        };
        table.read("priority", &mut job.priority, |f| priority(f, band))?;
        count::read(&table, &mut job)?;
        table.read("retries", &mut job.retries, |f| retries(f, kind))?;
        table.read("require", &mut job.require, labels::require)?;
        table.read("prefer", &mut job.prefer, labels::prefer)?;
        table.read("spread", &mut job.spread, labels::spread)?;
        table.read("max_unavailable", &mut job.max_unavailable, update::max_unavailable)?;
        table.read("alert", &mut job.alerts, |f| monitoring::rules_of_job(f, &job.name))?;
        table.read("after", &mut job.after, |f| after(f, &job.name))?;
        let task = table.required("task", "say what to run: [task] with image = \"hello:1\"")?;
        job.task = template(&task.table(&TASK)?, allocs::base(kind).as_ref())?;
        count::read_range(&table, &mut job)?;
        stack::read_job_keys(&table, &job.name, &mut job.task.container)?;
        network::read_group(&table, &mut job.task.container)?;
        job.task.container.identity = identity::read(&table)?;
        table.read("override", &mut job.overrides, |f| overrides(f, &job.task))?;
        job.update = update::policy(&table, &job)?;
        let in_override = job.overrides.values().any(|task| task.container.signal.is_some());
        let with_signal = [("task", job.task.container.signal.is_some()), ("override", in_override)];
        for (key, _) in with_signal.into_iter().filter(|(_, signal)| *signal && !band.is_prod()) {
            let Some(f) = table.get(key) else { continue };
            let hint =
                format!("signals protect production from other bands, and this job has the band {band}");
            return Err(f.hinted("has a `signal`, which only production jobs may have", hint));
        }
        job.timing = timing::timing(&table, kind)?;
        table.read("tolerate", &mut job.tolerate, labels::tolerate)?;
        table.read("max_per", &mut job.max_per, labels::max_per)?;
        table.read("labels", &mut job.labels, labels::of_job)?;
        job.labels.extend(job.task.container.stack.clone().map(|stack| (STACK_LABEL.into(), stack)));
        job.backup = backup::read(&table)?;
        job.aliases = stack::aliases(&table)?;
        job.publish = stack::publish(&table)?;
        table.read("alloc", &mut job.alloc, label)?;
        table.read("rebalance", &mut job.rebalance, Field::flag)?;
        job.lease_ms = singleton::lease(&table, &job)?;
        table.read("domain", &mut job.domain, super::domain::read)?;
        table.read("allow", &mut job.allow, network::allow)?;
        table.read("cell", &mut job.cell, |f| f.text("the name of a cell").map(String::from))?;
        network::check(&table, &job)?;
        allocs::check(&table, &job)?;
        singleton::check(&table, &job)?;
        Ok(job)
    }
}

/// Applies a JSON merge patch: objects are merged, null removes a key, all else replaces.
pub fn merge(target: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else { return *target = patch };
    let mut fields = if let Value::Object(fields) = target.take() { fields } else { Map::new() };
    for (key, value) in patch {
        match value {
            Value::Null => drop(fields.remove(&key)),
            value => merge(fields.entry(key).or_insert(Value::Null), value),
        }
    }
    *target = fields.into();
}

/// Returns the document of `version` with the job settings from the current document `now`.
pub fn with_job_settings(version: &Value, now: &Value) -> Value {
    let mut document = version.clone();
    if let Some(map) = document.as_object_mut() {
        for key in JOB.known.iter().filter(|key| key.is_job_setting).map(|key| key.name) {
            match now.get(key) {
                Some(value) => drop(map.insert(key.to_string(), value.clone())),
                None => drop(map.remove(key)),
            }
        }
    }
    document
}

/// Returns the raw tables that describe tasks, each `[[override]]` and then `[task]`, for code that does not
/// parse the document.
fn task_tables(document: &Value) -> impl Iterator<Item = &Value> + Clone {
    items(document, "override").chain([&document["task"]])
}

/// Iterates over the list at `key` in a table. Yields nothing if the value is not a list.
pub fn items<'a>(table: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> + Clone + use<'a> {
    table[key].as_array().into_iter().flatten()
}

/// Changes the count and leaves the rest as it was submitted.
pub fn set_count(document: &mut Value, count: u32) {
    if let Some(map) = document.as_object_mut() {
        map.insert("count".to_string(), Value::from(count));
    }
}

/// Size of the text in a document, keys included, plus one byte for each value. Bounded by [`MAX_DOCUMENT_BYTES`].
pub fn text_bytes(document: &Value) -> usize {
    let mut sum = 0usize;
    let mut rest = Vec::from([document]);
    while let Some(value) = rest.pop() {
        match value {
            Value::String(text) => sum += text.len(),
            Value::Array(items) => rest.extend(items),
            Value::Object(map) => {
                sum += map.keys().map(String::len).sum::<usize>();
                rest.extend(map.values());
            }
            _ => {}
        }
        sum += 1;
    }
    sum
}

fn label(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.text("a string")?;
    if name::is_label(text) {
        return Ok(text.to_string());
    }
    let hint = "a lower-case letter, then lower-case letters, digits and -, at most 63";
    Err(f.hinted(format_args!("must be a DNS label, not `{text}`"), hint))
}

fn retries(f: &Field<'_>, kind: Kind) -> Result<u32, DocumentError> {
    if kind != Kind::Batch {
        let hint = "leave it out, or set kind = \"batch\"";
        return Err(f.hinted("is for batch jobs: a service is restarted until it is stopped", hint));
    }
    f.integer_u32(0..=MAX_RETRIES)
}

fn band(table: &Table<'_>, document: &Value) -> Result<Band, DocumentError> {
    if let Some(f) = table.get("band") {
        let unknown = |_| f.error("must be free, batch, production or monitoring", None);
        return f.text("a string")?.parse().map_err(unknown);
    }
    if let Some(f) = table.get("priority") {
        f.integer_u32(0..=Band::Monitoring.min_priority() + 99)?;
    }
    Ok(StoredJob::new(document).band())
}

fn priority(f: &Field<'_>, band: Band) -> Result<u32, DocumentError> {
    let low = band.min_priority();
    let high = band.min_priority() + 99;
    f.integer_u32(low..=high).map_err(|error| DocumentError {
        hint: Some(format!("band {band} has the priorities {low} to {high}")),
        ..error
    })
}

fn after(f: &Field<'_>, own: &str) -> Result<Vec<String>, DocumentError> {
    let mut seen = Vec::new();
    for (text, item) in f.texts("a list of jobs such as [\"db\"]", MAX_AFTER)? {
        if !name::is_label(text) || text == own {
            let message = format_args!("must be the name of another job of the same owner, not `{text}`");
            return Err(item.error(message, None));
        }
        unique(&mut seen, text, &item)?;
    }
    Ok(seen)
}

fn unique(seen: &mut Vec<String>, text: &str, item: &Field<'_>) -> Result<(), DocumentError> {
    if seen.iter().any(|other| other == text) {
        return Err(item.error(format_args!("repeats `{text}`"), None));
    }
    seen.push(text.to_string());
    Ok(())
}

fn overrides(f: &Field<'_>, base: &Template) -> Result<BTreeMap<u32, Arc<Template>>, DocumentError> {
    let mut out = BTreeMap::new();
    for item in f.list("a list of tables, [[override]]", MAX_OVERRIDES)? {
        let table = item.table(&OVERRIDE)?;
        let index = table.required("index", "say which indexes it is for: index = [0]")?;
        let indexes = index.list("a list of indexes such as [0, 1]", MAX_ITEMS)?;
        if indexes.is_empty() {
            return Err(index.error("names no index", None));
        }
        let task = Arc::new(template(&table, Some(base))?);
        for index in indexes {
            let number = index.integer_u32(0..=MAX_COUNT)?;
            if out.insert(number, task.clone()).is_some() {
                return Err(index.error(format_args!("repeats index {number}"), None));
            }
        }
    }
    Ok(out)
}

/// Parses a size, which must be within `range` bytes.
pub(super) fn bytes(f: &Field<'_>, example: &str, range: RangeInclusive<u64>) -> Result<u64, DocumentError> {
    let text = f.scalar(&format!("an amount such as \"{example}\""))?;
    within(f, quantity::parse_bytes(&text).map_err(|bad| f.invalid(bad))?, range, quantity::format_bytes)
}

fn within(
    f: &Field<'_>,
    amount: u64,
    range: RangeInclusive<u64>,
    format: fn(u64) -> String,
) -> Result<u64, DocumentError> {
    if range.contains(&amount) {
        return Ok(amount);
    }
    let low = format(*range.start());
    let high = format(*range.end());
    Err(f.error(format_args!("must be from {low} to {high}, not {}", format(amount)), None))
}

fn duration(f: &Field<'_>, range: RangeInclusive<u64>) -> Result<u64, DocumentError> {
    let text = f.text("a time such as \"10s\"")?;
    let ms = quantity::parse_duration(text).map_err(|bad| f.invalid(bad))?;
    within(f, ms, range, quantity::format_duration)
}

// Limits for submissions whose cost is far above their size: parts that are copied for each override or task, or slow to parse.

/// The memory used by a JSON value, not counting its text.
const VALUE_BYTES: usize = 32;
/// Maximum total size of the copies of `task` that overrides inherit.
const MAX_INHERITED_BYTES: usize = 1 << 20;
/// Maximum size of each of `require` and `prefer`, which `covey why` repeats for every task.
const MAX_CONSTRAINT_BYTES: usize = 4096;
/// Maximum number of resources per task, including CPU, memory and disk. They appear in every report and row
/// about the task.
const MAX_RESOURCES: usize = 16;
/// Maximum total length of a job's port names. The endpoints of all its tasks must fit into one message.
const MAX_PORT_NAME_BYTES: usize = 320;

/// Estimates the memory used by a document and its parsed job. All voters compute the same result.
pub fn memory_bytes(document: &Value) -> usize {
    value_bytes(document) + inherited_bytes(document)
}

/// Whether `job` takes far more memory than its `document`, because each override copies the task. Such a job must not be
/// cached: a small request could otherwise hold hundreds of times the memory that the agent has reserved for it.
pub fn expands_when_parsed(document: &Value, job: &Job) -> bool {
    const MAX_EXPANSION: usize = 4;
    let added = inherited_bytes(document).saturating_add(job.overrides.len() * VALUE_BYTES);
    added > MAX_EXPANSION * value_bytes(document)
}

fn inherited_bytes(document: &Value) -> usize {
    document["override"].as_array().map_or(0, |all| all.len().saturating_mul(value_bytes(&document["task"])))
}

/// Recursively estimates the memory used by a value. The JSON parser has already bounded the depth.
fn value_bytes(value: &Value) -> usize {
    let content = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(value_bytes).sum(),
        Value::Object(map) => map.iter().map(|(key, item)| key.len() + value_bytes(item)).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    VALUE_BYTES + content
}

/// Rejects documents that are expensive to parse.
fn check_document(root: &Field<'_>) -> Result<(), DocumentError> {
    if inherited_bytes(root.value) > MAX_INHERITED_BYTES {
        let most = MAX_INHERITED_BYTES >> 20;
        let message = format_args!("has more than {most} MiB with a copy of `task` for each `override`");
        return Err(root.hinted(message, "use fewer overrides, or a smaller `task`"));
    }
    let gate = &root.value["update"]["gate"];
    if ["metric", "of"].into_iter().filter_map(|key| gate[key].as_str()).any(folds_classes) {
        let message = "has `(?i)` together with a character class in `update.gate`";
        return Err(root.hinted(message, "leave out `(?i)`, and write both cases: [a-zA-Z]"));
    }
    Ok(())
}

/// Whether a selector combines case-insensitive matching with a character class. To fold a class, the regex
/// parser visits each of its characters, of which there can be a million.
fn folds_classes(selector: &str) -> bool {
    let ignores_case = selector
        .split('?')
        .skip(1)
        .filter_map(|rest| rest.split_once([':', ')']))
        .any(|(flags, _)| flags.contains('i') && flags.chars().all(|flag| "imsuxRU-".contains(flag)));
    ignores_case && ["[", "\\p", "\\P"].into_iter().any(|class| selector.contains(class))
}

/// Rejects jobs whose cost per task is too high.
fn check_job(root: &Field<'_>, job: &Job) -> Result<(), DocumentError> {
    let mut tasks: Vec<_> = job.templates().collect();
    tasks.dedup_by(|one, other| core::ptr::eq(*one, *other));
    let ports: BTreeSet<&String> = tasks.iter().flat_map(|task| &task.ports).collect();
    for (what, amount, most) in [
        ("bytes in `require`", text_bytes(&root.value["require"]), MAX_CONSTRAINT_BYTES),
        ("bytes in `prefer`", text_bytes(&root.value["prefer"]), MAX_CONSTRAINT_BYTES),
        (
            "resources for a task",
            tasks.iter().map(|task| task.request.0.len()).max().unwrap_or(0),
            MAX_RESOURCES,
        ),
        ("bytes in the names of `ports`", ports.iter().map(|name| name.len()).sum(), MAX_PORT_NAME_BYTES),
    ] {
        if amount > most {
            return Err(root.error(format_args!("has {amount} {what}, and at most {most} are allowed"), None));
        }
    }
    Ok(())
}
