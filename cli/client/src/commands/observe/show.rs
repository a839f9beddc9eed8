//! Verbs that show one document: ps, show, tasks, nodes, doctor, usage, sql.

mod jobs;

use std::{collections::BTreeSet, time::SystemTime};

use api::{
    EventsCall, calls,
    documents::{doctor::Doctor, job::JobSummary},
    observe::{series::UsageSinceCall, sql::SqlCall},
};
use model::{error::ErrorCode, problem::SeverityWord};
use query::examples::EXAMPLES;
use serde_json::{Value, json};

pub(crate) use self::jobs::{print_urls, ps, show};
use crate::{
    args::{
        self,
        observe::{sql::Sql, usage::Usage},
        values::names::TaskName,
    },
    commands::access::context,
    document,
    failure::Failure,
    output,
    session::Session,
};

pub(crate) async fn tasks(args: args::Tasks, session: &Session) -> Result<(), Failure> {
    let args::Tasks { job, selector, all, wide } = args;
    let all = all || job.is_some();
    let mut document = match (session.ask(calls::ListTasks { job: job.clone() }).await, job) {
        (Err(why), Some(stack)) if why.is_not_found() => {
            let mut jobs = session.read(calls::ListJobs {}).await?.items;
            jobs.retain(|job| job.is_member_of(&stack.key(output::current_user())));
            if jobs.is_empty() {
                return Err(why);
            }
            let mut document = session.ask(calls::ListTasks { job: None }).await?;
            retain_tasks_of(&jobs, &mut document);
            document
        }
        (response, _) => response?,
    };
    if let Some(selector) = selector {
        let mut jobs = session.read(calls::ListJobs {}).await?.items;
        jobs.retain(|job| selector.matches(job));
        retain_tasks_of(&jobs, &mut document);
    }
    session.out.print(&document, |tasks| output::tasks(tasks, all, wide.is_wide(), SystemTime::now()))
}

fn retain_tasks_of(jobs: &[JobSummary], tasks: &mut Value) {
    let names: BTreeSet<_> = jobs.iter().map(|job| (Some(&*job.owner), Some(&*job.name))).collect();
    document::retain(tasks, |task| names.contains(&(task["owner"].as_str(), task["job"].as_str())));
}

async fn task(task: TaskName, session: &Session) -> Result<(), Failure> {
    let job = task.job.clone();
    let index = task.index;
    let document = session.ask(calls::ShowTask { job: job.clone(), index }).await?;
    session.out.print(&document, |task| output::task(task, SystemTime::now()))?;
    if session.out.is_json() {
        return Ok(());
    }
    let call = EventsCall { job: Some(job), index: Some(index), last: Some(200), ..EventsCall::default() };
    let answer = session.ask(calls::ListEvents { filter: call }).await?;
    session.out.print(&answer, |events| output::task_history(events, &task.to_string()))
}

pub(crate) async fn nodes(wide: bool, session: &Session) -> Result<(), Failure> {
    let list = session.ask(calls::ListNodes {}).await?;
    if !session.is_local() {
        context::save_node_addresses(&document::read(&list)?, &session.endpoint);
    }
    session.out.print(&list, |list| output::nodes(list, wide))
}

/// Exits with 1 if something is wrong.
pub(crate) async fn doctor(session: &Session) -> Result<(), Failure> {
    let document = session.ask(calls::Diagnose {}).await?;
    session.out.print(&document, output::doctor)?;
    let findings = document::read::<Doctor>(&document)?.list.items;
    let wrong = findings.iter().filter(|finding| finding.severity.is(SeverityWord::Wrong)).count();
    let message = format!("the cell has {}", output::counted(wrong, "problem"));
    if wrong == 0 { Ok(()) } else { Err(Failure::Reported { code: ErrorCode::Unwell, message }) }
}

pub(crate) async fn usage(args: &Usage, session: &Session) -> Result<(), Failure> {
    if let Some(since) = &args.since {
        let call = calls::ShowPastUsage { query: UsageSinceCall { by: args.by, since_ms: since.0 } };
        return session.show(call, output::past_usage).await;
    }
    let answer = session.ask(calls::ShowUsage { by: args.by }).await?;
    session.out.print(&answer, |usage| output::usage(usage, args.wide.is_wide()))
}

pub(crate) async fn sql(args: Sql, session: &Session) -> Result<(), Failure> {
    let example = EXAMPLES.iter().find(|example| Some(example.name) == args.example.as_deref());
    let Some(sql) = args.statement.or(example.map(|example| example.sql.to_owned())) else {
        let catalog = query::catalog();
        return session.out.print_either(&json!(catalog), &output::sql_catalog(&catalog));
    };
    if example.is_some() && !session.out.is_json() {
        say!("{sql}\n");
    }
    let call = SqlCall { sql, timeout_ms: args.timeout.map(|timeout| timeout.millis()) };
    session
        .show(calls::Sql { statement: call }, |answer| output::sql_answer(answer, args.wide.is_wide()))
        .await
}
