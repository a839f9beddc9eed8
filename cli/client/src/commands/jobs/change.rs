//! Verbs that change jobs without their definition: stop, start, restart, scale, rollback, rm.

mod outcomes;
mod removal;

use std::{collections::BTreeMap, time::Instant};

use api::{
    JobName, calls,
    documents::{
        change::{Changed, StoppedHere, Submitted},
        job::{JobState, JobSummary},
    },
};
use ledger::{UpdateVerb, replicas};
use model::{
    error::Refusal,
    ids::base_name,
    job::{Job, Kind},
    task::State,
};
use serde_json::{Value, json};

use super::{
    goal::{Goal, time_left},
    targets::{Item, Resolved, Source, resolve},
};
use crate::{
    args::{
        jobs::{
            select::{Restart, Scale, Start, Stop},
            targets::Name,
            update::Rollback,
            wait_options::WaitOptions,
        },
        values::names::Target,
    },
    commands::{
        jobs::run::{print_notes, report},
        operations::Begun,
        waiting::limited,
    },
    failure::Failure,
    jobfile,
    output::{self, counted, printable},
    question::confirm,
    session::Session,
};

pub(crate) use self::{outcomes::Outcomes, removal::remove};

/// What happens to the job's volumes, as the end of a sentence.
fn about_volumes(done: &Changed) -> &'static str {
    if done.keeps_volumes { "; its volumes are kept (`covey volume ls` lists them)" } else { "" }
}

pub(crate) async fn stop(args: Stop, session: &Session) -> Result<(), Failure> {
    if args.here {
        let Some(late) = limited(args.wait.timeout, stop_here(&args.targets.names, session)).await? else {
            return Ok(());
        };
        let hint = "`covey task ls` shows the tasks".to_owned();
        return Err(Failure::Unsettled { message: format!("the tasks did not stop {late}"), hint });
    }
    let mut resolved = resolve(&args.targets, session).await?;
    // Stopping a stack twice is no error, just as for a job.
    resolved.narrow("is active", |item| item.source != Source::Selector || !item.has_ended())?;
    let mut outcomes = Outcomes::new(&resolved, session);
    let describe = |target: &Target, done: &Changed| {
        let state = if done.changed { "stopping" } else { "already stopped" };
        format!("{target} is {state}{}", about_volumes(done))
    };
    let mut begun = Vec::new();
    for stack in &resolved.stacks {
        let done = session.read(calls::StopStack { stack: stack.clone() }).await?;
        begun.push(Begun { owner: stack.owner.clone(), id: done.operation, what: "the stop" });
        outcomes.add_all(done.jobs, describe)?;
    }
    for target in resolved.outside_of_stacks() {
        let response =
            session.ask(calls::Stop { job: target.job.clone(), index: target.index, prune: false }).await;
        outcomes.add(target, response, |done: &Changed| describe(target, done))?;
    }
    // Until the last stage has begun, the cell refuses to start the stack again.
    let began = Instant::now();
    let remaining = || args.wait.timeout.map(|timeout| time_left(timeout, began.elapsed()));
    for stop in begun {
        stop.watch(remaining(), |it| !it.has_stages_left, session).await?;
    }
    outcomes.finish(Goal::Stopped, WaitOptions { timeout: remaining(), ..args.wait }).await
}

/// Stops only the copies on this node. The node may be cut off, so the name is not looked up in the cell.
async fn stop_here(names: &[Name], session: &Session) -> Result<(), Failure> {
    let target = match names {
        [Name::Job(target)] => target.clone(),
        [Name::JobOrStack(job)] => Target { job: job.clone(), index: None },
        _ => return Err(Failure::Arguments("--here takes exactly one job or task".to_owned())),
    };
    if !session.is_local() {
        return Err(Failure::local_only("`covey stop --here` stops tasks on the node on which it runs"));
    }
    let call = calls::StopHere { job: target.job.clone(), index: target.index };
    let json = session.out.is_json();
    let progress = |what: &str, done, total| {
        if !json {
            say!("covey: {}: {done} of {total}", printable(what));
        }
    };
    let done = session.ask_with_progress(call, progress).await?;
    session.out.print(&done, |done: &StoppedHere| {
        let node = printable(&done.node);
        format!(
            "{target} is stopped on {node}\nthe job is unchanged: it can start on {node} again when a placer is available"
        )
    })
}

pub(crate) async fn restart(args: Restart, session: &Session) -> Result<(), Failure> {
    if args.failed {
        return rerun_failed(args, session).await;
    }
    let mut resolved = resolve(&args.targets, session).await?;
    // A schedule has no tasks of its own.
    let mut schedules = Vec::new();
    for item in &resolved.items {
        if matches!(item.source, Source::File | Source::Selector)
            && !item.has_ended()
            && is_kind(item, Kind::Batch)
        {
            let details = session.read(calls::ShowJob { job: item.target.job.clone() }).await?;
            schedules.extend(details.schedule.map(|_| item.target.clone()));
        }
    }
    resolved.narrow("has tasks to restart", |item| !item.has_ended() && !schedules.contains(&item.target))?;
    let mut outcomes = Outcomes::new(&resolved, session);
    for stack in &resolved.stacks {
        let done = session.read(calls::RestartStack { stack: stack.clone() }).await?;
        outcomes.add_all(done.jobs, |target, _| format!("{target} is restarting"))?;
    }
    for target in resolved.outside_of_stacks() {
        let response = session.ask(calls::Restart { job: target.job.clone(), index: target.index }).await;
        outcomes.add(target, response, |_: &Changed| format!("{target} is restarting"))?;
    }
    outcomes.finish(Goal::Ready, args.wait).await
}

pub(crate) async fn scale(args: Scale, session: &Session) -> Result<(), Failure> {
    let (targets, count) = args.split().map_err(Failure::Arguments)?;
    let mut resolved = resolve(&targets, session).await?;
    // Scaling a stack must not multiply its migrations and scheduled jobs.
    resolved.narrow("can be scaled", |item| match item.source {
        _ if item.has_ended() => false,
        Source::Stack(_) => is_kind(item, Kind::Service),
        _ => !is_kind(item, Kind::System),
    })?;
    let Some(count) = count else { return unpin(resolved, args, session).await };
    skip_jobs_with_data(&mut resolved, count, session).await?;
    let confirmed = review_volumes(&resolved, count, args.yes, session).await?;
    let tasks = counted(count, "task");
    let mut outcomes = Outcomes::new(&resolved, session);
    for target in resolved.targets() {
        let shared_writes = args.yes || confirmed.contains(&target.to_string());
        let response =
            session.ask(calls::Scale { job: target.job.clone(), count, read: None, shared_writes }).await;
        outcomes.add(target, response, |done: &Changed| match done.changed {
            _ if done.pinned => {
                format!("{target} is pinned at {tasks}; `covey scale {target} auto` resumes autoscaling")
            }
            true => format!("{target} is scaled to {tasks}"),
            false => format!("{target} already has {tasks}"),
        })?;
    }
    let wait = outcomes.follow_releases(args.wait).await?;
    outcomes.finish(Goal::Ready, wait).await
}

/// Runs `covey scale … auto`. A job with a fixed count is an error only if the user has named it.
async fn unpin(mut resolved: Resolved, args: Scale, session: &Session) -> Result<(), Failure> {
    let mut fixed = Vec::new();
    for item in &resolved.items {
        if matches!(item.source, Source::Name) {
            continue;
        }
        let details = session.read(calls::ShowJob { job: item.target.job.clone() }).await?;
        if !details.document["count"].is_object() {
            fixed.push(item.target.clone());
        }
    }
    resolved.narrow("can scale automatically", |item| !fixed.contains(&item.target))?;
    let mut outcomes = Outcomes::new(&resolved, session);
    for target in resolved.targets() {
        let response = session.ask(calls::UnpinCount { job: target.job.clone(), read: None }).await;
        outcomes.add(target, response, |done: &Changed| match done.changed {
            true => format!("{target} scales with its load again"),
            false => format!("{target} already scales with its load"),
        })?;
    }
    let wait = outcomes.follow_releases(args.wait).await?;
    outcomes.finish(Goal::Ready, wait).await
}

/// Leaves out the jobs of stacks and selectors that keep data. A new task of a database would start with an empty
/// volume, and still receive a share of the connections.
async fn skip_jobs_with_data(resolved: &mut Resolved, count: u32, session: &Session) -> Result<(), Failure> {
    let mut skipped = Vec::new();
    for item in &resolved.items {
        let is_unchanged = item.summary.as_ref().is_some_and(|job| job.count == count);
        if is_unchanged || matches!(item.source, Source::Name | Source::File) {
            continue;
        }
        let name = item.target.to_string();
        let details = session.read(calls::ShowJob { job: item.target.job.clone() }).await?;
        if keeps_data(details.document, &name)? {
            let name = printable(&name);
            say!(
                "note: skipping {name}, which keeps data in a volume; `covey scale {name} {count}` scales it anyway"
            );
            skipped.push(item.target.clone());
        }
    }
    resolved.narrow("can be scaled unless you name it", |item| !skipped.contains(&item.target))
}

/// Tells the user what a second task means for the data of each job. Returns the jobs for which they have confirmed that several
/// tasks may write to one volume.
async fn review_volumes(
    resolved: &Resolved,
    count: u32,
    yes: bool,
    session: &Session,
) -> Result<Vec<String>, Failure> {
    let mut confirmed = Vec::new();
    if count < 2 {
        return Ok(confirmed);
    }
    for target in resolved.targets() {
        // The request to scale reports any error.
        let details = session.try_read(calls::ShowJob { job: target.job.clone() }).await;
        let Some(details) = details.filter(|details| details.job.count <= 1) else { continue };
        let Ok(job) = Job::from_document(&details.document) else { continue };
        let origin = details.versions.last().and_then(|version| version.origin.as_ref());
        let name = target.to_string();
        if let Some(warning) = replicas::second_writer_warning(&job, origin).filter(|_| !yes) {
            confirm_second_writer(&warning)?;
            confirmed.push(name);
        } else if !replicas::share_volumes(&job, origin)
            && details.job.count == 1
            && keeps_data(details.document, &name).unwrap_or(false)
        {
            say!(
                "warning: each task of {} has its own volumes; the tasks do not share their data",
                printable(&name)
            );
        }
    }
    Ok(confirmed)
}

pub(super) fn confirm_second_writer(warning: &Refusal) -> Result<(), Failure> {
    say!("warning: {}", printable(&warning.message));
    confirm("Is the program safe with several writers?")
}

fn keeps_data(document: Value, name: &str) -> Result<bool, Failure> {
    let job = jobfile::from_document(document, name, &[])?.job;
    Ok(job.templates().any(|task| task.container.kept_volumes().next().is_some()))
}

fn is_kind(item: &Item, kind: Kind) -> bool {
    item.summary.as_ref().is_some_and(|job: &JobSummary| job.kind.is(kind))
}

// `covey restart --failed`.

async fn rerun_failed(args: Restart, session: &Session) -> Result<(), Failure> {
    let mut resolved = resolve(&args.targets, session).await?;
    resolved.narrow("is a batch job", |item| is_kind(item, Kind::Batch))?;
    let mut outcomes = Outcomes::new(&resolved, session);
    for target in resolved.targets() {
        let response = rerun(target, session).await;
        outcomes.add(target, response, |done: &Changed| match done.changed {
            true => format!("{target} is running its failed tasks again"),
            false => format!("{target} has no failed tasks"),
        })?;
    }
    outcomes.finish(Goal::Ready, args.wait).await
}

/// Returns the response to the last restart.
async fn rerun(target: &Target, session: &Session) -> Result<Value, Failure> {
    let restart = |index| calls::Restart { job: target.job.clone(), index };
    let details = session.read(calls::ShowJob { job: target.job.clone() }).await?;
    if !details.job.kind.is(Kind::Batch) {
        return Err(Failure::Arguments(format!("--failed needs a batch job, and {} is not one", target.job)));
    }
    // A job of which only a summary is left lists no tasks. The agent then explains why it cannot run again.
    if details.job.state.is(JobState::Failed) && (target.index.is_none() || details.tasks.is_empty()) {
        // Nothing runs any more, and a restart skips the tasks that have succeeded.
        return session.ask(restart(target.index)).await;
    }
    let mut done = json!({"name": details.job.name, "owner": details.job.owner, "changed": false});
    for task in &details.tasks {
        if task.state.is(State::Failed)
            && !task.stopped
            && target.index.is_none_or(|index| index == task.index)
        {
            done = session.ask(restart(Some(task.index))).await?;
        }
    }
    Ok(done)
}

// `covey start`.

pub(crate) async fn start(args: Start, session: &Session) -> Result<(), Failure> {
    let mut resolved = resolve(&args.targets, session).await?;
    for item in resolved.items.iter().filter(|item| stays_pruned(item)) {
        let name = printable(&item.target.to_string()).into_owned();
        say!(
            "note: {name} stays stopped, because it is no longer part of its stack or configuration; `covey start {name}` starts it"
        );
    }
    resolved.items.retain(|item| !stays_pruned(item));
    // A migration that has completed does not run again with its stack.
    resolved.narrow("can be started", |item| {
        let name = item.target.job.name.as_str();
        base_name(name) == name && (is_stopped_job(item) || !item.has_ended())
    })?;
    let mut outcomes = Outcomes::new(&resolved, session);
    for stack in &resolved.stacks {
        outcomes.add_all(session.read(calls::StartStack { stack: stack.clone() }).await?.jobs, describe)?;
    }
    let mut by_owner = BTreeMap::<Option<String>, Vec<String>>::new();
    for target in resolved.outside_of_stacks() {
        let Some(index) = target.index else {
            by_owner.entry(target.job.owner.clone()).or_default().push(target.job.name.clone());
            continue;
        };
        let response = session.ask(calls::Start { job: target.job.clone(), index }).await;
        outcomes.add(target, response, |done: &Changed| describe(target, done))?;
    }
    // An owner's jobs are started in one request, so that the cell orders them by their dependencies.
    for (owner, names) in by_owner {
        outcomes.add_all(session.read(calls::StartAll { names, owner }).await?.items, describe)?;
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

fn describe(target: &Target, done: &Changed) -> String {
    match (done.changed, done.scheduled) {
        (false, _) => format!("{target} is already started"),
        (true, true) => format!("{target} runs on its schedule again"),
        (true, false) => format!("{target} is starting"),
    }
}

pub(crate) async fn rollback(args: Rollback, session: &Session) -> Result<(), Failure> {
    let (targets, to) = args.split().map_err(Failure::Arguments)?;
    let mut resolved = resolve(&targets, session).await?;
    resolved.narrow("is active", |item| !item.has_ended() || matches!(item.source, Source::Stack(_)))?;
    let separate = || resolved.items.iter().filter(|item| !matches!(item.source, Source::Stack(_)));
    if to.is_some() && separate().count() + resolved.stacks.len() > 1 {
        let message = "each job and stack has its own numbers: name only one, or leave out the number";
        return Err(Failure::Arguments(message.to_owned()));
    }
    let mut outcomes = Outcomes::new(&resolved, session);
    for stack in &resolved.stacks {
        roll_back_stack(stack, to, &mut outcomes, session).await?;
    }
    for target in separate().map(|item| &item.target) {
        let call = calls::ControlUpdate { job: target.job.clone(), verb: UpdateVerb::Rollback { to } };
        outcomes.add(target, session.ask(call).await, |done: &Changed| {
            let state = if done.changed { "is rolling back to" } else { "already has" };
            format!("{target} {state} {}", output::version(done.version.unwrap_or_default()))
        })?;
    }
    let waiting =
        if resolved.stacks.is_empty() { args.wait } else { outcomes.follow_releases(args.wait).await? };
    outcomes.finish(Goal::Ready, waiting).await
}

async fn roll_back_stack(
    stack: &JobName,
    release: Option<u64>,
    outcomes: &mut Outcomes<'_>,
    session: &Session,
) -> Result<(), Failure> {
    let done = session.read(calls::RollBackStack { stack: stack.clone(), release }).await?;
    print_notes(&done.notes);
    if !done.jobs.iter().any(|job| job.changed) {
        say!("note: the jobs of {} already match that release", printable(&stack.to_string()));
    }
    for job in done.jobs.into_iter().filter(|job| job.changed) {
        let target =
            Target { job: JobName { owner: stack.owner.clone(), name: job.name.clone() }, index: None };
        let document = json!(Submitted { release: done.release.clone(), ..job });
        outcomes.add(&target, Ok(document), |done: &Submitted| report(&target.to_string(), done))?;
    }
    Ok(())
}
