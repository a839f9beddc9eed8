//! `covey run SERVICE`: a one-off task of a service in a Compose file (PROTOCOL one-off).

pub(super) mod plan;

use std::io::{IsTerminal as _, stdin, stdout};

use api::{
    JobName,
    calls::{self, RunJob},
    documents::job::{JobDetails, JobState},
};
use compose::ServiceName;
use model::{
    job::{Job, one_off::name_prefix},
    util::text::nearest,
};
use serde_json::Value;

use super::{check_name_is_free, detach, run_and_remove, surroundings};
use crate::{
    args::{
        Run,
        jobs::run::{OnChanges, image::ImageOptions},
    },
    commands::{
        access::secrets,
        jobs::{
            run::{default_file::default_files, print_notes},
            stack::check_cell,
        },
    },
    context::remembered_owner,
    failure::Failure,
    input::compose_file::{
        self, Converted, Purpose, Request,
        services::{environment, outline},
        settings,
    },
    jobfile::{self, JobFile},
    output::{self, current_user, printable},
    session::Session,
};

/// A service, and the Compose files that declare it.
pub(super) struct Found {
    files: Vec<String>,
    service: ServiceName,
}

/// Returns the service that the arguments name, or `None` if they name an image.
pub(super) fn find(args: &Run) -> Result<Option<Found>, Failure> {
    let [name] = args.sources.as_slice() else { return Ok(None) };
    if name.contains([':', '/', '@']) {
        return Ok(None);
    }
    let is_file_named = !args.file.is_empty();
    let files = if is_file_named {
        args.file.clone()
    } else {
        default_files(&args.compose.env_file).unwrap_or_default()
    };
    if !compose_file::is_compose(&files)? {
        return Ok(None);
    }
    let project = outline(&files, &args.compose)?;
    let names: Vec<&str> = project.services.iter().map(|service| service.name.as_str()).collect();
    match project.service(name).cloned() {
        Some(service) => Ok(Some(Found { files, service })),
        None if is_file_named => Err(no_service(name)),
        None => {
            if let Some(similar) = nearest(name, &names) {
                say!(
                    "note: {} is taken for an image; did you mean the service {}?",
                    printable(name),
                    printable(similar)
                );
            }
            Ok(None)
        }
    }
}

fn no_service(name: &str) -> Failure {
    Failure::Arguments(format!("the Compose file has no service `{}`", printable(name)))
}

fn request<'a>(args: &'a Run, files: &'a [String]) -> Request<'a> {
    // The task should get the same variables as the services that are running.
    let on_changes = if args.overwrite { OnChanges::Overwrite } else { OnChanges::Keep };
    Request { files, options: &args.compose, owner: args.owner.as_ref(), sets: &[], on_changes }
}

/// Starts what the service depends on, runs the task, and exits with its exit code.
pub(super) async fn run(mut args: Run, found: Found, session: &Session) -> Result<(), Failure> {
    check_options(&args, session)?;
    let Found { files, service } = found;
    args.owner = args.owner.take().or_else(remembered_owner);
    args.compose.has_all_files = !args.file.is_empty();
    args.compose.profile.extend(service.profiles);
    args.compose.selection.jobs = vec![service.job.clone()];
    args.compose.selection.with_holders = true;
    args.compose.selection.pull = args.image.pull;
    let mut variables = settings::assigned(&args.image.env, &environment(&files, &args.compose)?);
    for file in &args.image.env_from_file {
        variables = settings::with_file(variables, file)?;
    }
    args.image.env = variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    split_entry_point(&mut args.image);
    let has_terminal = stdin().is_terminal() && stdout().is_terminal() && !session.out.is_json();
    args.image.tty = (args.image.tty || has_terminal) && !args.image.no_tty;

    let purpose = if args.dry_run { Purpose::Show } else { Purpose::Run };
    let converted = compose_file::read(&request(&args, &files), purpose, session).await?;
    let original = converted.files.iter().find(|file| file.job.name == service.job);
    let original = original.ok_or_else(|| no_service(&service.name))?;
    let document = plan::document(original, &args, &surroundings(&args, session)?)?;
    let file = jobfile::from_document(document, &service.name, &args.set)?;
    if args.dry_run {
        let documents = vec![file.document.into()];
        let builds = converted.builds.into_iter().collect();
        let call = calls::DiffJobs { builds, ..calls::DiffJobs::new(documents, args.owner) };
        return session.show(call, output::diff).await;
    }
    check_stack(&converted)?;
    check_cell(std::slice::from_ref(&file.document), session).await?;
    if args.image.name.is_some() {
        check_name_is_free(&job_name(&args, &file.job.name), session).await?;
    }
    if args.command.is_empty() && args.image.arguments.is_empty() && args.image.entrypoint.is_none() {
        check_no_second_writer(&original.job, &service.name, &args, session).await?;
        check_no_one_off_copy(&original.job, &converted.running, &args, session).await?;
    }
    set_missing_secrets(&converted, &args, session).await?;
    start(plan::dependencies(&file.job, &original.job, &converted.files), &converted, &args, session).await?;
    if args.detach {
        let name = job_name(&args, &file.job.name);
        return detach(&args, file, name, session).await;
    }
    run_and_remove(&args, file, session).await
}

fn check_options(args: &Run, session: &Session) -> Result<(), Failure> {
    let message = if args.prune || args.create || args.waiting.wait || args.count.is_some() {
        "--prune, --create, --wait and --count do not apply to a one-off task; `covey up` deploys services"
    } else if !args.image.publish.is_empty() {
        "a one-off task gets no traffic, so -p does not apply; use `covey task port-forward` while it runs"
    } else if args.image.volume.iter().any(|mount| mount.is_named()) {
        "a one-off task has the volumes of its service, and -v can only add a path of the node"
    } else if session.out.is_json() && (args.image.interactive || args.image.tty) {
        "-i and -t pass on the command's own output, so they cannot be combined with --json"
    } else {
        return Ok(());
    };
    Err(Failure::Arguments(message.into()))
}

fn check_stack(converted: &Converted) -> Result<(), Failure> {
    let Some(renamed) = converted.predecessors.first() else { return Ok(()) };
    let message = format!("{} has not yet taken over the data of {}", renamed.successor, renamed.job);
    Err(Failure::conflict(message, "deploy the file first: covey up --prune"))
}

fn job_name(args: &Run, name: &str) -> JobName {
    JobName { owner: args.owner.clone(), name: name.into() }
}

async fn read_job(job: JobName, session: &Session) -> Result<Option<JobDetails>, Failure> {
    match session.read(calls::ShowJob { job }).await {
        Err(why) if why.is_not_found() => Ok(None),
        other => other.map(Some),
    }
}

/// Without a command, the task would start the service's own program a second time.
async fn check_no_second_writer(
    job: &Job,
    service: &str,
    args: &Run,
    session: &Session,
) -> Result<(), Failure> {
    let Some(path) = plan::written_path(job) else { return Ok(()) };
    let is_active =
        |now: JobDetails| !now.job.has_ended() && !now.job.state.is(JobState::Finished) && now.job.count > 0;
    if !read_job(job_name(args, &job.name), session).await?.is_some_and(is_active) {
        return Ok(());
    }
    let message =
        format!("`{service}` is using {path}, and a second copy of its program could destroy that data");
    let hint =
        format!("name a command, as in `covey run {service} sh`, or first run `covey stop {}`", job.name);
    Err(Failure::conflict(message, &hint))
}

/// Fails if a one-off task runs the job's own program on its data. `running` names the owner's active jobs.
pub(crate) async fn check_no_one_off_copy(
    job: &Job,
    running: &[String],
    args: &Run,
    session: &Session,
) -> Result<(), Failure> {
    let Some(path) = plan::written_path(job) else { return Ok(()) };
    let prefix = name_prefix(&job.name);
    for name in running.iter().filter(|name| name.starts_with(&prefix)) {
        let details = read_job(job_name(args, name), session).await?;
        let Some(other) = details.and_then(|it| Job::from_document(&it.document).ok()) else { continue };
        let has_same_data = plan::written_path(&other) == Some(path);
        if has_same_data
            && other.task.command == job.task.command
            && other.task.container.args == job.task.container.args
        {
            let message = format!("the one-off task {name} runs the program of {} on {path}", job.name);
            let hint =
                format!("a second copy could destroy that data; wait for it, or run `covey stop {name}`");
            return Err(Failure::conflict(message, &hint));
        }
    }
    Ok(())
}

/// Splits `--entrypoint` into words, as Compose does.
fn split_entry_point(options: &mut ImageOptions) {
    let mut words = options.entrypoint.as_deref().and_then(shlex::split).unwrap_or_default().into_iter();
    if let Some(program) = words.next() {
        options.entrypoint = Some(program);
        options.arguments.splice(..0, words);
    }
}

/// A secret that exists keeps its value, because a new one would restart the services that use it.
async fn set_missing_secrets(converted: &Converted, args: &Run, session: &Session) -> Result<(), Failure> {
    if converted.secrets.is_empty() {
        return Ok(());
    }
    let owner = args.owner.as_deref().unwrap_or(current_user());
    let stored = session.read(calls::ListSecrets {}).await?.items;
    for (name, value) in &converted.secrets {
        if !stored.iter().any(|secret| secret.owner == owner && secret.name == *name) {
            secrets::set(session, job_name(args, name), value, true).await?;
        }
    }
    Ok(())
}

/// Submits those of the jobs that do not exist, are stopped or have failed. The others do not change.
async fn start(
    files: Vec<&JobFile>,
    converted: &Converted,
    args: &Run,
    session: &Session,
) -> Result<(), Failure> {
    let mut jobs = Vec::new();
    for file in files {
        let read = match read_job(job_name(args, &file.job.name), session).await? {
            Some(now) if now.job.state.is(JobState::Failed) => now.read,
            Some(now) if !now.job.state.is(JobState::Stopped) => continue,
            _ => None,
        };
        say!("covey: starting {}", printable(&file.job.name));
        jobs.push(RunJob {
            document: file.document.clone().into(),
            read,
            origin: Some(converted.origin.clone()),
        });
    }
    if jobs.is_empty() {
        return Ok(());
    }
    let selected = converted.files.iter().map(|file| file.job.name.clone());
    let left_out = selected.chain(converted.left_out.iter().cloned()).collect();
    let call = calls::RunAll { left_out, ..args.submission(jobs) };
    print_notes(&session.read(call).await.map_err(|why| converted.places.add_to(why))?.notes);
    Ok(())
}

/// Fails if the task of `document` waits for a job that has failed or was stopped, as by the rollback of its first start.
pub(super) async fn check_dependencies(
    task: &JobName,
    document: &Value,
    session: &Session,
) -> Result<(), Failure> {
    let Ok(job) = Job::from_document(document) else { return Ok(()) };
    for name in plan::awaited(&job) {
        let other = JobName { owner: task.owner.clone(), name: name.clone() };
        // The caller tries again if the cell does not respond.
        let Ok(Some(now)) = read_job(other.clone(), session).await else { continue };
        if now.job.has_ended() && !now.job.state.is(JobState::Succeeded) {
            let message = format!("the task depends on {other}, which has failed or was stopped");
            let hint = format!("`covey logs {other}` shows its output; --no-deps runs the task without it");
            return Err(Failure::Unsettled { message, hint });
        }
    }
    Ok(())
}
