//! `covey why`.

use std::time::SystemTime;

use api::{
    JobName, calls,
    documents::{
        job::JobDetails,
        why::{FailureStage, Why, WhyJob},
    },
};
use serde_json::{Value, json};

use crate::{
    args::{self, values::names::Target},
    commands::{
        jobs::{targets, wait::diagnosis},
        stacks,
    },
    document,
    failure::Failure,
    output,
    session::Session,
};

pub(crate) async fn why(args: args::observe::why::Why, session: &Session) -> Result<(), Failure> {
    if args.fit {
        return session.show(calls::ListFits {}, output::fit).await;
    }
    if args.targets.is_empty() {
        return session
            .show(calls::ListProblems {}, |problems| output::problems(problems, SystemTime::now()))
            .await;
    }
    let resolved = targets::resolve(&args.targets, session).await?;
    let releases = stacks::failed_releases(&resolved, session).await;
    let mut sections: Vec<String> = releases.iter().map(output::stacks::outcome).collect();
    let with_releases = |mut document: Value| {
        if let Some(fields) = document.as_object_mut().filter(|_| !releases.is_empty()) {
            fields.insert("failed_releases".to_owned(), json!(releases));
        }
        document
    };
    if let Some(target) = resolved.single() {
        let document = ask(target, session).await?;
        sections.push(describe(target, &document, session).await?);
        return session.out.print(&with_releases(document), |_: &Value| sections.join("\n"));
    }
    let mut items = Vec::new();
    for target in resolved.targets() {
        let mut document = ask(target, session).await?;
        sections.push(format!("{target}:\n{}", describe(target, &document, session).await?));
        if let Some(fields) = document.as_object_mut() {
            fields.insert("target".to_owned(), json!(target.to_string()));
        }
        items.push(document);
    }
    session.out.print_either(&with_releases(json!({"items": items})), &sections.join("\n"))
}

async fn ask(target: &Target, session: &Session) -> Result<Value, Failure> {
    let job = target.job.clone();
    match target.index {
        Some(index) => session.ask(calls::ExplainTask { job, index }).await,
        None => session.ask(calls::ExplainJob { job }).await,
    }
}

/// Returns the text for a response. That takes more requests, so the text is empty with `--json`.
async fn describe(target: &Target, document: &Value, session: &Session) -> Result<String, Failure> {
    match target.index {
        _ if session.out.is_json() => Ok(String::new()),
        Some(_) => describe_task(&target.job, &document::read::<Why>(document)?, session).await,
        None => describe_job(&target.job, &document::read::<WhyJob>(document)?, session).await,
    }
}

async fn describe_task(job: &JobName, why: &Why, session: &Session) -> Result<String, Failure> {
    let Some(found) = &why.diagnosis else { return Ok(output::why(why)) };
    let details: JobDetails = session.read(calls::ShowJob { job: job.clone() }).await?;
    let text = diagnosis::describe(job, &details, why.diagnosis.as_slice(), session).await;
    Ok(if found.explains(why.index) { text } else { text + &output::why(why) })
}

async fn describe_job(job: &JobName, why: &WhyJob, session: &Session) -> Result<String, Failure> {
    let details: JobDetails = session.read(calls::ShowJob { job: job.clone() }).await?;
    if details.schedule.is_some() {
        // A scheduled job has no tasks of its own, so show the problems of its runs.
        let overview = session.read(calls::SummarizeJob { job: job.clone(), index: None }).await?;
        return Ok(
            output::why_no_tasks(&details) + &output::problem_list(&overview.problems, SystemTime::now())
        );
    }
    // A job has no tasks if it is stopped or its count is 0.
    if why.list.items.is_empty() {
        return Ok(output::why_no_tasks(&details));
    }
    let mut text = diagnosis::describe(job, &details, &why.diagnoses, session).await;
    text.push_str(&output::why_job(why, details.job.backup_problem.as_deref()));
    if !why.diagnoses.iter().any(|found| found.stage.is(FailureStage::RolledBack)) {
        text.push_str(&output::rollback_note(&details));
    }
    Ok(text)
}
