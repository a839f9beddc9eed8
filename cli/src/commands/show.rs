//! Verbs that show one document: jobs, job, tasks, task, nodes, why.

use std::{collections::BTreeSet, time::SystemTime};

use placement::job::document::hide_env;
use wire::{
    Call, EventsCall, JobName, ReadCall,
    documents::{List, job::JobSummary, why::Why},
    selector::Selector,
};

use super::context;
use crate::{
    args, document,
    failure::Failure,
    names::{Target, TaskName},
    output::{self, Output},
    session::Session,
};

pub(super) async fn jobs(
    all: bool,
    selector: Option<Selector>,
    session: &Session,
    out: &mut Output,
) -> Result<(), Failure> {
    let mut document = session.ask(Call::Read(ReadCall::Jobs)).await?;
    document::retain(&mut document, |job| selector.as_ref().is_none_or(|selector| selector.matches(job)));
    out.print(&document, |list: &List<JobSummary>| match selector {
        Some(selector) if list.items.is_empty() => format!("no job has {selector}"),
        _ => output::jobs(list, all),
    })
}

/// The jobs of all owners that match.
pub(super) async fn select(selector: &Selector, session: &Session) -> Result<Vec<JobSummary>, Failure> {
    let mut document = session.ask(Call::Read(ReadCall::Jobs)).await?;
    document::retain(&mut document, |job| selector.matches(job));
    Ok(document::read::<List<JobSummary>>(&document)?.items)
}

pub(super) async fn job(
    job: JobName,
    show_env: bool,
    session: &Session,
    out: &mut Output,
) -> Result<(), Failure> {
    let mut document = session.ask(Call::Read(ReadCall::Job { job })).await?;
    if !show_env {
        hide_env(&mut document);
    }
    out.print(&document, |job| {
        let environment = if show_env { output::environment(job) } else { String::new() };
        output::job(job, SystemTime::now()) + &environment
    })
}

pub(super) async fn tasks(args: args::Tasks, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let args::Tasks { job, selector, all, wide } = args;
    let all = all || job.is_some();
    let mut document = session.ask(Call::Read(ReadCall::Tasks { job })).await?;
    if let Some(selector) = selector {
        let jobs = select(&selector, session).await?;
        let names: BTreeSet<_> = jobs.iter().map(|job| (Some(&*job.owner), Some(&*job.name))).collect();
        document::retain(&mut document, |task| {
            names.contains(&(task["owner"].as_str(), task["job"].as_str()))
        });
    }
    out.print(&document, |tasks| output::tasks(tasks, all, wide.is_wide(), SystemTime::now()))
}

pub(super) async fn task(task: TaskName, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let (job, index) = (task.job.clone(), task.index);
    let document = session.ask(Call::Read(ReadCall::Task { job: job.clone(), index })).await?;
    out.print(&document, |task| output::task(task, SystemTime::now()))?;
    if out.is_json() {
        return Ok(());
    }
    let call = EventsCall { job: Some(job), index: Some(index), last: Some(200), ..EventsCall::default() };
    out.print(&session.ask(Call::Events(call)).await?, |events| {
        output::task_history(events, &task.to_string())
    })
}

pub(super) async fn nodes(wide: bool, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let list = session.ask(Call::Read(ReadCall::Nodes)).await?;
    if !session.is_local() {
        context::save_node_addresses(&document::read(&list)?, session.nodes().into_iter().next());
    }
    out.print(&list, |list| output::nodes(list, wide))
}

pub(super) async fn why(target: Target, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let index = target.index;
    let document = session.ask(Call::Read(ReadCall::Why { job: target.job.clone(), index })).await?;
    if index.is_some() {
        return out.print(&document, output::why);
    }
    if out.is_json() {
        return out.print_json(&document);
    }
    let job = session.ask(Call::Read(ReadCall::Job { job: target.job })).await?;
    // A job that was stopped has no tasks, nor has one with a count of 0.
    if document::read::<List<Why>>(&document)?.items.is_empty() {
        return out.print(&job, output::why_no_tasks);
    }
    let taken_back = output::taken_back(&document::read(&job)?);
    out.print(&document, |list| output::why_job(list) + &taken_back)
}

pub(super) async fn fit(session: &Session, out: &mut Output) -> Result<(), Failure> {
    out.print(&session.ask(Call::Read(ReadCall::Fit)).await?, output::fit)
}

pub(super) async fn problems(session: &Session, out: &mut Output) -> Result<(), Failure> {
    let document = session.ask(Call::Read(ReadCall::Problems)).await?;
    out.print(&document, |problems| output::problems(problems, SystemTime::now()))
}

/// What the verb does, for errors.
pub(super) fn describe_why(target: Option<&Target>, fit: bool) -> String {
    match target {
        Some(target) => format!("show why {target} does not run"),
        None if fit => "show what fits".into(),
        None => "show the problems of the cell".into(),
    }
}
