//! `covey volume backup`, `backups` and `restore`.

use std::collections::BTreeSet;

use api::{
    JobName,
    backups::DataSource,
    calls::{self, RestoredTask},
    documents::backups::Backup,
};
use model::error::ErrorCode;
use serde_json::{Value, json};

use super::selection::{Holder, Inventory, Scope, Selection, nothing_to_back_up};
use crate::{
    args::{
        values::names::{DataName, Target, TaskName},
        volumes::Restore,
    },
    commands::operations::Begun,
    document,
    failure::Failure,
    output::{self, joined},
    session::Session,
};

pub(super) async fn back_up(name: &DataName, session: &Session) -> Result<(), Failure> {
    let selection = Selection::of(name, session).await?;
    let call =
        |holder: &Holder| calls::BackUpVolumes { job: holder.task.job.clone(), index: holder.task.index };
    if let Some(holder) = selection.single() {
        // The node would save the empty volume that ties a task to its host paths, and report a success.
        if !holder.has_data() {
            return Err(nothing_to_back_up(name));
        }
        return session.show(call(holder), output::backed_up).await;
    }
    let mut items = Vec::new();
    let mut failed = Vec::new();
    // A task that has never started has no data.
    for holder in selection.holders.iter().filter(|holder| holder.has_dump || !holder.volumes.is_empty()) {
        match session.ask(call(holder)).await {
            Ok(done) => {
                session.out.print_unless_json(&output::backed_up(&document::read(&done)?))?;
                items.push(done);
            }
            Err(why) => {
                items.push(report(&holder.task, "back up", &why));
                failed.push(&holder.task);
            }
        }
    }
    if items.is_empty() {
        return Err(Failure::new(ErrorCode::NotFound, "none of its volumes has been created yet", None));
    }
    session.out.print_items(&items, false)?;
    sum_up(&failed, "not backed up")
}

/// Prints the failure of one task among several, and returns its item for `--json`.
fn report(task: &TaskName, verb: &str, why: &Failure) -> Value {
    say!("{}", why.explain(&format!("{verb} {task}")));
    let owner = task.job.owner.as_deref().unwrap_or(output::current_user());
    json!({"owner": owner, "job": task.job.name, "index": task.index, "error": why.refusal()})
}

fn sum_up(failed: &[&TaskName], what: &str) -> Result<(), Failure> {
    match failed {
        [] => Ok(()),
        _ => Err(Failure::Reported {
            code: ErrorCode::Failed,
            message: format!("{what}: {}", joined(failed, ", ")),
        }),
    }
}

fn list_call(holder: &Holder) -> calls::ListBackups {
    calls::ListBackups { job: holder.task.job.clone(), index: holder.task.index }
}

pub(super) async fn list(name: &DataName, session: &Session) -> Result<(), Failure> {
    let selection = Selection::of(name, session).await?;
    if let Some(holder) = selection.single() {
        return session.show(list_call(holder), output::backups).await;
    }
    let mut items = Vec::new();
    for holder in &selection.holders {
        let list = session.read(list_call(holder)).await?;
        let table = output::backups(&list);
        let gap = if holder.task == selection.holders[0].task { "" } else { "\n" };
        session.out.print_unless_json(&format!("{gap}{}:\n{table}", holder.task))?;
        for backup in list.items {
            let mut item = json!(backup);
            item["job"] = json!(holder.task.job.name);
            item["index"] = json!(holder.task.index);
            items.push(item);
        }
    }
    session.out.print_items(&items, false)
}

/// Returns the task's backup whose id begins with `id`. Without an id, returns the newest one that `fits`.
pub(super) async fn find(
    holder: &Holder,
    id: Option<&str>,
    fits: impl Fn(&Backup) -> bool,
    session: &Session,
) -> Result<Option<Backup>, Failure> {
    let mut found = session.read(list_call(holder)).await?.items;
    found.retain(|backup| id.map_or_else(|| fits(backup), |id| backup.id.starts_with(id)));
    if let (Some(id), 2..) = (id, found.len()) {
        return Err(Failure::Arguments(format!("the ids of several backups begin with {id:?}")));
    }
    Ok(found.into_iter().next())
}

/// Refuses a backup whose restore would replace other volumes than the user has named.
fn check_named_volumes(task: &TaskName, named: &BTreeSet<String>, backup: &Backup) -> Result<(), Failure> {
    if let Some(missing) = named.iter().find(|name| !backup.names.contains(name)) {
        return Err(Failure::Arguments(format!("the backup {:.8} has no volume {missing}", backup.id)));
    }
    let others: Vec<&String> = backup.names.iter().filter(|name| !named.contains(*name)).collect();
    if others.is_empty() {
        return Ok(());
    }
    let message = format!("a restore replaces all volumes of {task}, including {}", joined(&others, ", "));
    let hint = format!("name {task} to restore them all, or fetch the files that you need with --to DIR");
    Err(Failure::new(ErrorCode::Invalid, message, Some(&hint)))
}

/// Returns the tasks that `--into` names, one for each of the selected tasks.
async fn destinations(
    selection: &Selection,
    into: &Target,
    session: &Session,
) -> Result<Vec<TaskName>, Failure> {
    let inventory = Inventory::load(into, session).await?;
    // The data may arrive before the job that will use it.
    let scope = match inventory.scope(into) {
        Err(why) if why.is_not_found() => Scope::Job(into.job.name.clone()),
        scope => scope?,
    };
    let mut tasks: Vec<TaskName> = Vec::new();
    for Holder { task, .. } in &selection.holders {
        let source = &task.job.name;
        let name = match &scope {
            Scope::Job(job) => job.clone(),
            Scope::Volume { .. } => return Err(Failure::Arguments("--into takes a job or a stack".into())),
            Scope::Stack(stack) => {
                let service =
                    selection.inventory.stack_of(source).and_then(|own| source.strip_prefix(own.as_str()));
                let name = format!("{stack}{}", service.unwrap_or_default());
                if service.is_none() || inventory.stack_of(&name) != Some(stack) {
                    return Err(Failure::Arguments(format!("{stack} has no service that matches {source}")));
                }
                name
            }
        };
        let job = JobName { owner: inventory.owner.clone(), name };
        let task = TaskName { job, index: into.index.unwrap_or(task.index) };
        if tasks.contains(&task) {
            return Err(Failure::Arguments(format!("several tasks would be restored into {task}; name one")));
        }
        tasks.push(task);
    }
    Ok(tasks)
}

pub(super) async fn restore(args: Restore, session: &Session) -> Result<(), Failure> {
    let Restore { name, backup: id, on, replace, into, .. } = args;
    let selection = Selection::of(&name, session).await?;
    let destinations = match &into {
        Some(into) => destinations(&selection, into, session).await?,
        None => selection.holders.iter().map(|holder| holder.task.clone()).collect(),
    };
    if id.is_some() && destinations.len() > 1 {
        let message = format!("a backup belongs to one task; name it, as in {}", selection.holders[0].task);
        return Err(Failure::Arguments(message));
    }
    let owner = destinations.first().and_then(|task| task.job.owner.clone());
    let mut tasks = Vec::new();
    for (holder, task) in selection.holders.iter().zip(destinations) {
        let mut backup = id.clone();
        if let Some(named) = &holder.named {
            // The volumes of a task are not replaced by a backup that is older than its newest dump, unless that is named.
            let found =
                find(holder, id.as_deref(), |backup| into.is_none() || !backup.is_dump, session).await?;
            if let Some(found) = found.filter(|backup| !backup.is_dump) {
                check_named_volumes(&holder.task, named, &found)?;
                backup = Some(found.id);
            }
        }
        let TaskName { job, index } = holder.task.clone();
        let from = (holder.task != task).then_some(DataSource { job, index, live: false });
        tasks.push(RestoredTask { job: task.job.name, index: task.index, from, backup, on: on.clone() });
    }
    let begun = session.read(calls::RestoreAll { owner: owner.clone(), tasks, replace }).await?;
    let ended =
        Begun { owner, id: Some(begun.id), what: "the restore" }.watch(None, |_| false, session).await?;
    for done in &ended.restored {
        session.out.print_unless_json(&output::volumes_restored(done))?;
    }
    ended.notes.iter().for_each(|note| say!("note: {}", output::printable(note)));
    let items: Vec<Value> = ended.restored.iter().map(|done| json!(done)).collect();
    session.out.print_items(&items, selection.single().is_some())
}
