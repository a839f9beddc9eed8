//! The progress of an update by stage, and the actions available to users.

use std::cmp::Ordering;

use api::{
    documents::job::JobUpdate,
    observe::summary::{
        Condition, GateSeries, StageProgress, StageState, StageTask, StageTaskState, UpdateProgress,
    },
};
use ledger::{Ledger, Update, UpdateState};
use model::{
    job::{
        Job,
        update::{Gate, Stage},
    },
    task::{GateReport, GateVerdict},
};

use crate::{
    place::{
        needs_approval,
        status::census::{Census, Counted},
    },
    text::rfc3339,
};

const MAX_STAGE_TASKS: usize = 40;

pub(super) fn needs_decision(census: &Census<'_>) -> bool {
    let state = census.wanted.record.update.as_ref().map(|update| update.state);
    needs_approval(census.wanted) || matches!(state, Some(UpdateState::Paused | UpdateState::Halted))
}

/// Removes the fields that require read access to the job.
pub(super) fn redact(update: &mut UpdateProgress) {
    update.update.hide_failure();
    update.by = None;
    update.gate = None;
    update.gate_series = None;
}

pub(super) fn progress(census: &Census<'_>, status: &JobUpdate, ledger: &Ledger) -> Option<UpdateProgress> {
    let wanted = census.wanted;
    let update = wanted.record.update.as_ref()?;
    let job = wanted.job.as_ref().ok()?;
    let version = ledger.jobs.get(&wanted.key)?.versions.iter().find(|known| known.version == update.to);
    let verbs: &[&str] = match update.state {
        UpdateState::Done | UpdateState::Back => &[],
        UpdateState::Paused | UpdateState::Halted => &["resume", "abort"],
        UpdateState::Queued => &["abort"],
        UpdateState::Moving if needs_approval(wanted) => &["promote", "abort"],
        UpdateState::Moving => &["pause", "abort"],
    };
    let on_deadline = match job.update.stages.get(update.stage as usize) {
        _ if status.until.is_none() => "the update waits, and all tasks keep their versions".to_owned(),
        Some(Stage::Wait(_)) if wanted.proxy_gate().is_some() => {
            "the next stage begins if the gate is met".to_owned()
        }
        Some(Stage::Wait(_)) => "the next stage begins".to_owned(),
        _ if job.update.rollback => {
            format!("without progress, it rolls back to version {}", update.from.number)
        }
        _ => "without progress, it is halted".to_owned(),
    };
    let gates = census.tasks.iter().filter_map(|task| task.copy?.report.gate.as_ref());
    let worst_first = [GateVerdict::Failed, GateVerdict::Above, GateVerdict::Within, GateVerdict::Unknown];
    let series = job.update.gate.as_ref().and_then(|gate| gate_series(gate, gates.clone()));
    let gate = gates.min_by_key(|gate| worst_first.iter().position(|verdict| *verdict == gate.verdict));
    let task_gate = gate.map(|report| {
        let latest = series.as_ref().and_then(|series| series.figures.last()).zip(job.update.gate.as_ref());
        let latest = latest.filter(|_| report.verdict != GateVerdict::Unknown);
        latest.map_or_else(|| report.text.clone(), |(figure, gate)| gate.describe(*figure))
    });
    let proxy_gate = census.proxy_gate().map(|report| report.text.clone());
    let gate_texts: Vec<String> = task_gate.into_iter().chain(proxy_gate).collect();
    let is_open = update.state.is_open();
    Some(UpdateProgress {
        job: wanted.key.name.clone(),
        owner: wanted.key.owner.clone(),
        update: status.clone(),
        by: version.and_then(|version| Some(version.by.as_ref()?.0.clone())),
        started: rfc3339(update.began_ms),
        since: rfc3339(update.ended_ms.unwrap_or(update.progress_ms)),
        needs_decision: needs_decision(census),
        on_deadline: is_open.then_some(on_deadline),
        verbs: verbs.iter().map(ToString::to_string).collect(),
        gate: (!gate_texts.is_empty()).then(|| gate_texts.join("; ")),
        gate_series: series,
        progress: if is_open { stages(census, job, update) } else { Vec::new() },
    })
}

/// Merges the gate series of all tasks, taking the maximum at each step. They are aligned at their ends,
/// which are roughly simultaneous. Returns `None` if there is no data.
fn gate_series<'a>(gate: &Gate, reports: impl Iterator<Item = &'a GateReport>) -> Option<GateSeries> {
    let mut figures: Vec<i64> = Vec::new();
    for report in reports {
        for (age, figure) in report.figures.iter().rev().take(GateReport::MAX_FIGURES).enumerate() {
            match figures.get_mut(age) {
                Some(highest) => *highest = (*highest).max(*figure),
                None => figures.push(*figure),
            }
        }
    }
    figures.reverse();
    let series =
        GateSeries { figures, step_ms: GateReport::STEP_MS, above: gate.above, percent: gate.percent };
    (!series.figures.is_empty()).then_some(series)
}

/// Assigns each stage as many tasks as it releases, starting with the tasks that are furthest along.
fn stages(census: &Census<'_>, job: &Job, update: &Update) -> Vec<StageProgress> {
    let listed =
        census.tasks.iter().filter(|task| task.index < job.count && task.condition != Condition::Stopped);
    let each = listed.flat_map(|task| (task.index..task.index + task.count).map(move |index| (task, index)));
    let mut tasks: Vec<_> =
        each.map(|(task, index)| (task_state(task, index, update), index, task.copy, false)).collect();
    tasks.sort_by_key(|(state, index, ..)| (*state, *index));
    let mut names = job.update.stage_names().into_iter();
    let mut stages = Vec::new();
    for (at, stage) in (0..).zip(job.update.stages.iter().map(Some).chain([None])) {
        let (most, label) = match stage {
            Some(Stage::Tasks(share)) => (share.of(job.count), None),
            Some(Stage::Label { most, label, value }) => (most.unwrap_or(u32::MAX), Some((label, value))),
            Some(Stage::Wait(_) | Stage::Approve) => (0, None),
            None => (u32::MAX, None),
        };
        let state = match u32::cmp(&at, &update.stage) {
            Ordering::Less => StageState::Done,
            Ordering::Equal if update.state == UpdateState::Halted => StageState::Failed,
            Ordering::Equal if needs_decision(census) => StageState::Waiting,
            Ordering::Equal if update.state == UpdateState::Moving => StageState::Running,
            Ordering::Equal | Ordering::Greater => StageState::Todo,
        };
        let name = names.next().unwrap_or_else(|| "the rest".to_owned());
        let mut progress = StageProgress { name, state: state.into(), ..StageProgress::default() };
        let concerned = tasks.iter_mut().filter(|(_, _, copy, _)| {
            label.is_none_or(|(label, value)| copy.is_some_and(|copy| copy.node.has_label(label, value)))
        });
        // A stage's task count is cumulative, so it includes the tasks of earlier stages.
        let (earlier, left): (Vec<_>, Vec<_>) = concerned.partition(|(.., is_assigned)| *is_assigned);
        for (state, index, _, is_assigned) in
            left.into_iter().take((most as usize).saturating_sub(earlier.len()))
        {
            *is_assigned = true;
            progress.count += 1;
            progress.new += u32::from(*state == StageTaskState::New);
            if progress.tasks.len() < MAX_STAGE_TASKS {
                progress.tasks.push(StageTask { index: *index, state: (*state).into() });
            }
        }
        if stage.is_some() || progress.count > 0 {
            stages.push(progress);
        }
    }
    stages
}

fn task_state(task: &Counted<'_>, index: u32, update: &Update) -> StageTaskState {
    let is_new = task.copy.is_some_and(|copy| copy.report.version == update.to);
    match task.condition {
        _ if update.state == UpdateState::Halted && update.failed == Some(index) => StageTaskState::Failed,
        Condition::Failing | Condition::Failed if is_new => StageTaskState::Failed,
        Condition::Running if is_new => StageTaskState::New,
        _ if update.released.contains(&index) => StageTaskState::Changing,
        _ => StageTaskState::Old,
    }
}
