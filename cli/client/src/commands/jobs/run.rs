//! `covey run`.

pub(crate) mod default_file;

use std::{path::Path, time::Instant};

use api::{
    JobName,
    calls::{self, RunJob},
    documents::{
        change::{ReleaseName, Submitted, SubmittedAll},
        job::{JobDetails, JobState},
    },
};
use jobtext::blame;
use model::{
    error::Refusal,
    job::{Job, container::Source},
};
use serde_json::{Value, json};

use super::{
    goal::time_left,
    once::once,
    stack::{self, Prepared},
    update, wait,
};
use crate::{
    args::{self, jobs::wait_options::WaitOptions},
    commands::stacks,
    context::remembered_owner,
    document,
    failure::Failure,
    input::{
        compose_file::{self, Places, Request},
        configuration::{self, Described},
    },
    jobfile, output,
    session::Session,
};

pub(crate) async fn run(mut args: args::Run, session: &Session) -> Result<(), Failure> {
    if args.is_image() {
        return once(args, session).await;
    }
    if args.image.is_set() || !args.command.is_empty() {
        let message =
            "a command and options such as -p, -e and --name need `covey run IMAGE`; for a file, use --set";
        return Err(Failure::Arguments(message.into()));
    }
    args.gather_sources();
    if args.sources.is_empty() {
        args.sources = default_file::default_files(&args.compose.env_file)?;
    }
    let sets = args.sets();
    let prepared = if compose_file::is_compose(&args.sources)? {
        args.owner = args.owner.or_else(remembered_owner);
        let request = Request::of(&args, &sets);
        match args.dry_run {
            true => stack::preview(&request, session).await?,
            false => stack::prepare(&request, &args, session).await?,
        }
    } else if args.compose.is_set() {
        return Err(Failure::Arguments(
            "options such as --stack, --profile and --env-file are only for Compose files".into(),
        ));
    } else if args.keep_changes || args.message.is_some() {
        return Err(Failure::Arguments("--keep-changes and --message are only for Compose files".into()));
    } else {
        let jobs = configuration::read(&args.sources, &args.allow_read, &sets, session).await?;
        Prepared { jobs, ..Prepared::default() }
    };
    if !args.dry_run {
        return submit(prepared, &args, session).await;
    }
    prepared.jobs.iter().for_each(|it| note_paths_without_backup(&it.file.job));
    let changes = update::changes(&prepared.jobs, args.owner, session).await;
    let changes = changes.map_err(|why| with_line(why, &args.sources, &prepared.places))?;
    session.out.print(&update::with_patch(changes, prepared.patch), output::diff)
}

/// Submits the jobs, prints the result, and waits if the user has asked for that.
pub(super) async fn submit(prepared: Prepared, args: &args::Run, session: &Session) -> Result<(), Failure> {
    send(prepared, args, session).await?.follow(args, session).await
}

/// A submission that the cell has accepted.
pub(super) struct Accepted {
    response: Value,
    release: Option<ReleaseName>,
    targets: Vec<wait::Target>,
    places: Places,
}

/// Submits the jobs, and prints what that has changed.
pub(super) async fn send(
    prepared: Prepared,
    args: &args::Run,
    session: &Session,
) -> Result<Accepted, Failure> {
    let Prepared { jobs: described, places, left_out, release, .. } = prepared;
    described.iter().for_each(|it| note_paths_without_backup(&it.file.job));
    let mut targets = Vec::new();
    let mut jobs = Vec::new();
    let mut crashed = Vec::new();
    for Described { file, origin, .. } in described {
        let name = JobName { owner: args.owner.clone(), name: file.job.name.clone() };
        // Compare and set: the change fails if somebody else changes the job after this read.
        let current = if args.create { None } else { read_current(&name, session).await? };
        let tasks = current.iter().flat_map(|job| job.tasks.iter().filter(|task| job.has_crashed(task)));
        crashed.push(Vec::from_iter(tasks.map(|task| task.index)));
        // Without a version to compare against, the agent refuses to change an existing job.
        let read = current.and_then(|job| job.read);
        jobs.push(RunJob { document: file.document.into(), read, origin });
        targets.push((file.job, name));
    }
    let is_one = jobs.len() == 1 && jobs.iter().all(|job| job.origin.is_none());
    let is_release = release.is_some();
    let call = calls::RunAll { rerun: is_one, left_out, release, ..args.submission(jobs) };
    let mut done = session.ask(call).await.map_err(|why| with_line(why, &args.sources, &places))?;
    let all: SubmittedAll = document::read(&done)?;
    if is_one {
        done = json!(all.clone().into_only_job());
    }
    let SubmittedAll { jobs: submitted, dropped, notes, release } = all;
    print_notes(&notes);
    if args.prune && !is_release {
        for name in &dropped {
            let job = JobName { owner: args.owner.clone(), name: name.clone() };
            session.ask(calls::Stop { job, index: None, prune: true }).await?;
        }
    }
    let lines = targets.iter().zip(&submitted).map(|((_, job), done)| report(&job.name, done));
    let text = lines.collect::<Vec<_>>().join("\n") + &about_dropped(&dropped, args.prune, is_release);
    session.out.print_unless_json(&text)?;
    // As in Docker, `up` starts a crashed service again. A new version replaces its tasks anyway.
    for (((_, job), done), indexes) in targets.iter().zip(&submitted).zip(crashed) {
        for index in indexes.into_iter().filter(|_| is_release && done.was == Some(done.version)) {
            session.ask(calls::Restart { job: job.clone(), index: Some(index) }).await?;
            session.out.print_unless_json(&format!("{job}/{index} has failed, and starts again"))?;
        }
    }
    let targets = targets.into_iter().zip(&submitted);
    let targets = targets.map(|((job, name), done)| wait::Target::of(&job, name, done.version)).collect();
    Ok(Accepted { response: done, release, targets, places })
}

impl Accepted {
    /// Waits for the effect if the user has asked for that, and prints the command's JSON document.
    pub(super) async fn follow(self, args: &args::Run, session: &Session) -> Result<(), Failure> {
        let Accepted { response, release, targets, places } = self;
        let waiting = follow_release(release, args.owner.clone(), args.waiting, session).await;
        let waiting = waiting.map_err(|why| with_line(why, &args.sources, &places))?;
        if !waiting.wait {
            return if session.out.is_json() { session.out.print_json(&response) } else { Ok(()) };
        }
        wait::until_settled(targets, waiting.timeout, session)
            .await
            .map_err(|why| with_line(why, &args.sources, &places))
    }
}

/// Names the release that a submission belongs to, and waits for its end if the user asked for that. Returns `waiting` with
/// the time that is left.
pub(crate) async fn follow_release(
    release: Option<ReleaseName>,
    owner: Option<String>,
    waiting: WaitOptions,
    session: &Session,
) -> Result<WaitOptions, Failure> {
    let Some(ReleaseName { stack: name, number }) = release else { return Ok(waiting) };
    let stack = JobName { owner, name };
    session.out.print_unless_json(&output::printable(&format!("release {number} of {stack}")))?;
    let began = Instant::now();
    if waiting.wait {
        stacks::wait::until_ended(&stack, number, waiting.timeout, session).await?;
    }
    Ok(WaitOptions { timeout: waiting.timeout.map(|timeout| time_left(timeout, began.elapsed())), ..waiting })
}

/// Prefixes an error with the line of the job file or Compose file that causes it.
fn with_line(failure: Failure, sources: &[String], places: &Places) -> Failure {
    let Failure::Refused(refusal) = failure else { return failure };
    let find_key = |document: &Value| blame::key_in(document, &refusal);
    match sources.iter().find_map(|source| jobfile::line_of(Path::new(source), find_key)) {
        Some(line) => Refusal { message: format!("{line}: {}", refusal.message), ..refusal }.into(),
        None => places.add_to(refusal.into()),
    }
}

/// Prints the cell's notes on a submission.
pub(crate) fn print_notes<'a>(notes: impl IntoIterator<Item = &'a String>) {
    for note in notes {
        say!("note: {}", output::printable(note));
    }
}

/// Warns about host paths that scheduled backups will skip. This happens at submission, because nobody reads
/// a scheduled backup's output.
fn note_paths_without_backup(job: &Job) {
    for volume in job
        .task
        .container
        .volumes
        .iter()
        .filter(|_| job.backup.schedule.is_some() && job.backup.dump.is_empty())
    {
        if let (Source::Host(source), true) = (&volume.source, volume.write) {
            let note = format!(
                "note: the backups of {} leave out {}, because {source} is a path of the node; only named volumes are backed up",
                job.name, volume.path
            );
            say!("{}", output::printable(&note));
        }
    }
}

/// Returns the job, or `None` if it does not exist or is stopped and must therefore be created.
async fn read_current(job: &JobName, session: &Session) -> Result<Option<JobDetails>, Failure> {
    match session.read(calls::ShowJob { job: job.clone() }).await {
        Ok(there) => Ok(Some(there).filter(|there| !there.job.state.is(JobState::Stopped))),
        Err(why) if why.is_not_found() => Ok(None),
        Err(why) => Err(why),
    }
}

/// Describes the jobs that earlier runs of these configurations created, but that they no longer define.
fn about_dropped(names: &[String], stopped: bool, is_release: bool) -> String {
    let names = names.join(", ");
    match (names.is_empty(), stopped) {
        (true, _) => String::new(),
        (false, true) if is_release => {
            format!("\nthe release stops {names}, which the files no longer describe; volumes are kept")
        }
        (false, true) => {
            format!("\nstopped {names}, which the configuration no longer describes; volumes are kept")
        }
        (false, false) => {
            format!(
                "\n{names}: left over from an earlier run and no longer in the configuration; --prune stops them"
            )
        }
    }
}

/// Describes the effect of a submission on a job.
pub(crate) fn report(name: &str, done: &Submitted) -> String {
    let now = output::version(done.version);
    let effect = match done.was {
        _ if !done.changed => format!("{name} {now} is unchanged"),
        None => format!("created {name} {now}"),
        Some(was) if was == done.version => {
            format!("changed the settings of {name}; its tasks stay at {now}")
        }
        Some(was) => format!("changed {name} {} → {now}", output::version(was)),
    };
    if done.chosen_ports.is_empty() {
        return effect;
    }
    format!("{effect}\n{name} publishes {}", output::joined(&done.chosen_ports, " "))
}
