//! Updates of jobs: what would change (`covey diff`), and earlier versions (`covey history`).

use std::time::SystemTime;

use wire::documents::{
    List,
    diff::{Diff, JobDiff, TaskChange, TaskDiff},
    job::{HistoryItem, VersionState},
};

use super::{
    full_name,
    job::version,
    notes, optional, printable,
    table::{RowStyle, Table, paragraph},
    task_name, text,
    units::age,
};

pub(crate) fn diff(diff: &Diff) -> String {
    diff.jobs.iter().map(job_diff).collect()
}

fn job_diff(job: &JobDiff) -> String {
    let name = full_name(&job.owner, &job.job, None);
    let changes = |task: &&TaskDiff| !task.change.is(TaskChange::None);
    let mut text = match (job.from, job.to) {
        (Some(from), Some(to)) if from == to => match job.tasks.iter().any(|task| changes(&task)) {
            true => format!("{name} stays at {}\n", version(from)),
            false => format!("{name} {} is unchanged\n", version(from)),
        },
        (Some(from), to) => format!("{name} {} → {}\n", version(from), version(to.unwrap_or_default())),
        (None, _) => format!("{name} would be created\n"),
    };
    if !job.changed.is_empty() {
        text.push_str(&paragraph(&format!("  {}", printable(&job.changed))));
    }
    if !job.stages.is_empty() {
        let stages: Vec<String> = job.stages.iter().map(|stage| printable(stage).into_owned()).collect();
        text.push_str(&format!("  stages: {}, then the others\n", stages.join(", ")));
    }
    let mut table = Table::fitting(&["TASK", "CHANGE", "NODE", "TO", "NOTE"], false);
    let mut same = 0;
    for task in &job.tasks {
        if !changes(&task) {
            same += 1;
            continue;
        }
        let change = text_of(task);
        let to = optional(task.to.as_ref().filter(|to| task.node.as_ref() != Some(*to)));
        let cells = [
            full_name(&job.owner, &job.job, Some(task.index)),
            change,
            optional(task.node.as_ref()),
            to,
            printable(&task.text).into_owned(),
        ];
        table.row(RowStyle::Plain, cells);
    }
    if same < job.tasks.len() {
        text.push_str(&table.render(""));
    } else if same > 0 && job.from != job.to {
        text.push_str("its tasks go on as they are, on their nodes\n");
    }
    if same > 0 && same < job.tasks.len() {
        text.push_str(&format!("{same} unchanged\n"));
    }
    for task in job.tasks.iter().filter(|task| !task.evicts.is_empty()) {
        let victims: Vec<String> = task.evicts.iter().map(|victim| task_name(victim)).collect();
        text.push_str(&paragraph(&format!("{name}/{} would evict {}", task.index, victims.join(", "))));
    }
    text
}

fn text_of(task: &TaskDiff) -> String {
    match task.change.known() {
        Some(TaskChange::InPlace) => "in place".to_owned(),
        _ => text(&task.change),
    }
}

pub(crate) fn history(list: &List<HistoryItem>, now: SystemTime) -> String {
    let mut table = Table::fitting(&["VERSION", "STATE", "CREATED", "BY", "NODE", "CHANGED"], false);
    let mut reasons = String::new();
    for item in &list.items {
        let (state, look) = match item.state.known() {
            Some(VersionState::TakenBack) => ("taken back".to_owned(), RowStyle::Error),
            Some(VersionState::Updating) => (text(&item.state), RowStyle::InProgress),
            Some(VersionState::Replaced) => (text(&item.state), RowStyle::Done),
            Some(VersionState::Running) | None => (text(&item.state), RowStyle::Plain),
        };
        // A version that runs again has the reason for which it was once left.
        if let Some(reason) = item.reason.as_ref().filter(|_| look != RowStyle::Plain) {
            reasons +=
                &paragraph(&format!("{} was taken back: {}", version(item.version), printable(reason)));
        }
        let by = optional(item.by.as_ref().map(|by| &by.0));
        let node = optional(item.node.as_ref());
        let cells = [
            version(item.version),
            state,
            age(&item.time, now),
            by,
            node,
            printable(&item.changed).into_owned(),
        ];
        table.row(look, cells);
    }
    table.render("no versions") + &reasons + &notes(&list.coverage)
}
