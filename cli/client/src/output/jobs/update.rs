//! Updates of jobs: what would change (`covey diff`), and earlier versions (`covey job history`).

use std::time::SystemTime;

use api::documents::{
    List,
    diff::{Diff, JobDiff, TaskChange, TaskDiff},
    job::{HistoryItem, VersionState},
};

use super::job::version;
use crate::output::{
    full_name, joined, notes, optional, printable,
    table::{RowStyle, Table, paragraph},
    task_name, text,
    units::age,
};

pub(crate) fn diff(diff: &Diff) -> String {
    let notes = diff.notes.iter().map(|note| paragraph(&format!("note: {}", printable(note))));
    let source = diff.source.iter().map(|line| format!("{}\n", printable(line)));
    source.chain(diff.jobs.iter().map(job_diff)).chain(notes).collect()
}

fn job_diff(job: &JobDiff) -> String {
    let name = full_name(&job.owner, &job.job, None);
    let changes = |task: &&TaskDiff| !task.change.is(TaskChange::None);
    let mut text = match (job.from, job.to) {
        // Tasks that are still pending or updating are not an effect of this file.
        (Some(from), Some(to)) if from == to && job.changed.is_empty() => {
            return format!("{name} {} is unchanged\n", version(from));
        }
        (Some(from), Some(to)) if from == to => format!("{name} stays at {}\n", version(from)),
        (Some(from), to) => format!("{name} {} → {}\n", version(from), version(to.unwrap_or_default())),
        (None, _) => format!("{name} would be created\n"),
    };
    if !job.changed.is_empty() {
        text.push_str(&paragraph(&format!("  {}", printable(&job.changed))));
    }
    if !job.stages.is_empty() {
        text.push_str(&format!("  stages: {}, then the others\n", joined(&job.stages, ", ")));
    }
    let table = Table::fitting(job.tasks.iter().filter(changes), false)
        .column("TASK", |task| format!("{name}/{}", task.index))
        .column("CHANGE", text_of)
        .column("NODE", |task| optional(task.node.as_ref()))
        .column("TO", |task| optional(task.to.as_ref().filter(|_| task.to != task.node)))
        .column("NOTE", |task| printable(&task.text).into_owned());
    let same = job.tasks.iter().filter(|task| !changes(task)).count();
    if same < job.tasks.len() {
        text.push_str(&table.render(""));
    } else if same > 0 && job.from != job.to {
        text.push_str("its tasks keep running unchanged on their nodes\n");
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
    if task.change.is(TaskChange::InPlace) { "in place".to_owned() } else { text(&task.change) }
}

pub(crate) fn history(list: &List<HistoryItem>, now: SystemTime) -> String {
    let style = |item: &HistoryItem| match item.state.known() {
        Some(VersionState::RolledBack) => RowStyle::Error,
        Some(VersionState::Updating) => RowStyle::InProgress,
        Some(VersionState::Replaced) => RowStyle::Done,
        Some(VersionState::Running) | None => RowStyle::Plain,
    };
    let mut lines = Table::fitting(&list.items, false)
        .style(style)
        .column("VERSION", |item| version(item.version))
        .column("STATE", |item| {
            if item.state.is(VersionState::RolledBack) { "rolled back".to_owned() } else { text(&item.state) }
        })
        .column("CREATED", |item| age(&item.time, now))
        .column("BY", |item| optional(item.by.as_ref().map(|by| &by.0)))
        .column("NODE", |item| optional(item.node.as_ref()))
        .column("CHANGED", |item| printable(&item.changed).into_owned())
        .render("no versions");
    // Skip the running version. If it was once rolled back, it still carries the old reason.
    for item in list.items.iter().filter(|item| style(item) != RowStyle::Plain) {
        let Some(reason) = &item.reason else { continue };
        lines += &paragraph(&format!("{} was rolled back: {}", version(item.version), printable(reason)));
    }
    lines + &notes(&list.coverage)
}
