//! `covey logs`.

mod follower;
mod terminal_filter;

use std::cell::RefCell;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use placement::{job::Kind, ledger::Refusal, task::State};
use wire::{Call, JobName, ReadCall, documents::job::JobDetails};

pub(super) use self::follower::{Follower, LogOptions};
use super::freeze;
use crate::{
    args, document,
    failure::Failure,
    names::{Target, TaskName},
    output::Output,
    session::Session,
};

/// Each followed task needs a connection, and polls its node.
const MAX_FOLLOWED: u32 = 100;

pub(super) async fn logs(args: args::Logs, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let options =
        LogOptions { follow: args.follow, previous: args.previous, tail: args.tail, since: args.since };
    let Target { job, index } = args.target;
    if let Some(index) = index {
        if !out.is_json() {
            // Only for the note: the log may be there although this is refused.
            match session.ask(Call::Read(ReadCall::Task { job: job.clone(), index })).await {
                Ok(_) | Err(Failure::Refused(_)) => freeze::note(session, out),
                Err(why) => return Err(why),
            }
        }
        let out = RefCell::new(out);
        let mut log = Follower::new(TaskName { job, index }, options, false, &out);
        session.follow(&mut log).await?;
        return log.finish();
    }
    let (job, indexes) = with_tasks(job, session).await?;
    freeze::note(session, out);
    let (count, out) = (indexes.len() as u32, RefCell::new(out));
    if args.follow && count > MAX_FOLLOWED {
        let hint = "name one of them: `covey logs -f JOB/INDEX`";
        let message = format!("it has {count} tasks, and at most {MAX_FOLLOWED} can be followed at once");
        return Err(Refusal::new("invalid", message, Some(hint)).into());
    }
    let several = count > 1;
    let log = |index| Follower::new(TaskName { job: job.clone(), index }, options, several, &out);
    let ended = if args.follow {
        let follow = |index| async move { session.follow(&mut log(index)).await };
        indexes.into_iter().map(follow).collect::<FuturesUnordered<_>>().collect().await
    } else {
        let mut ended = Vec::new();
        for index in indexes {
            let mut log = log(index);
            ended.push(session.follow(&mut log).await.and_then(|()| log.finish()));
        }
        ended
    };
    first_failure(ended, &job)
}

/// The job, or the newest run of its schedule; and the indexes of its tasks.
async fn with_tasks(mut job: JobName, session: &Session) -> Result<(JobName, Vec<u32>), Failure> {
    let read = |job: &JobName| session.ask(Call::Read(ReadCall::Job { job: job.clone() }));
    let mut details: JobDetails = document::read(&read(&job).await?)?;
    if let Some(mut schedule) = details.schedule {
        let none = || Refusal::new("not_found", "it has no runs", Some("`covey trigger JOB` starts one now"));
        job.name = schedule.runs.pop().ok_or_else(none)?.job;
        details = document::read(&read(&job).await?)?;
    }
    if details.job.kind.is(Kind::Alloc) {
        let hint = Some("name a job that runs in it");
        return Err(Refusal::new("not_found", "it is an alloc set, and has no containers", hint).into());
    }
    if details.job.kind.is(Kind::System) && !details.tasks.is_empty() {
        let reachable = details.tasks.iter().filter(|task| !task.state.is(State::Lost));
        return Ok((job, reachable.map(|task| task.index).collect()));
    }
    Ok((job, (0..details.job.count).collect()))
}

/// Tasks without a log are no failure if another one has a log.
fn first_failure(ended: Vec<Result<(), Failure>>, job: &JobName) -> Result<(), Failure> {
    let has_log = ended.is_empty() || ended.iter().any(Result::is_ok);
    let missing = |why: &Failure| matches!(why, Failure::Refused(refusal) if refusal.code == "not_found");
    match ended.into_iter().filter_map(Result::err).find(|why| !(has_log && missing(why))) {
        Some(Failure::Refused(refusal)) if !has_log && refusal.code == "not_found" => {
            let message = format!("no task of {} has a log: {}", job.name, refusal.message);
            Err(Refusal { message, ..refusal }.into())
        }
        Some(why) => Err(why),
        None => Ok(()),
    }
}
