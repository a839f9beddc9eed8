//! Explains the count of an autoscaled service.

use api::documents::job::ScalingStatus;
use ledger::{JobRecord, Ledger};
use model::{
    ids::JobKey,
    job::{
        quantity::format_duration,
        scaling::{Hold, LoadStatus, ScaleReason, Scaling, Target},
    },
};

use crate::{place::PlacerCore, text::counted};

impl PlacerCore {
    /// Returns why a job has its count, or `None` if the job has no range or this node is not the placer.
    pub fn scaling_status(&self, job: &JobKey) -> Option<ScalingStatus> {
        let active = self.active.as_ref()?;
        let load = active.load_status(active.ledger.jobs.get(job)?.uid).unwrap_or_default();
        status(&active.ledger, job, load)
    }
}

fn status(ledger: &Ledger, key: &JobKey, load: LoadStatus) -> Option<ScalingStatus> {
    let record =
        ledger.jobs.get(key).filter(|record| record.count_range().is_some() && !record.is_ended())?;
    let job = record.job().ok()?;
    let scaling = job.scaling.as_ref()?;
    let count = record.count();
    let quota_allows = Some(ledger.affordable_count(key, scaling.max)).filter(|most| *most < scaling.max);
    let needs_more = load.needed.is_some_and(|needed| needed > count);
    let needs_fewer = load.needed.is_some_and(|needed| needed.max(1) < count);
    let hold = if record.is_pinned() {
        Some(Hold::Pinned)
    } else if ledger.freeze.is_some() {
        Some(Hold::Frozen)
    } else if scaling.max > 1 && ledger.keeps_data_per_task(record) {
        Some(Hold::Volumes)
    } else if needs_more && count >= scaling.max {
        Some(Hold::Max)
    } else if needs_more && quota_allows == Some(count) {
        Some(Hold::Quota)
    } else if needs_fewer && count <= scaling.min && load.hold != Some(Hold::BadMetric) {
        Some(Hold::Min)
    } else {
        load.hold
    };

    let mut explanation = vec![range_text(count, scaling)];
    if let (Some(milli), Some(needed)) = (load.load_milli, load.needed) {
        let load = amount(&scaling.target, milli);
        explanation.push(format!("the load is {load}, which needs {}", counted(needed.max(1), "task")));
    }
    explanation.extend(hold.map(|hold| hold_text(hold, key)));
    if let Some(most) = quota_allows.filter(|_| hold != Some(Hold::Quota)) {
        explanation.push(format!("the quota of {} will stop it at {}", key.owner, counted(most, "task")));
    }
    let can_sleep = job.has_tcp_port() && job.lease_ms.is_none() && job.task.container.sidecar_of.is_none();
    if scaling.min == 0 && !can_sleep {
        explanation.push(
            "it does not sleep, because it is a strict singleton, is a sidecar or has no TCP port".into(),
        );
    } else if scaling.min == 0 && !record.is_pinned() {
        explanation
            .push(format!("its last task sleeps after being idle for {}", format_duration(scaling.idle_ms)));
    }
    explanation.extend(last_count_change(record).map(|change| format!("it last {change}")));
    Some(ScalingStatus {
        min: scaling.min,
        max: scaling.max,
        target_milli: scaling.target.per_task_milli(),
        load_milli: load.load_milli,
        needed: load.needed,
        hold: hold.map(Into::into),
        quota_allows,
        explanation,
    })
}

/// Describes the change with which the placer has set the job's current count.
pub fn last_count_change(record: &JobRecord) -> Option<String> {
    let current = record.current_count?;
    let change = current.change?;
    let job = record.job().ok()?;
    let target = &job.scaling.as_ref()?.target;
    let cause = match change.reason {
        ScaleReason::HighLoad { load_milli } => format!("rose to {}", amount(target, load_milli)),
        ScaleReason::LowLoad { load_milli } => format!("fell to {}", amount(target, load_milli)),
    };
    let tasks = counted(current.count, "task");
    Some(format!("scaled from {} to {tasks} because the load {cause}", change.from))
}

fn range_text(count: u32, scaling: &Scaling) -> String {
    let target = amount(&scaling.target, scaling.target.per_task_milli());
    format!("{count} (min {}, max {}), with a target of {target} for each task", scaling.min, scaling.max)
}

fn hold_text(hold: Hold, job: &JobKey) -> String {
    match hold {
        Hold::Pinned => {
            format!("the count is pinned; `covey scale {job} auto` lets it follow the load again")
        }
        Hold::Frozen => "the count does not change while the cell is frozen".into(),
        Hold::Volumes => {
            "the count does not change while a version that keeps data in volumes is in use".into()
        }
        Hold::Min => "the count is at its minimum".into(),
        Hold::Max => format!("the count is at its maximum; `covey set {job} count.max=N` raises that"),
        Hold::Quota => format!("the quota of {} allows no more tasks", job.owner),
        Hold::Update => "the count does not fall during an update".into(),
        Hold::Starting => "the count does not fall while tasks are not ready".into(),
        Hold::MissingLoad => "the count does not fall while the load of some tasks is unknown".into(),
        Hold::BadMetric => "the count stays because the metric is absent, negative or not a number".into(),
        Hold::RecentPeak => "the count falls once the load has stayed low for 15 minutes".into(),
    }
}

/// Formats a load with the unit of the target.
fn amount(target: &Target, milli: u64) -> String {
    let number = milli as f64 / 1000.0;
    let plural = if milli == 1000 { "" } else { "s" };
    match target {
        Target::Cpu { .. } => format!("{number} core{plural}"),
        Target::Metric { name, .. } => format!("{number} (metric `{name}`)"),
        Target::Requests { .. } => format!("{number} request{plural} per second"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use ledger::{CountChange, CurrentCount};
    use serde_json::json;

    use super::*;

    /// Explains a service with 4 tasks, whose owner may have `most_tasks`.
    fn explain(most_tasks: u64, pinned: bool) -> ScalingStatus {
        let key = JobKey { owner: "ann".into(), name: "web".into() };
        let change = CountChange { from: 2, at_ms: 0, reason: ScaleReason::HighLoad { load_milli: 2500 } };
        let record = JobRecord {
            document: json!({"name": "web", "count": {"max": 10}, "task": {"image": "a"}}).into(),
            current_count: Some(CurrentCount { count: 4, pinned, change: Some(change) }),
            ..JobRecord::default()
        };
        let mut ledger = Ledger::at_newest_level();
        ledger.jobs.insert(key.clone(), Arc::new(record));
        let mut bounds = ledger.bounds_of("ann");
        bounds.tasks = most_tasks;
        ledger.bounds.insert("ann".into(), bounds);
        status(&ledger, &key, LoadStatus { load_milli: Some(3100), needed: Some(5), hold: None }).unwrap()
    }

    #[test]
    fn the_explanation_has_the_load_and_says_where_the_count_will_stop() {
        let expected = [
            "4 (min 1, max 10), with a target of 0.7 cores for each task",
            "the load is 3.1 cores, which needs 5 tasks",
            "the quota of ann will stop it at 6 tasks",
            "it last scaled from 2 to 4 tasks because the load rose to 2.5 cores",
        ];
        assert_eq!(explain(6, false).explanation, expected);
    }

    #[test]
    fn an_amount_of_a_metric_names_the_metric() {
        let target = Target::Metric { name: "sessions".into(), per_task_milli: 5000 };
        assert_eq!(amount(&target, 5000), "5 (metric `sessions`)");
    }

    #[test]
    fn a_count_that_cannot_follow_the_load_has_a_reason() {
        assert!(explain(4, false).hold.unwrap().is(Hold::Quota));
        assert!(explain(4, true).hold.unwrap().is(Hold::Pinned));
    }
}
