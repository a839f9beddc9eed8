//! Lets commands name the services of the Compose project in the current folder.

use std::{collections::BTreeMap, ffi::OsString, path::Path};

use api::{JobName, calls, documents::job::JobSummary};
use compose::{Outline, ServiceName};
use jobtext::source::is_yaml;
use model::job::stack::STACK_LABEL;

use super::run::default_file::{default_files, files_if_any, files_in};
use crate::{
    args::{
        Run, Verb,
        compose::Call,
        jobs::{
            stack::Builder,
            targets::{Name, Targets},
            up::Up,
        },
        nouns::{Job, Report, Task},
        tasks::attach::CopyPath,
        values::names::Target,
    },
    context::remembered_owner,
    failure::Failure,
    input::compose_file::{
        self, Request,
        services::{CHOSEN, Chosen, environment, outline, run_step},
        settings, within,
    },
    output::{current_user, printable},
    session::Session,
};

/// Makes the project of a `covey compose` line the one that all commands mean. Returns the translated command.
pub(crate) fn choose(mut call: Call) -> Result<Vec<OsString>, Failure> {
    if call.needs_files() {
        if let Some(directory) = call.directory.as_ref().filter(|_| call.files.is_empty()) {
            call.files = settings::files(directory, &call.project.env_file)?.unwrap_or_default();
        }
        call.project.has_all_files = !call.files.is_empty();
        if call.files.is_empty() {
            call.files = match &call.directory {
                Some(directory) => files_in(directory)?,
                None => default_files(&call.project.env_file)?,
            };
        }
        if !compose_file::is_compose(&call.files)? {
            return Err(Failure::Arguments("the name of a Compose file must end in .yaml or .yml".into()));
        }
        let folder =
            call.files.first().and_then(|file| Path::new(".").join(file).parent()?.canonicalize().ok());
        if call.directory.as_ref().is_some_and(|directory| directory.canonicalize().ok() != folder) {
            let message = "--project-directory must be the folder of the first Compose file, because covey \
                           resolves paths there; move the file, or set the stack's name with -p";
            return Err(Failure::Arguments(message.into()));
        }
        CHOSEN.get_or_init(|| Chosen { files: call.files.clone(), options: call.project.clone() });
    }
    let words = call.words().map_err(|why| Failure::Arguments(why.to_string()))?;
    Ok(words.into_iter().map(OsString::from).collect())
}

/// Returns the project of this folder. A broken file must not keep the user from naming jobs.
pub(crate) fn current() -> Result<Option<Outline>, Failure> {
    if let Some(chosen) = CHOSEN.get() {
        return outline(&chosen.files, &chosen.options).map(Some);
    }
    Ok(files_if_any(&[]).and_then(|files| outline(&files, &Default::default()).ok()))
}

fn find<'a>(project: &'a Outline, name: &str) -> Result<&'a ServiceName, Failure> {
    project.service(name).ok_or_else(|| {
        let names: Vec<&str> = project.services.iter().map(|service| service.name.as_str()).collect();
        Failure::Arguments(format!("{} has no service {name}; it has {}", project.stack, names.join(", ")))
    })
}

/// Whether `job` could mean a service. If not, the cell's jobs need not be listed.
pub(super) fn is_service(job: &JobName) -> bool {
    let has_service = |project: Outline| project.service(&job.name).is_some();
    job.owner.is_none() && (CHOSEN.get().is_some() || current().ok().flatten().is_some_and(has_service))
}

/// Whether the targets are services of this folder's project, and nothing else.
pub(super) fn names_only_services(targets: &Targets) -> bool {
    let is_one = |name: &Name| match name {
        Name::JobOrStack(job) => is_service(job),
        other => matches!(other, Name::Service(_)),
    };
    targets.selector.is_none() && !targets.names.is_empty() && targets.names.iter().all(is_one)
}

/// Returns the job of the service `name`, if that is what the name means. Outside of `covey compose`, a job or a stack
/// with this very name takes precedence, as it does in any other folder.
fn job_of(name: &JobName, jobs: &[JobSummary]) -> Result<Option<JobName>, Failure> {
    let Some(project) = current()?.filter(|_| is_service(name)) else { return Ok(None) };
    let job = find(&project, &name.name)?.job.clone();
    let is_namesake =
        |other: &JobSummary| other.name == name.name || other.labels.get(STACK_LABEL) == Some(&name.name);
    if CHOSEN.get().is_none() && jobs.iter().any(|other| other.owner == current_user() && is_namesake(other))
    {
        say!("note: {name} means the job or stack of that name; the service is {}", printable(&job));
        return Ok(None);
    }
    Ok(Some(JobName { owner: remembered_owner(), name: job }))
}

/// Replaces the names of services by those of their jobs.
pub(super) fn with_jobs(targets: &Targets, jobs: &[JobSummary]) -> Result<Targets, Failure> {
    let mut targets = targets.clone();
    for name in &mut targets.names {
        let target = match &*name {
            Name::JobOrStack(job) => Target { job: job.clone(), index: None },
            // `job:NAME` is explicit.
            Name::Job(target) if target.index.is_some() => target.clone(),
            Name::Service(service) => {
                Target { job: JobName { owner: None, name: service.clone() }, index: None }
            }
            Name::Job(_) | Name::Stack(_) | Name::File(_) => continue,
        };
        if let Some(job) = job_of(&target.job, jobs)? {
            *name = Name::Job(Target { job, ..target });
        }
    }
    Ok(targets)
}

/// Replaces the name of a service in a command that takes no [`Targets`].
pub(crate) async fn name_jobs(verb: &mut Verb, session: &Session) -> Result<(), Failure> {
    let job = match verb {
        Verb::Job(Job::History(args)) => Some(&mut args.job),
        Verb::Job(Job::Pause(args)) => Some(&mut args.job),
        Verb::Job(Job::Resume(args) | Job::Promote(args) | Job::Abort(args)) => Some(&mut args.job),
        Verb::Job(Job::Trigger(args)) => Some(&mut args.job),
        Verb::Job(Job::Endpoints(args)) => args.job.as_mut(),
        Verb::Task(Task::Ls(args)) => args.job.as_mut(),
        Verb::Task(Task::PortForward(args)) => Some(&mut args.target.job),
        Verb::Task(Task::Cp(args)) => match (&mut args.source, &mut args.destination) {
            (CopyPath::Task(target, _), _) | (_, CopyPath::Task(target, _)) => Some(&mut target.job),
            _ => None,
        },
        Verb::Report(Report::Events(args)) => args.of.as_mut().map(|target| &mut target.job),
        _ => None,
    };
    if let Some(job) = job.filter(|job| is_service(job)) {
        let jobs = session.read(calls::ListJobs {}).await?.items;
        if let Some(of_service) = job_of(job, &jobs)? {
            *job = of_service;
        }
    }
    Ok(())
}

/// For `covey exec`, which cannot mean a whole stack: prefers the service to the stack that has the same name.
pub(crate) fn prefer_service(targets: &mut Targets) {
    if let [name] = targets.names.as_mut_slice()
        && let Name::JobOrStack(JobName { owner: None, name: word }) = name.clone()
        && let Ok(Some(project)) = current()
        && let Some(service) = project.service(&word).filter(|_| project.stack == word)
    {
        let job = JobName { owner: remembered_owner(), name: service.job.clone() };
        *name = Name::Job(Target { job, index: None });
    }
}

/// `covey up`.
pub(crate) async fn up(args: Up, session: &Session) -> Result<(), Failure> {
    let step = args.only;
    let copying = args.copying.clone();
    let run = into_run(args)?;
    if copying.is_set() {
        return Box::pin(super::copies::up(run, &copying, session)).await;
    }
    let Some(step) = step else { return super::run::run(run, session).await };
    let owner = run.owner.clone().or_else(remembered_owner);
    let request = Request { owner: owner.as_ref(), ..Request::of(&run, &[]) };
    run_step(step, &request, session).await
}

/// Tells the files of `covey up` from its services.
pub(crate) fn into_run(mut args: Up) -> Result<Run, Failure> {
    if let Some(folder) = &args.within {
        within::enter(folder, &args.compose.env_file).map_err(Failure::file("read", folder))?;
        // A local builder would read the disk itself.
        args.compose.builder = Some(Builder::Cell);
    }
    let has_project = args.file.iter().chain(&args.words).any(|word| is_yaml(word))
        || files_if_any(&args.compose.env_file).is_some();
    let is_file = |word: &String| {
        // A program that was built in the folder often has the name of its service.
        let job = JobName { owner: None, name: word.clone() };
        !has_project
            || matches!(word.parse::<Name>(), Ok(Name::File(_)))
            || (Path::new(word).exists() && !Path::new(word).is_dir() && !is_service(&job))
    };
    let (mut files, services): (Vec<String>, Vec<String>) = args.words.iter().cloned().partition(is_file);
    args.compose.has_all_files = !args.file.is_empty();
    files.append(&mut args.file);
    args.file = if files.is_empty() { default_files(&args.compose.env_file)? } else { files };
    if args.within.is_some() && !compose_file::is_compose(&args.file)? {
        return Err(Failure::Arguments("the name of a Compose file must end in .yaml or .yml".into()));
    }
    if compose_file::is_compose(&args.file)? {
        args.prune |= compose::is_enabled(&environment(&args.file, &args.compose)?, "COMPOSE_REMOVE_ORPHANS");
    }
    let mut jobs = Vec::new();
    let mut counts = BTreeMap::new();
    if !services.is_empty() || !args.scale.is_empty() {
        if !compose_file::is_compose(&args.file)? {
            return Err(Failure::Arguments("only Compose files have services".into()));
        }
        let project = outline(&args.file, &args.compose)?;
        for name in &services {
            let service = find(&project, name)?;
            jobs.push(service.job.clone());
            args.compose.recreate_only.push(service.name.clone());
            // As in Compose, naming a service selects its profiles.
            args.compose.profile.extend(service.profiles.iter().cloned());
        }
        for scale in &args.scale {
            counts.insert(find(&project, &scale.service)?.job.clone(), scale.count);
        }
    }
    Ok(args.into_run(jobs, counts))
}
