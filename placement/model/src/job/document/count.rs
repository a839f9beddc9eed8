//! Parses `count`, `gang` and `parallelism`, which decide how many tasks of a job run.

use super::{DAY_MS, MAX_COUNT, MAX_JOB_TASKS, duration, update::selector};
use crate::{
    job::{
        Job, Kind, Template,
        field::{DocumentError, Field, Table},
        keys::COUNT_RANGE,
        quantity,
        scaling::{DEFAULT_IDLE_MS, Scaling, Target},
    },
    resources::CPU,
};

const MIN_IDLE_MS: u64 = 10_000;
/// The default CPU target, as a percentage of a core or of the task's limit.
const DEFAULT_CPU_PERCENT: u64 = 70;
/// The largest target. In thousandths and multiplied by a count, it still fits into 64 bits.
const MAX_TARGET: u64 = 1_000_000_000_000;

/// Reads the three keys, except for a range.
pub(super) fn read(table: &Table<'_>, job: &mut Job) -> Result<(), DocumentError> {
    if let Some(f) = table.get("count").filter(|f| !f.value.is_object()) {
        job.count = f.integer_u32(0..=MAX_COUNT)?;
    }
    table.read("gang", &mut job.gang, Field::flag)?;
    if job.gang && job.kind != Kind::Batch {
        table.refuse(&["gang"], "is for batch jobs", "leave it out, or set kind = \"batch\"")?;
    }
    table.read("parallelism", &mut job.parallelism, |f| f.integer_u32(1..=MAX_JOB_TASKS))
}

/// Reads a range. The job's task must have been read, because the default target depends on its limit.
pub(super) fn read_range(table: &Table<'_>, job: &mut Job) -> Result<(), DocumentError> {
    if let Some(f) = table.get("count").filter(|f| f.value.is_object()) {
        let scaling = range(&f, job)?;
        job.count = scaling.min.max(1);
        job.scaling = Some(scaling);
    }
    Ok(())
}

fn range(f: &Field<'_>, job: &Job) -> Result<Scaling, DocumentError> {
    let other_kind = match job.kind {
        Kind::Service => None,
        Kind::Batch => Some(
            "scaling down would drop work; write a number, and limit the running tasks with `parallelism`",
        ),
        Kind::System => Some("leave it out; a system job has one task on each node that fits"),
        Kind::Alloc => Some("scaling down would stop the tasks in the allocs; write a number"),
    };
    if let Some(hint) = other_kind {
        return Err(f.hinted("can be a range only for a service", hint));
    }
    let table = f.table(&COUNT_RANGE)?;
    let max = table.required("max", "say how far the service may grow: count = { min = 1, max = 10 }")?;
    let max = max.integer_u32(1..=MAX_JOB_TASKS)?;
    let mut min = 1;
    if let Some(f) = table.get("min") {
        min = f.integer_u32(0..=MAX_JOB_TASKS)?;
        if min > max {
            return Err(f.error(format_args!("must be at most `max`, which is {max}, not {min}"), None));
        }
    }
    let idle_ms =
        table.get("idle").map_or(Ok(DEFAULT_IDLE_MS), |f| duration(&f, MIN_IDLE_MS..=366 * DAY_MS))?;
    Ok(Scaling { min, max, target: target(&table, &job.task)?, idle_ms })
}

fn target(table: &Table<'_>, task: &Template) -> Result<Target, DocumentError> {
    let mut written = ["cpu", "metric", "requests"].into_iter().filter_map(|key| table.get(key));
    if let Some(second) = written.nth(1) {
        return Err(second.key_error("is a second target", "keep only one of `cpu`, `metric` and `requests`"));
    }
    if let Some(f) = table.get("metric") {
        let per_task =
            table.required("per_task", "say how much of the metric one task can handle: per_task = 100")?;
        return Ok(Target::Metric {
            name: selector(&f)?,
            per_task_milli: positive(&per_task, quantity::decimal)?,
        });
    }
    table.refuse(
        &["per_task"],
        "is the target for a metric",
        "name the metric: metric = \"queue_length\"",
    )?;
    if let Some(f) = table.get("requests") {
        return Ok(Target::Requests { per_second_milli: positive(&f, quantity::decimal)? });
    }
    let milli = match table.get("cpu") {
        Some(f) => positive(&f, |text| quantity::parse_cpu(text).ok())?,
        None => (cpu_limit(task).unwrap_or(1000).saturating_mul(DEFAULT_CPU_PERCENT) / 100).max(1),
    };
    Ok(Target::Cpu { milli })
}

/// Returns the task's written CPU limit, in thousandths of a core.
fn cpu_limit(task: &Template) -> Option<u64> {
    task.automatic.cpu.map_or(Some(task.request.get(CPU)), |range| range.max)
}

/// Reads a target, which `parse` converts into thousandths.
fn positive(f: &Field<'_>, parse: fn(&str) -> Option<u64>) -> Result<u64, DocumentError> {
    let text = f.scalar("a number")?;
    match parse(&text) {
        Some(milli) if milli > MAX_TARGET * 1000 => {
            Err(f.error(format_args!("must be at most {MAX_TARGET}"), None))
        }
        Some(milli) if milli > 0 => Ok(milli),
        _ => Err(
            f.error(format_args!("must be a number above 0 with at most three decimals, not `{text}`"), None)
        ),
    }
}

/// Checks the three keys against the rest of the job. This only applies on submission, because a rollback combines the
/// current count with an earlier version (PROTOCOL rollback-target).
pub(super) fn check(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    if job.kind != Kind::Batch {
        table.refuse(&["parallelism"], "is for batch jobs", "leave it out, or set kind = \"batch\"")?;
    }
    if job.gang {
        table.refuse(
            &["alloc"],
            "is not for a gang, because allocs are placed one by one",
            "remove it, or `gang`",
        )?;
        table.refuse(
            &["parallelism"],
            "is not for a gang, whose tasks all run at once",
            "remove it, or `gang`",
        )?;
    }
    let (Some(f), Some(scaling)) = (table.get("count"), &job.scaling) else { return Ok(()) };
    let range = f.table(&COUNT_RANGE)?;
    let can_share = job.templates().all(|task| task.container.has_shareable_volumes());
    if scaling.max > 1 && job.keeps_data() && !can_share {
        range.refuse(
            &["max"],
            "cannot be above 1 for tasks that keep data in volumes: scaling down would hide that data",
            "write a fixed count; if a volume is only a cache, give it on_node_loss = \"empty\"",
        )?;
    }
    if scaling.min == 0 && !job.has_tcp_port() {
        range.refuse(
            &["min"],
            "cannot be 0 without a TCP port: no connection could wake the service",
            "name its port below [task], as in ports = [80] (in a Compose file, `expose: [80]`), or set `min` to 1",
        )?;
    }
    // Databases listen before they can serve, and would reject the very client that woke them.
    if scaling.min == 0 && job.keeps_data() && !job.template(0).is_checked() {
        range.refuse(
            &["min"],
            "cannot be 0 for a task with volumes and no `ready` check: a waking database would reject its first client",
            "below [task], add a check such as ready = { command = [\"pg_isready\"] } (in a Compose file, a `healthcheck`); \
             if the program serves as soon as it listens, ready = { tcp = \"PORT\" } is enough",
        )?;
    }
    if scaling.min > 0 {
        range.refuse(
            &["idle"],
            "has no effect, because only a service with `min = 0` sleeps",
            "remove it, or set min = 0",
        )?;
    }
    check_target(&range, &scaling.target, job)
}

/// Rejects a target that cannot be measured or reached.
fn check_target(range: &Table<'_>, target: &Target, job: &Job) -> Result<(), DocumentError> {
    match target {
        Target::Metric { .. } if job.task.container.metrics.is_none() => {
            range.refuse(&["metric"], "needs `task.metrics`", super::monitoring::METRICS_HINT)
        }
        Target::Requests { .. } if job.domain.is_empty() => range.refuse(
            &["requests"],
            "counts the requests for the job's domain, but the job has none",
            "add domain = \"app.example.org\", or scale by `cpu` or `metric`",
        ),
        Target::Cpu { milli } => match cpu_limit(&job.task).filter(|limit| limit < milli) {
            Some(limit) => range.refuse(
                &["cpu"],
                &format!(
                    "is above the CPU limit of {}, so no task could reach it",
                    quantity::format_cpu(limit)
                ),
                "the target is in cores; without `cpu`, it is 70% of the limit",
            ),
            None => Ok(()),
        },
        Target::Metric { .. } | Target::Requests { .. } => Ok(()),
    }
}
