//! `covey start`.

use std::collections::BTreeMap;

use api::{
    calls,
    documents::{change::Changed, job::JobState},
};
use model::ids::base_name;
use serde_json::{Value, json};

use super::Outcomes;
use crate::{
    args::{jobs::select::Start, values::names::Target},
    commands::jobs::{
        goal::Goal,
        targets::{Item, Source, resolve},
    },
    failure::Failure,
    output::{current_user, printable},
    session::Session,
};

pub(crate) async fn start(args: Start, session: &Session) -> Result<(), Failure> {
    let mut resolved = resolve(&args.targets, session).await?;
    for item in resolved.items.iter().filter(|item| stays_pruned(item)) {
        let name = printable(&item.target.to_string()).into_owned();
        say!("note: {name} stays stopped, because it was pruned; `covey start {name}` starts it");
    }
    resolved.items.retain(|item| !stays_pruned(item));
    // A migration that has completed does not run again with its stack.
    resolved.narrow("can be started", |item| {
        let name = item.target.job.name.as_str();
        base_name(name) == name && (is_stopped_job(item) || !item.has_ended())
    })?;
    let mut by_owner = BTreeMap::<&str, Vec<&Target>>::new();
    let mut others = Vec::new();
    for item in &resolved.items {
        if resolved.single().is_none() && is_stopped_job(item) {
            let owner = item.target.job.owner.as_deref().unwrap_or(current_user());
            by_owner.entry(owner).or_default().push(&item.target);
        } else {
            others.push(&item.target);
        }
    }
    let mut outcomes = Outcomes::new(&resolved, session);
    // An owner's jobs are started in one request, so that the cell orders them by their dependencies.
    for (owner, targets) in by_owner {
        let names = targets.iter().map(|target| target.job.name.clone()).collect();
        let started = session.read(calls::StartAll { names, owner: Some(owner.to_owned()) }).await?;
        for (target, done) in targets.into_iter().zip(started.items) {
            outcomes.add(target, Ok(json!(done)), |done: &Changed| describe(target, done))?;
        }
    }
    for target in others {
        let response = start_one(target, session).await;
        outcomes.add(target, response, |done: &Changed| describe(target, done))?;
    }
    outcomes.finish(Goal::Ready, args.wait).await
}

fn stays_pruned(item: &Item) -> bool {
    matches!(item.source, Source::Stack(_) | Source::Selector)
        && item.summary.as_ref().is_some_and(|job| job.pruned)
}

fn is_stopped_job(item: &Item) -> bool {
    item.target.index.is_none() && item.summary.as_ref().is_some_and(|job| job.state.is(JobState::Stopped))
}

/// Starts a job or a task. For a job that is not stopped, starts the tasks that were stopped by their index.
async fn start_one(target: &Target, session: &Session) -> Result<Value, Failure> {
    let call = |index| calls::Start { job: target.job.clone(), index };
    if let Some(index) = target.index {
        return session.ask(call(index)).await;
    }
    let job = calls::StartAll { names: vec![target.job.name.clone()], owner: target.job.owner.clone() };
    let mut done = session.ask(job).await?["items"][0].clone();
    if done["changed"] == true {
        return Ok(done);
    }
    let details = session.read(calls::ShowJob { job: target.job.clone() }).await?;
    for task in details.tasks.iter().filter(|task| task.stopped) {
        done = session.ask(call(task.index)).await?;
    }
    Ok(done)
}

fn describe(target: &Target, done: &Changed) -> String {
    match (done.changed, done.scheduled) {
        (false, _) => format!("{target} is already started"),
        (true, true) => format!("{target} runs on its schedule again"),
        (true, false) => format!("{target} is starting"),
    }
}
