//! `covey logs`.

mod collected;
mod follower;
mod terminal_filter;

use api::{
    JobName, calls,
    documents::{Coverage, List, job::JobDetails},
};
use futures_util::{StreamExt as _, stream};
use model::{
    error::{ErrorCode, Refusal},
    job::Kind,
    task::State,
};
use serde_json::json;

use crate::{
    args,
    commands::cell::freeze,
    failure::Failure,
    output::{list_of, printable},
    session::Session,
    values::names::{Target, TaskName},
};

pub(crate) use self::{
    collected::Collected,
    follower::{LogOptions, print_log},
};

/// Each followed task needs a connection, and polls its node.
const MAX_FOLLOWED: u32 = 100;

pub(crate) async fn logs(args: args::Logs, session: &Session) -> Result<(), Failure> {
    let args::Logs { target, follow, tail, since, previous } = args;
    let collected = (session.out.is_json() && !follow).then(Collected::default);
    let since_ms = since.map(|since| since.0);
    let options = LogOptions { follow, previous, tail, since_ms, collected: collected.as_ref() };
    let coverage = print_logs(target, options, session).await?;
    let Some(collected) = collected else { return Ok(()) };
    let mut document = json!(List { coverage, ..list_of(Vec::<()>::new()) });
    collected.add_to(&mut document, "items");
    session.out.print_json(&document)
}

/// Prints the logs of the target, and returns the coverage of the job's task list.
async fn print_logs(target: Target, options: LogOptions<'_>, session: &Session) -> Result<Coverage, Failure> {
    let Target { job, index } = target;
    if let Some(index) = index {
        if !session.out.is_json() {
            // This request is only needed for the freeze note. The log may exist even if it is refused.
            match session.ask(calls::ShowTask { job: job.clone(), index }).await {
                Ok(_) | Err(Failure::Refused(_)) => freeze::note(session),
                Err(why) => return Err(why),
            }
        }
        return print_log(TaskName { job, index }, options, false, session)
            .await
            .map(|()| Coverage::default());
    }
    let (job, indexes, coverage) = resolve_job_tasks(job, session).await?;
    freeze::note(session);
    let count = indexes.len() as u32;
    if options.follow && count > MAX_FOLLOWED {
        let hint = "name one of them: `covey logs -f JOB/INDEX`";
        let message = format!("it has {count} tasks, and at most {MAX_FOLLOWED} can be followed at once");
        return Err(Refusal::new(ErrorCode::Invalid, message, Some(hint)).into());
    }
    let log = |index| print_log(TaskName { job: job.clone(), index }, options, count > 1, session);
    let at_once = if options.follow { MAX_FOLLOWED as usize } else { 1 };
    first_failure(stream::iter(indexes).map(log).buffer_unordered(at_once).collect().await, &job)?;
    Ok(coverage)
}

/// Returns the job (or its newest scheduled run), its task indexes, and the coverage of the response.
async fn resolve_job_tasks(
    mut job: JobName,
    session: &Session,
) -> Result<(JobName, Vec<u32>, Coverage), Failure> {
    let mut details: JobDetails = session.read(calls::ShowJob { job: job.clone() }).await?;
    if let Some(mut schedule) = details.schedule {
        let none = || {
            Refusal::new(ErrorCode::NotFound, "it has no runs", Some("`covey trigger JOB` starts one now"))
        };
        job.name = schedule.runs.pop().ok_or_else(none)?.job;
        details = session.read(calls::ShowJob { job: job.clone() }).await?;
    }
    if details.job.kind.is(Kind::Alloc) {
        let hint = Some("name a job that runs in it");
        return Err(
            Refusal::new(ErrorCode::NotFound, "it is an alloc set, and has no containers", hint).into()
        );
    }
    if details.job.kind.is(Kind::System) && !details.tasks.is_empty() {
        let reachable = details.tasks.iter().filter(|task| !task.state.is(State::Lost));
        return Ok((job, reachable.map(|task| task.index).collect(), details.coverage));
    }
    Ok((job, (0..details.job.count).collect(), details.coverage))
}

/// Returns the first failure. A task without a log only causes a note, as long as another task has one.
fn first_failure(ended: Vec<Result<(), Failure>>, job: &JobName) -> Result<(), Failure> {
    let has_log = ended.is_empty() || ended.iter().any(Result::is_ok);
    let missing =
        |why: &Failure| matches!(why, Failure::Refused(refusal) if refusal.code == ErrorCode::NotFound);
    let without: Vec<_> =
        ended.iter().filter_map(|ended| ended.as_ref().err()).filter(|why| missing(why)).collect();
    if let Some(Failure::Refused(first)) = without.first().filter(|_| has_log) {
        say!("note: {} of {} tasks left out: {}", without.len(), ended.len(), printable(&first.message));
    }
    match ended.into_iter().filter_map(Result::err).find(|why| !(has_log && missing(why))) {
        Some(Failure::Refused(refusal)) if !has_log && refusal.code == ErrorCode::NotFound => {
            let message = format!("no task of {} has a log: {}", job.name, refusal.message);
            Err(Refusal { message, ..refusal }.into())
        }
        Some(why) => Err(why),
        None => Ok(()),
    }
}
