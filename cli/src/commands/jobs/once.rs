//! `covey run IMAGE`: a job whose one task runs once. Its output is shown, and the job is removed when it has ended.

use std::{collections::BTreeSet, future::pending, pin::pin, time::Duration};

use api::{
    calls,
    documents::{
        Single,
        change::Submitted,
        job::{JobDetails, JobState},
        task::Task,
    },
};
use model::{
    error::ErrorCode,
    obstacle::format_amount,
    resources::MEMORY,
    task::{Cause, State},
};
use serde_json::{Value, json};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::sleep,
};

use super::run::print_notes;
use crate::{
    args,
    commands::tasks::logs::{Collected, LogOptions, print_log},
    document,
    failure::Failure,
    jobfile,
    output::{self, Output, describe_exit, printable},
    session::{Session, random_bits},
    values::names::TaskName,
};

/// How often to check whether the task has started.
const START_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum length of the image's name in the name of the job.
const MAX_IMAGE_NAME: usize = 40;

/// Runs the task and exits with its exit code.
pub(crate) async fn once(args: args::Run, session: &Session) -> Result<(), Failure> {
    if args.create || args.wait || args.count.is_some() {
        let message = "--create, --wait and --count apply to job files, not to an image that runs once";
        return Err(Failure::Arguments(message.into()));
    }
    if args.prune || args.compose.is_set() {
        let message = "--prune, --stack, --profile and --env-file do not apply to an image that runs once";
        return Err(Failure::Arguments(message.into()));
    }
    let [source] = args.sources.as_slice() else {
        return Err(Failure::Arguments("a command runs in one image: covey run IMAGE -- CMD".to_owned()));
    };
    let name = job_name(source, u32::from_be_bytes(random_bits()?[..4].try_into().unwrap_or_default()));
    let job = jobfile::from_document(one_task(&name, source, &args.command), source, &args.set)?;
    if job.job.count != 1 {
        return Err(Failure::Arguments("an image runs as one task; write a job file for more".into()));
    }
    let args::Run { owner, again, force, .. } = args;
    if args.dry_run {
        let call = calls::DiffJobs { documents: vec![job.document.into()], owner, keep_images: false };
        return session.show(call, output::diff).await;
    }
    let task = TaskName { job: api::JobName { owner: owner.clone(), name: job.job.name }, index: 0 };
    // Install the handlers before creating the job, so that it is always removed.
    let mut signals = Signals::new()?;
    let call = calls::Run {
        document: job.document.into(),
        owner,
        create: true,
        read: None,
        keep_images: false,
        keep_origin: false,
        again,
        force,
    };
    let done = session.ask(call).await?;
    // The job exists now, so an unreadable response must not keep it from being followed and removed.
    print_notes(&document::read::<Submitted>(&done).unwrap_or_default().notes);
    let log = Collected::default();
    let ended = match follow_until_exit(&task, &log, &mut signals, session).await {
        Ok(()) => result(&task, log, session).await,
        // After a signal the task may not have ended. The document has its output so far.
        Err(signal @ Failure::CommandExited(_)) if session.out.is_json() => {
            let mut document = json!({"job": task.job.name, "index": task.index});
            log.add_to(&mut document, "log");
            session.out.print_json(&document).and(Err(signal))
        }
        Err(why) => Err(why),
    };
    if let Err(why) = remove(&task, session).await {
        let name = &task.job;
        say!(
            "covey: the job {name} was not removed: {why}\n  hint: `covey stop {name}`, then `covey rm {name}`"
        );
    }
    ended
}

/// The name of a job for an image: `run-alpine-0a1b2c3d`.
fn job_name(image: &str, number: u32) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    let name = last.split([':', '@']).next().unwrap_or(last).to_ascii_lowercase();
    let name: String =
        name.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').take(MAX_IMAGE_NAME).collect();
    format!("run-{}-{number:08x}", name.trim_matches('-'))
}

fn one_task(name: &str, image: &str, command: &[String]) -> Value {
    let mut document = json!({"name": name, "kind": "batch", "retries": 0, "task": {"image": image}});
    if !command.is_empty() {
        // Escape `$`, so that variables reach the program instead of being expanded by covey.
        let words: Vec<String> = command.iter().map(|word| word.replace('$', "$$")).collect();
        document["task"]["command"] = json!(words);
    }
    document
}

/// Prints the output until the task has ended; with `--json`, collects it in `log`. The first signal stops the task, the second one
/// ends the command at once.
async fn follow_until_exit(
    task: &TaskName,
    log: &Collected,
    signals: &mut Signals,
    session: &Session,
) -> Result<(), Failure> {
    let options =
        LogOptions { follow: true, previous: false, tail: None, since_ms: None, collected: Some(log) };
    let mut output = pin!(print_log(task.clone(), options, false, session));
    let mut start = pin!(async {
        until_started(task, session).await?;
        pending::<Result<(), Failure>>().await
    });
    let mut stopped_by = None;
    let logged = loop {
        tokio::select! {
            biased;
            number = signals.next() => {
                if stopped_by.is_some() {
                    return Err(Failure::CommandExited(128 + number));
                }
                stopped_by = Some(number);
                stop(task, session).await?;
            }
            ended = &mut output => break ended,
            failed = &mut start, if stopped_by.is_none() => failed?,
        }
    };
    if let Some(number) = stopped_by {
        return Err(Failure::CommandExited(128 + number));
    }
    match logged {
        // The task never started, and its state will give the reason.
        Err(Failure::Refused(refusal)) if refusal.code == ErrorCode::NotFound => Ok(()),
        other => other,
    }
}

/// Exits with the task's exit code. With `--json`, first prints the task and its log.
async fn result(task: &TaskName, log: Collected, session: &Session) -> Result<(), Failure> {
    let call = calls::ShowTask { job: task.job.clone(), index: task.index };
    let mut document = session.ask(call).await?;
    let code = exit_code(&document::read::<Single<Task>>(&document)?.document, &session.out)?;
    if session.out.is_json() {
        log.add_to(&mut document, "log");
        session.out.print_json(&document)?;
    }
    if code == 0 { Ok(()) } else { Err(Failure::CommandExited(code)) }
}

/// The task's exit code, by the convention of shells.
fn exit_code(task: &Task, out: &Output) -> Result<u8, Failure> {
    let exit = task.exit.as_ref();
    let code = exit.and_then(|exit| exit.code.or(exit.signal.map(|signal| 128 + signal)));
    let Some(code) = code else {
        let reason = task.reason.as_deref().unwrap_or("it ended without an exit code");
        let hint = "`covey events` shows what has happened".to_owned();
        return Err(Failure::Unsettled { message: printable(reason).into_owned(), hint });
    };
    if let Some(how) =
        describe_exit(exit).filter(|_| !out.is_json() && !exit.is_some_and(|e| e.cause.is(Cause::Exited)))
    {
        say!("covey: the task was {how}");
        let limit = task.limit.get(MEMORY);
        if limit > 0 && exit.is_some_and(|exit| exit.cause.is(Cause::OomLimit)) {
            let higher = format_amount(MEMORY, limit.saturating_mul(2));
            say!(
                "  hint: its limit was {}; raise it with `--set task.memory.max={higher}`",
                format_amount(MEMORY, limit)
            );
        }
    }
    Ok(u8::try_from(code).unwrap_or(255))
}

/// Waits until the task is running, and reports what it is waiting for.
///
/// # Errors
/// Fails if no node can run the task unless something changes.
async fn until_started(task: &TaskName, session: &Session) -> Result<(), Failure> {
    let mut said = BTreeSet::new();
    loop {
        sleep(START_INTERVAL).await;
        let call = calls::ShowJob { job: task.job.clone() };
        // Ignore errors here. If the job no longer exists, following its log detects that.
        let Ok(document) = session.ask(call).await else { continue };
        let details: JobDetails = document::read(&document)?;
        let Some(now) = details.tasks.first() else { continue };
        if !now.state.is(State::Pending) && !now.state.is(State::Starting) {
            return Ok(());
        }
        let Some(reason) = now.reason.as_ref().filter(|reason| !reason.is_empty()) else { continue };
        let reason = printable(reason).into_owned();
        if details.job.state.is(JobState::Blocked) {
            let message = format!("no node can run it: {reason}");
            let hint =
                "`--set KEY=VALUE` changes what it needs, for example --set task.memory=64MiB".to_owned();
            return Err(Failure::Unsettled { message, hint });
        }
        if said.insert(reason.clone()) {
            say!("covey: waiting: {reason}");
        }
    }
}

async fn stop(task: &TaskName, session: &Session) -> Result<(), Failure> {
    let call = calls::Stop { job: task.job.clone(), index: None };
    session.ask(call).await.map(drop)
}

async fn remove(task: &TaskName, session: &Session) -> Result<(), Failure> {
    // Does nothing if the job has ended.
    stop(task, session).await?;
    session.ask(calls::DeleteJob { job: task.job.clone() }).await.map(drop)
}

/// The signals that end a command.
struct Signals([(u8, Signal); 3]);

impl Signals {
    fn new() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(Failure::system("handle signals"));
        Ok(Signals([
            (1, listen(SignalKind::hangup())?),
            (2, listen(SignalKind::interrupt())?),
            (15, listen(SignalKind::terminate())?),
        ]))
    }

    /// The number of the next signal.
    async fn next(&mut self) -> u8 {
        let [hangup, interrupt, terminate] = &mut self.0;
        tokio::select! {
            // A signal carries no data.
            _ = hangup.1.recv() => hangup.0,
            // A signal carries no data.
            _ = interrupt.1.recv() => interrupt.0,
            // A signal carries no data.
            _ = terminate.1.recv() => terminate.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_is_named_after_the_image() {
        let name = |image| job_name(image, 0xa1b2);
        assert_eq!(name("alpine:3"), "run-alpine-0000a1b2");
        assert_eq!(name("ghcr.io/ann/My_Tool.x@sha256:0f"), "run-mytoolx-0000a1b2");
        assert_eq!(name(&"a".repeat(500)).len(), 4 + MAX_IMAGE_NAME + 9);
    }

    #[test]
    fn the_command_reaches_the_program_unchanged() {
        let document = one_task("run-a", "a", &["sh".into(), "-c".into(), "echo $HOME ${X} $$".into()]);
        let expanded = model::job::expand::expand(
            document["task"]["command"][2].as_str().unwrap_or_default(),
            &Default::default(),
        );
        assert_eq!(expanded.as_deref(), Ok("echo $HOME ${X} $$"));
    }
}
