//! `covey run IMAGE`: a job whose one task runs once. Its output is shown, and the job is removed when it has ended.
//! With `-d`, the job is a service that stays.

mod definition;
pub(super) mod service;
pub(crate) mod shell;

use std::{collections::BTreeSet, env, future::pending, pin::pin, time::Duration};

use api::{
    JobName, calls,
    documents::{
        Single,
        change::{Submitted, SubmittedAll},
        images::ImagePorts,
        job::{JobDetails, JobState},
        task::Task,
    },
};
use model::{
    error::ErrorCode,
    job::expand::expand,
    obstacle::format_amount,
    resources::MEMORY,
    task::{Cause, State},
};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::definition::Surroundings;
use super::{
    run::{print_notes, report},
    wait,
};
use crate::{
    args::{self, values::names::TaskName},
    commands::{
        signals::Signals,
        tasks::{
            attach::exec::{TaskCommand, run_in_task},
            logs::{Collected, LogOptions, print_log},
        },
    },
    document,
    failure::Failure,
    jobfile::{self, DocumentOverride, JobFile},
    os::{self, Input},
    output::{self, Output, describe_exit, printable},
    session::{Session, random_bits},
};

/// How often to check whether the task has started.
const START_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the task and exits with its exit code, or starts a service.
pub(crate) async fn once(mut args: args::Run, session: &Session) -> Result<(), Failure> {
    if let Some(found) = service::find(&args)? {
        return Box::pin(service::run(args, found, session)).await;
    }
    read_env_files(&mut args)?;
    check_options(&args, session)?;
    let file = define(&args, session)?;
    let owner = args.owner.clone();
    let task = TaskName { job: JobName { owner: owner.clone(), name: file.job.name.clone() }, index: 0 };
    if definition::fixed_name(&args).is_some() {
        check_name_is_free(&task.job, session).await?;
    }
    if args.dry_run {
        return session.show(calls::DiffJobs::new(vec![file.document.into()], owner), output::diff).await;
    }
    if args.image.volume.iter().any(|mount| mount.is_named()) {
        say!("note: named volumes belong to the job {}; a job with another name gets its own", task.job);
    }
    if args.detach {
        return detach(&args, file, task.job, session).await;
    }
    run_and_remove(&args, file, session).await
}

/// Creates the job, follows its task to the end, and removes the job.
async fn run_and_remove(args: &args::Run, mut file: JobFile, session: &Session) -> Result<(), Failure> {
    let task = TaskName { job: JobName { owner: args.owner.clone(), name: file.job.name.clone() }, index: 0 };
    let has_input = args.image.interactive || args.image.tty || is_input_redirected();
    let mut command = None;
    if has_input && session.out.is_json() {
        say!("note: with --json, standard input is not passed to the task");
    } else if has_input {
        let words = take_command(&mut file, session).await?;
        command = Some(TaskCommand { command: words, tty: args.image.tty, ..TaskCommand::default() });
    }
    // Install the handlers before creating the job, so that it is always removed.
    let mut signals = Signals::new()?;
    let interrupted_by = create(submission(args, file.document), &task.job, &mut signals, session).await?;
    let ended = match (interrupted_by, command) {
        (Some(number), _) => interrupted(&task, Collected::default(), 128 + number, session),
        (None, Some(command)) => run_attached(&task, command, &mut signals, session).await,
        (None, None) => run_logged(&task, &mut signals, session).await,
    };
    remove_or_warn(&task, session).await;
    ended
}

/// Turns the lines of each `--env-file` into `-e` options. As in `docker run`, quotes are part of the value.
fn read_env_files(args: &mut args::Run) -> Result<(), Failure> {
    let mut variables = Vec::new();
    for path in std::mem::take(&mut args.compose.env_file) {
        let unreadable = |source| jobfile::JobFileError::Read { file: path.display().to_string(), source };
        let text = std::fs::read_to_string(&path).map_err(unreadable)?;
        let lines =
            text.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with('#'));
        variables.extend(lines.map(String::from));
    }
    args.image.env.splice(..0, variables);
    Ok(())
}

fn check_options(args: &args::Run, session: &Session) -> Result<(), Failure> {
    let message = if args.prune || args.compose.is_set() || !args.file.is_empty() {
        "--file, --prune, --stack and --profile do not apply to an image"
    } else if args.image.pull.is_some() || !args.image.env_from_file.is_empty() {
        "--pull and --env-from-file are for a service; for an image, use `covey image pull` and --env-file"
    } else if args.detach {
        return Ok(());
    } else if args.create || args.waiting.wait || args.count.is_some() {
        "--create, --wait and --count apply to job files and to -d, not to an image that runs once"
    } else if session.out.is_json() && (args.image.interactive || args.image.tty) {
        "-i and -t pass on the command's own output, so they cannot be combined with --json"
    } else {
        return Ok(());
    };
    Err(Failure::Arguments(message.into()))
}

fn define(args: &args::Run, session: &Session) -> Result<JobFile, Failure> {
    let [image] = args.sources.as_slice() else {
        return Err(Failure::Arguments("a command runs in one image: covey run IMAGE -- CMD".to_owned()));
    };
    let around = surroundings(args, session)?;
    let mut sets = args.set.clone();
    sets.extend(args.count.map(DocumentOverride::count));
    let file = jobfile::from_document(definition::document(args, image, &around)?, image, &sets)?;
    if (file.job.count != 1 || file.job.scaling.is_some()) && !args.detach {
        return Err(Failure::Arguments("an image runs as one task; write a job file for more".into()));
    }
    Ok(file)
}

fn surroundings(args: &args::Run, session: &Session) -> Result<Surroundings, Failure> {
    let passed_on = args.image.env.iter().filter(|variable| !variable.contains('='));
    Ok(Surroundings {
        variables: passed_on.filter_map(|name| Some((name.clone(), env::var(name).ok()?))).collect(),
        directory: env::current_dir().ok().filter(|_| session.is_local()),
        random: u32::from_be_bytes(random_bits()?[..4].try_into().unwrap_or_default()),
    })
}

/// The cell would replace a job that has ended, and its definition would be lost.
async fn check_name_is_free(job: &JobName, session: &Session) -> Result<(), Failure> {
    match session.ask(calls::ShowJob { job: job.clone() }).await {
        Err(why) if why.is_not_found() => Ok(()),
        Err(why) => Err(why),
        Ok(_) => {
            let hint = format!("choose another --name, or run `covey rm --force {job}`");
            Err(Failure::conflict(format!("the job {job} already exists"), &hint))
        }
    }
}

fn submission(args: &args::Run, document: Value) -> calls::RunAll {
    let one = calls::RunAll::one(document.into(), args.owner.clone(), None);
    calls::RunAll { again: args.again, force: args.force, ..one }
}

/// Creates the job, and prints its name for scripts.
async fn detach(args: &args::Run, file: JobFile, name: JobName, session: &Session) -> Result<(), Failure> {
    let submitted = session.read(submission(args, file.document)).await?.into_only_job();
    print_notes(&submitted.notes);
    if args.image.rm {
        say!("note: with -d, the job stays until you remove it with `covey rm --force {name}`");
    }
    if !args.waiting.wait {
        note_chosen_ports(&submitted);
        return session.out.print_either(&json!(submitted), &name.to_string());
    }
    session.out.print_unless_json(&report(&name.name, &submitted))?;
    let target = wait::Target::of(&file.job, name, submitted.version);
    wait::until_settled([target], args.waiting.timeout, session).await
}

fn note_chosen_ports(submitted: &Submitted) {
    for port in &submitted.chosen_ports {
        say!("note: the job publishes {}", printable(port));
    }
}

/// Creates the job, and returns the signal that has arrived meanwhile, if any. The first signal does not cancel the
/// request, because the cell could still create the job afterwards.
async fn create(
    call: calls::RunAll,
    job: &JobName,
    signals: &mut Signals,
    session: &Session,
) -> Result<Option<u8>, Failure> {
    let mut request = pin!(session.ask(call));
    let mut interrupted_by = None;
    let done = loop {
        tokio::select! {
            done = &mut request => break done?,
            number = signals.next() => {
                if interrupted_by.replace(number).is_some() {
                    let goes_on = format!("the cell may still create the job {job}");
                    let hint = format!("`covey rm --force {job}` removes it");
                    return Err(Failure::Interrupted { goes_on, hint });
                }
                say!("covey: removing the job as soon as the cell responds; press Ctrl-C again to quit now");
            }
        }
    };
    // The job exists now, so an unreadable response must not keep it from being followed and removed.
    let submitted = document::read::<SubmittedAll>(&done).unwrap_or_default().into_only_job();
    print_notes(&submitted.notes);
    note_chosen_ports(&submitted);
    Ok(interrupted_by)
}

async fn run_attached(
    task: &TaskName,
    command: TaskCommand,
    signals: &mut Signals,
    session: &Session,
) -> Result<(), Failure> {
    until_running(task, signals, session).await?;
    run_in_task(task.clone(), command, session).await
}

async fn until_running(task: &TaskName, signals: &mut Signals, session: &Session) -> Result<(), Failure> {
    tokio::select! {
        biased;
        number = signals.next() => return Err(Failure::CommandExited(128 + number)),
        started = until_started(task, session) => started?,
    }
    let now = session.read(calls::ShowTask { job: task.job.clone(), index: task.index }).await?.document;
    if !now.state.is(State::Running) {
        let reason = now.reason.unwrap_or_else(|| "the task ended before the command started".to_owned());
        return Err(Failure::new(ErrorCode::Failed, reason, None));
    }
    Ok(())
}

async fn run_logged(task: &TaskName, signals: &mut Signals, session: &Session) -> Result<(), Failure> {
    let log = Collected::default();
    match follow_until_exit(task, &log, signals, session).await {
        Ok(()) => result(task, log, session).await,
        Err(Failure::CommandExited(code)) => interrupted(task, log, code, session),
        Err(why) => Err(why),
    }
}

/// Exits with `code` after a signal. The task may not have ended, so the JSON document has only its output so far.
fn interrupted(task: &TaskName, log: Collected, code: u8, session: &Session) -> Result<(), Failure> {
    if session.out.is_json() {
        let mut document = json!({"job": task.job.name, "index": task.index});
        log.add_to(&mut document, "log");
        session.out.print_json(&document)?;
    }
    Err(Failure::CommandExited(code))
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
                // A program that ignores SIGTERM runs until its grace period ends.
                say!("covey: stopping the task; press Ctrl-C again to stop waiting for it");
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
        Err(why) if why.is_not_found() => Ok(()),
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
    // A program that is interrupted may exit with 0 although its work is unfinished.
    let Some(code) = code.filter(|code| *code != 0 || !task.state.is(State::Failed)) else {
        let reason = task.reason.as_deref().unwrap_or("it ended without an exit code");
        let hint = "`covey report events` shows what has happened".to_owned();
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
    let mut printed = BTreeSet::new();
    loop {
        sleep(START_INTERVAL).await;
        let call = calls::ShowJob { job: task.job.clone() };
        let document = match session.ask(call).await {
            Ok(document) => document,
            // The caller's next request reports that the job was removed.
            Err(why) if why.is_not_found() => return Ok(()),
            // The agent may be restarting, or the cell may be electing a placer.
            Err(_) => continue,
        };
        let details: JobDetails = document::read(&document)?;
        if details.job.has_ended() {
            return Ok(());
        }
        let Some(now) = details.tasks.first() else { continue };
        if !now.state.is(State::Pending) && !now.state.is(State::Starting) {
            return Ok(());
        }
        service::check_dependencies(&task.job, &details.document, session).await?;
        let Some(reason) = now.reason.as_ref().filter(|reason| !reason.is_empty()) else { continue };
        let reason = printable(reason).into_owned();
        if details.job.state.is(JobState::Blocked) {
            let message = format!("no node can run it: {reason}");
            let hint =
                "`--set KEY=VALUE` changes what it needs, for example --set task.memory=64MiB".to_owned();
            return Err(Failure::Unsettled { message, hint });
        }
        if printed.insert(reason.clone()) {
            say!("covey: waiting: {reason}");
        }
    }
}

async fn stop(task: &TaskName, session: &Session) -> Result<(), Failure> {
    let call = calls::Stop { job: task.job.clone(), index: None, prune: false };
    session.ask(call).await.map(drop)
}

async fn remove_or_warn(task: &TaskName, session: &Session) {
    if let Err(why) = remove(task, session).await
        && !why.is_not_found()
    {
        let name = &task.job;
        say!("covey: the job {name} was not removed: {why}\n  hint: `covey rm --force {name}` removes it");
    }
}

async fn remove(task: &TaskName, session: &Session) -> Result<(), Failure> {
    // Does nothing if the job has ended.
    stop(task, session).await?;
    session.ask(calls::DeleteJob { job: task.job.clone() }).await.map(drop)
}

// Runs an image with the user's standard input or terminal.
//
// A task's main process cannot read from a client. The task therefore runs a placeholder, and the command runs beside
// it as in `covey exec`.

/// Whether standard input is a pipe or a file.
fn is_input_redirected() -> bool {
    os::input() != Input::Other
}

/// Replaces the command in the job's document with the placeholder, and returns the command.
async fn take_command(file: &mut JobFile, session: &Session) -> Result<Vec<String>, Failure> {
    let task = &file.job.task;
    let mut command = Vec::new();
    if task.command.is_none() {
        let image = inspect(file.document["task"]["image"].as_str().unwrap_or_default(), session).await?;
        command.extend(image.entrypoint);
        if task.container.args.is_none() {
            command.extend(image.cmd);
        }
    }
    for word in task.command.iter().chain(&task.container.args).flatten() {
        let unknown = |why| Failure::Arguments(format!("{why}; to use a task's variables, add < /dev/null"));
        command.push(expand(word, &task.env).map_err(unknown)?);
    }
    if command.is_empty() {
        return Err(Failure::Arguments("the image names no program: covey run IMAGE -- CMD".into()));
    }
    let task = &mut file.document["task"];
    task["command"] = json!([api::SUPERVISOR_PATH]);
    task["args"] = json!([api::SUPERVISOR_HOLD]);
    task["init"] = json!(true);
    task["stop_signal"] = json!("SIGTERM");
    Ok(command)
}

async fn inspect(image: &str, session: &Session) -> Result<ImagePorts, Failure> {
    let Some(path) = image.strip_prefix("file://") else {
        return session.read(calls::InspectImage { reference: image.to_owned() }).await;
    };
    // Such an image is built only when the job is submitted. Its entry point has the name of the file.
    let name = path.rsplit('/').next().unwrap_or(path);
    Ok(ImagePorts { entrypoint: vec![format!("/{name}")], ..ImagePorts::default() })
}
