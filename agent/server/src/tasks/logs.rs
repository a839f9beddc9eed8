//! `covey logs` through any node: reads the log from the node that has it. A follower continues on the next
//! node when the task moves.

pub(super) mod reader;
mod search;

use std::time::Duration;

use agent_core::event::RunId;
use api::{LogPosition, Reply, calls};
use ledger::Ledger;
use model::{
    error::{ErrorCode, Refusal},
    ids::{JobKey, NodeId, TaskKey},
};
use tokio::time::sleep;
use wire::peer_request::{ForwardTarget, PeerResponse, RunList};

use self::{reader::Wanted, search::find};
use super::{Tasks, attach::retained_files};
use crate::{
    jobs::locate::{Located, locate},
    request::{
        connection::{Answered, Out, PeerAnswer, Stopped},
        context::Context,
        forward::{ForwardError, forward_to},
        read::task_count,
    },
};

/// Polling interval of a follower while the task moves between nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One index of a job.
pub(crate) struct Index<'a> {
    pub(crate) job: &'a JobKey,
    pub(crate) index: u32,
}

pub(crate) async fn logs(
    cx: &Context<'_>,
    tasks: &Tasks,
    about: Index<'_>,
    mut wanted: Wanted,
    out: &mut Out,
) -> Answered {
    let follow = wanted.follow || wanted.from.is_some();
    let mut read: Option<RunId> = None;
    let mut broke_off = None;
    loop {
        let Located { task, node: likely, .. } = locate(cx, about.job, about.index).await?;
        let found = find(tasks, task, likely, wanted.previous.then_some(about.job)).await?;
        let run = found.choose(task, wanted.previous).filter(|_| follow || !found.newest_missing).filter(
            |(run, _)| !cx.ledger().hides_earlier_job(&cx.stamp.principal, &about.job.owner, run.key.uid),
        );
        if wanted.previous {
            // The run is named explicitly: the run before the newest may be on another node, and is the
            // newest one there.
            wanted.run = run.map(|(run, _)| run);
        }
        match run {
            Some((run, node)) if read.is_none_or(|read| run > read) => {
                let mut place = wanted.from.clone();
                broke_off = from_node(cx, tasks, node, run.key, &wanted, &mut place, out).await?;
                let last = place.as_ref().and_then(|place| place.run.parse().ok());
                // After a complete log, continue at the start of the next run's log. After a failure, request
                // the rest of the same log.
                if broke_off.is_none() {
                    read = Some(last.map_or(run, |last: RunId| last.max(run)));
                }
                if follow && place.is_some() {
                    wanted.from = place;
                    wanted.tail = None;
                }
                if !follow {
                    return broke_off.map_or(Ok(()), |why| Err(broken(&about, &why).into()));
                }
            }
            None if wanted.previous => {
                return Err(nothing_before(&about, &found.missing_nodes_suffix()).into());
            }
            None if !follow => {
                let record = cx.ledger().jobs.get(about.job).cloned();
                record.as_ref().map_or(Ok(()), |job| job.check_has_tasks(about.job))?;
                return Err(no_run(&about, &found, record.map_or(0, |job| job.count())).into());
            }
            _ => {}
        }
        // After the end of a log, a follower waits while the index is wanted, because the task may start on
        // another node.
        if !may_be_wanted(&cx.ledger(), task) {
            return match (read, broke_off) {
                (_, Some(why)) => Err(broken(&about, &why).into()),
                (Some(_), None) => Ok(()),
                (None, None) => Err(no_log(
                    &about,
                    &format!("has not run, or its log has expired{}", found.missing_nodes_suffix()),
                )
                .into()),
            };
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the task should run. The placer may know a job that this node's copy of the ledger does not have yet.
fn may_be_wanted(ledger: &Ledger, task: TaskKey) -> bool {
    match ledger.job_by_uid(task.uid) {
        Some((_, job)) => job.desired_indexes().any(|index| index == task.index),
        None => ledger.applied < task.uid.index,
    }
}

/// Streams a log from one node. Returns why the stream broke, or `None` if the whole log was sent.
async fn from_node(
    cx: &Context<'_>,
    tasks: &Tasks,
    node: NodeId,
    task: TaskKey,
    wanted: &Wanted,
    place: &mut Option<LogPosition>,
    out: &mut Out,
) -> Result<Option<String>, Stopped> {
    if node == cx.cell.me() {
        reader::stream(tasks, task, wanted, place, out).await?;
        return Ok(None);
    }
    let mut question = cx.forwarded.clone();
    question.to = ForwardTarget::Node;
    question.task = Some(task);
    question.run = wanted.run.map(|run| run.to_string());
    if let Some(calls::Logs { tail, from, .. }) = question.request.call.downcast_mut() {
        *tail = wanted.tail;
        *from = wanted.from.clone();
    }
    let name = cx.cell.name(node);
    let broken = |why: String| Ok(Some(format!("{name}: {why}")));
    let mut answer = match forward_to(cx.cell, node, &question).await {
        Ok(answer) => answer,
        Err(error) => return broken(error.to_string()),
    };
    loop {
        match answer.next().await {
            Ok(Some(reply)) => {
                advance(place, &reply);
                out.send(&reply).await?;
            }
            Ok(None) => return Ok(None),
            // The node had a log when it was queried, so the log was deleted since then.
            Err(ForwardError::Refused(refusal)) if refusal.code == ErrorCode::NotFound => return Ok(None),
            Err(ForwardError::Refused(refusal)) => return Err(refusal.into()),
            Err(error) => return broken(error.to_string()),
        }
    }
}

/// Moves the position to the end of a piece of log output.
fn advance(place: &mut Option<LogPosition>, reply: &Reply) {
    let Reply::Log { run, stream, offset, text, bytes, .. } = reply else { return };
    let length = if bytes.is_empty() { text.len() } else { bytes.len() };
    *place.get_or_insert_default().offset_in(run, *stream) = offset + length as u64;
}

fn no_log(about: &Index<'_>, why: &str) -> Refusal {
    let task = format!("{}/{}", about.job.name, about.index);
    let message = format!("no log of {task}: the task {why}");
    let hint = format!("covey why {task} says whether it runs, covey logs --previous {task} what ran before");
    Refusal { code: ErrorCode::NotFound, message, hint: Some(hint), cause: None }
}

/// The refusal for a task whose newest run has no log. `count` is the job's number of tasks.
fn no_run(about: &Index<'_>, found: &search::Found, count: u32) -> Refusal {
    if found.newest_missing {
        let hint = Some("a log stays on its node; `covey why` says what is wrong there".into());
        Refusal {
            hint,
            ..no_log(about, &format!("is on {}, which does not answer", found.missing.join(" or ")))
        }
    } else if about.index >= count {
        no_log(
            about,
            &format!("does not exist: the job has {}{}", task_count(count), found.missing_nodes_suffix()),
        )
    } else {
        no_log(about, &format!("has not run, or its log has expired{}", found.missing_nodes_suffix()))
    }
}

/// The refusal if no run before the newest one has a log.
fn nothing_before(about: &Index<'_>, but: &str) -> Refusal {
    let why = format!("has no earlier run, or its log has expired{but}");
    let hint = format!("covey logs {}/{} shows its current output", about.job.name, about.index);
    Refusal { hint: Some(hint), ..no_log(about, &why) }
}

fn broken(about: &Index<'_>, why: &str) -> Refusal {
    let message = format!("the log of {}/{} was interrupted: {why}", about.job.name, about.index);
    Refusal { code: ErrorCode::NotFound, message, hint: Some("repeat the command".into()), cause: None }
}

/// Handles another node's query for the runs of a task.
pub(crate) async fn runs(tasks: &Tasks, task: TaskKey, earlier: Option<JobKey>) -> PeerAnswer {
    let runs = reader::list_runs(tasks, task, earlier.clone()).await?;
    let newest = runs.newest.map(|run| run.to_string());
    let left = retained_files::newest(tasks, task, earlier).await.map(|run| run.to_string());
    Ok(PeerResponse::Runs(RunList { newest, runs: runs.all.iter().map(ToString::to_string).collect(), left }))
}

#[cfg(test)]
mod tests {
    use api::LogStream::{self, Stderr, Stdout};

    use super::*;

    #[test]
    fn a_follower_waits_for_a_job_that_is_newer_than_the_local_ledger() {
        let task = TaskKey { uid: model::ids::Uid { cell: 1, index: 7, part: 0 }, index: 0 };
        let mut ledger = Ledger::at_newest_level();
        for (applied, expected) in [(6, true), (7, false)] {
            ledger.applied = applied;
            assert_eq!(may_be_wanted(&ledger, task), expected);
        }
    }

    #[test]
    fn a_reader_goes_on_behind_what_it_was_sent() {
        let mut place = None;
        let mut sent = |run: &str, stream: LogStream, offset, text: &str, bytes: &[u8]| {
            let run = run.to_string();
            let text = text.to_string();
            let bytes = bytes.to_vec();
            advance(
                &mut place,
                &Reply::Log { run, stream, offset, text, bytes, lost: 0, time_ms: None, version: None },
            );
            place.clone()
        };
        let at = |run: &str, stdout, stderr| Some(LogPosition { run: run.into(), stdout, stderr });
        assert_eq!(sent("a", Stdout, 10, "abc", &[]), at("a", 13, 0));
        // The length counts the raw bytes: the text form of invalid UTF-8 has another length.
        assert_eq!(sent("a", Stderr, 0, "\u{fffd}", &[0xff]), at("a", 13, 1));
        assert_eq!(sent("b", Stderr, 0, "x", &[]), at("b", 0, 1));
        advance(&mut place, &Reply::End);
        assert_eq!(place, at("b", 0, 1));
    }
}
