//! `covey why`.

use std::{collections::BTreeMap, time::SystemTime};

use api::{
    JobName, calls,
    documents::{
        following::FollowingShown,
        job::JobDetails,
        why::{FailureStage, Why, WhyJob},
    },
};
use serde_json::{Value, json};

use crate::{
    args::{
        self,
        jobs::targets::{Name, Targets},
        values::names::Target,
    },
    commands::{
        jobs::{targets, wait::diagnosis},
        operations, stacks,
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
    let mut followed = BTreeMap::new();
    for name in &args.targets.names {
        if let Name::JobOrStack(stack) | Name::Stack(stack) = name
            && let Some(shown) = session.try_read(calls::ShowFollowing { stack: stack.clone() }).await
            && shown.document.following.is_some()
        {
            followed.insert(stack.to_string(), shown.document);
        }
    }
    let mut troubled = followed.clone();
    troubled.retain(|_, shown| {
        shown.following.as_ref().is_some_and(|it| it.trouble.is_some() || output::followed::has_failed(it))
    });
    match explain(&args.targets, &troubled, session).await {
        // A followed stack has no jobs until its first commit is released.
        Err(why) if why.is_not_found() && args.targets.names.len() == 1 && !followed.is_empty() => {
            session.out.print_either(&json!({"followed": followed}), &describe_followed(&followed).join("\n"))
        }
        result => result,
    }
}

fn describe_followed(stacks: &BTreeMap<String, FollowingShown>) -> Vec<String> {
    let now = SystemTime::now();
    stacks
        .iter()
        .map(|(name, shown)| format!("{name}:\n{}", output::followed::describe(shown, now)))
        .collect()
}

/// Explains the targets. `troubled` has the followed stacks among them whose last commit or check has failed.
async fn explain(
    named: &Targets,
    troubled: &BTreeMap<String, FollowingShown>,
    session: &Session,
) -> Result<(), Failure> {
    let resolved = targets::resolve(named, session).await?;
    let releases = stacks::failed_releases(&resolved, session).await;
    let mut sections = describe_followed(troubled);
    sections.extend(releases.iter().map(output::stacks::outcome));
    let keys = resolved.targets().map(|target| target.job.key(output::current_user()));
    let open = operations::open_on(&keys.map(|key| (key.owner, key.name)).collect::<Vec<_>>(), session).await;
    sections.extend(open.iter().map(output::stacks::operation));
    let with_releases = |mut document: Value| {
        if let Some(fields) = document.as_object_mut().filter(|_| !releases.is_empty()) {
            fields.insert("failed_releases".to_owned(), json!(releases));
        }
        if let Some(fields) = document.as_object_mut().filter(|_| !open.is_empty()) {
            fields.insert("operations".to_owned(), json!(open));
        }
        if let Some(fields) = document.as_object_mut().filter(|_| !troubled.is_empty()) {
            fields.insert("followed".to_owned(), json!(troubled));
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
