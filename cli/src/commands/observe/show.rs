//! Verbs that show one document: jobs, job, tasks, task, nodes, why, doctor, usage, sql.

use std::{collections::BTreeSet, time::SystemTime};

use api::{
    EventsCall, JobName, calls,
    documents::{
        List,
        doctor::{Doctor, Severity},
        job::{JobDetails, JobSummary},
        why::Why,
    },
    observe::{series::UsageSinceCall, sql::SqlCall, summary::JobOverview},
    selector::Selector,
};
use model::job::document::hide_env;
use query::examples::EXAMPLES;
use serde_json::json;

use crate::{
    args::{
        self,
        observe::{sql::Sql, usage::Usage},
    },
    commands::access::context,
    document,
    failure::Failure,
    output,
    session::Session,
    values::names::{Target, TaskName},
};

pub(crate) async fn jobs(all: bool, selector: Option<Selector>, session: &Session) -> Result<(), Failure> {
    let mut document = session.ask(calls::ListJobs {}).await?;
    if let Some(selector) = &selector {
        document::retain(&mut document, |job| document::parse(job).is_ok_and(|job| selector.matches(&job)));
    }
    session.out.print(&document, |list: &List<JobSummary>| match selector {
        Some(selector) if list.items.is_empty() => format!("no job has {selector}"),
        _ => output::jobs(list, all),
    })
}

/// Returns the jobs of any owner that match `selector`.
pub(crate) async fn select(selector: &Selector, session: &Session) -> Result<Vec<JobSummary>, Failure> {
    let mut jobs = session.read(calls::ListJobs {}).await?.items;
    jobs.retain(|job| selector.matches(job));
    Ok(jobs)
}

pub(crate) async fn job(job: JobName, show_env: bool, session: &Session) -> Result<(), Failure> {
    let mut document = session.ask(calls::ShowJob { job }).await?;
    if !show_env {
        hide_env(&mut document);
    }
    session.out.print(&document, |job| {
        let environment = if show_env { output::environment(job) } else { String::new() };
        output::job(job, SystemTime::now()) + &environment
    })
}

pub(crate) async fn tasks(args: args::Tasks, session: &Session) -> Result<(), Failure> {
    let args::Tasks { job, selector, all, wide } = args;
    let all = all || job.is_some();
    let mut document = session.ask(calls::ListTasks { job }).await?;
    if let Some(selector) = selector {
        let jobs = select(&selector, session).await?;
        let names: BTreeSet<_> = jobs.iter().map(|job| (Some(&*job.owner), Some(&*job.name))).collect();
        document::retain(&mut document, |task| {
            names.contains(&(task["owner"].as_str(), task["job"].as_str()))
        });
    }
    session.out.print(&document, |tasks| output::tasks(tasks, all, wide.is_wide(), SystemTime::now()))
}

pub(crate) async fn task(task: TaskName, session: &Session) -> Result<(), Failure> {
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
        context::save_node_addresses(&document::read(&list)?, session.endpoint.nodes().into_iter().next());
    }
    session.out.print(&list, |list| output::nodes(list, wide))
}

pub(crate) async fn why(target: Target, session: &Session) -> Result<(), Failure> {
    if let Some(index) = target.index {
        let document = session.ask(calls::ExplainTask { job: target.job, index }).await?;
        return session.out.print(&document, output::why);
    }
    let document = session.ask(calls::ExplainJob { job: target.job.clone() }).await?;
    if session.out.is_json() {
        return session.out.print_json(&document);
    }
    let job = session.ask(calls::ShowJob { job: target.job.clone() }).await?;
    if document::read::<JobDetails>(&job)?.schedule.is_some() {
        // A scheduled job has no tasks of its own, so show the problems of its runs.
        let overview: JobOverview =
            session.read(calls::SummarizeJob { job: target.job, index: None }).await?;
        let problems = output::problem_list(&overview.problems, SystemTime::now());
        return session.out.print(&job, |job| output::why_no_tasks(job) + &problems);
    }
    // A job has no tasks if it is stopped or its count is 0.
    if document::read::<List<Why>>(&document)?.items.is_empty() {
        return session.out.print(&job, output::why_no_tasks);
    }
    let taken_back = output::taken_back(&document::read(&job)?);
    session.out.print(&document, |list| output::why_job(list) + &taken_back)
}

pub(crate) async fn problems(session: &Session) -> Result<(), Failure> {
    session.show(calls::ListProblems {}, |problems| output::problems(problems, SystemTime::now())).await
}

/// Describes the verb's action for error messages.
pub(crate) fn describe_why(target: Option<&Target>, fit: bool) -> String {
    match target {
        Some(target) => format!("show why {target} does not run"),
        None if fit => "show what fits".into(),
        None => "show the problems of the cell".into(),
    }
}

/// Exits with 1 if something is wrong.
pub(crate) async fn doctor(session: &Session) -> Result<(), Failure> {
    let document = session.ask(calls::Diagnose {}).await?;
    session.out.print(&document, output::doctor)?;
    let findings = document::read::<Doctor>(&document)?.list.items;
    let wrong = findings.iter().filter(|finding| finding.severity.is(Severity::Wrong)).count();
    if wrong == 0 { Ok(()) } else { Err(Failure::ProblemsFound { wrong }) }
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
