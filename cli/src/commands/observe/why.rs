//! `covey why`.

use std::time::SystemTime;

use api::{
    calls,
    documents::{List, job::JobDetails, why::Why},
    observe::summary::JobOverview,
};

use crate::{args, document, failure::Failure, output, session::Session, values::names::Target};

pub(crate) async fn why(args: args::observe::why::Why, session: &Session) -> Result<(), Failure> {
    match args.target {
        Some(target) => explain(target, session).await,
        None if args.fit => session.show(calls::ListFits {}, output::fit).await,
        None => problems(session).await,
    }
}

async fn explain(target: Target, session: &Session) -> Result<(), Failure> {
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

async fn problems(session: &Session) -> Result<(), Failure> {
    session.show(calls::ListProblems {}, |problems| output::problems(problems, SystemTime::now())).await
}
