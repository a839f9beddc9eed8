//! Resolves the names, files and selector of an everyday verb to jobs and tasks. Nothing is changed here.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use api::{JobName, calls, documents::job::JobSummary, selector::Selector};
use model::{error::ErrorCode, ids::base_name};

use super::project;
use crate::{
    args::{
        jobs::targets::{Name, Targets},
        values::names::{Target, is_configuration},
    },
    context::remembered_owner,
    failure::Failure,
    input::{compose_file, configuration},
    jobfile,
    output::current_user,
    session::Session,
};

const LIST_HINT: &str = "`covey ps --all` lists the jobs";

/// The jobs and tasks that a command acts on.
#[derive(Debug, Default)]
pub(crate) struct Resolved {
    /// In the order of the arguments, each once. A task is left out if its whole job is included. Stacks and
    /// selectors leave out the runs of a schedule that they include.
    pub(crate) items: Vec<Item>,
    /// The stacks that were named, directly or by a Compose file.
    pub(crate) stacks: Vec<JobName>,
    is_single: bool,
}

/// A job or a task.
#[derive(Debug, Clone)]
pub(crate) struct Item {
    pub(crate) target: Target,
    /// The job as the cell lists it. It can be missing only for [`Resolved::single`].
    pub(crate) summary: Option<JobSummary>,
    pub(crate) source: Source,
}

impl Item {
    pub(crate) fn has_ended(&self) -> bool {
        self.summary.as_ref().is_some_and(JobSummary::has_ended)
    }
}

/// Which kind of argument has selected an item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    Name,
    /// A job file or a configuration.
    File,
    /// A stack's name or its Compose file.
    Stack(JobName),
    Selector,
}

impl Resolved {
    /// The target, if the user named exactly one job or task. A verb then prints a plain document instead of
    /// `{"items": [...]}`. This job may not exist: the verb's own request reports that.
    pub(crate) fn single(&self) -> Option<&Target> {
        self.items.first().filter(|_| self.is_single).map(|item| &item.target)
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = &Target> {
        self.items.iter().map(|item| &item.target)
    }

    /// The targets that belong to none of [`Resolved::stacks`], for a verb that handles each stack as a whole.
    pub(crate) fn outside_of_stacks(&self) -> impl Iterator<Item = &Target> {
        self.items.iter().filter(|item| !self.is_in_named_stack(item)).map(|item| &item.target)
    }

    pub(crate) fn is_in_named_stack(&self, item: &Item) -> bool {
        let is_member = |stack: &JobName| {
            item.summary.as_ref().is_some_and(|job| job.is_member_of(&stack.key(current_user())))
        };
        self.stacks.iter().any(is_member)
    }

    /// Drops the jobs of stacks, files and selectors to which a verb does not apply. A job that the user named stays,
    /// so that the cell explains what is wrong. `condition` completes "none of these jobs …".
    pub(crate) fn narrow(&mut self, condition: &str, applies: impl Fn(&Item) -> bool) -> Result<(), Failure> {
        self.items.retain(|item| item.source == Source::Name || applies(item));
        if self.items.is_empty() {
            return Err(not_found(format!("none of these jobs {condition}")));
        }
        Ok(())
    }
}

/// Resolves all targets. It sends one `ListJobs`, unless the only target is a task or `job:NAME`.
///
/// # Errors
/// Fails if there is no target, a name is ambiguous or unknown, or the selector matches nothing.
pub(crate) async fn resolve(targets: &Targets, session: &Session) -> Result<Resolved, Failure> {
    if targets.is_empty() {
        return Err(Failure::Arguments("name a job, a task, a stack or a file, or use -l".to_owned()));
    }
    if let ([Name::Job(target)], None) = (targets.names.as_slice(), &targets.selector)
        && !project::is_service(&target.job)
    {
        let item = Item { target: target.clone(), summary: None, source: Source::Name };
        return Ok(Resolved { items: vec![item], stacks: Vec::new(), is_single: true });
    }
    for name in &targets.names {
        if let Name::Service(name) = name
            && !project::is_service(&JobName { owner: None, name: name.clone() })
        {
            return Err(invalid_name(name));
        }
    }
    let jobs = session.read(calls::ListJobs {}).await?.items;
    resolve_among(targets, &jobs, session).await
}

/// Like [`resolve`], for a caller that has already listed the jobs. No targets resolve to no items.
pub(crate) async fn resolve_among(
    targets: &Targets,
    jobs: &[JobSummary],
    session: &Session,
) -> Result<Resolved, Failure> {
    let files = read_files(&targets.names, session).await?;
    Listing { jobs, user: current_user() }.resolve(&project::with_jobs(targets, jobs)?, &files)
}

/// The names that the files among the targets define.
#[derive(Default)]
pub(super) struct FileNames {
    /// The jobs of each job file or configuration, by its path.
    jobs: BTreeMap<String, Vec<String>>,
    /// All Compose files together describe one stack, as they do for `covey run`.
    pub(super) stack: Option<JobName>,
}

pub(super) async fn read_files(names: &[Name], session: &Session) -> Result<FileNames, Failure> {
    let mut found = FileNames::default();
    let mut compose_files = Vec::new();
    for name in names {
        let Name::File(path) = name else { continue };
        let paths = std::slice::from_ref(path);
        if compose_file::is_compose(paths)? {
            compose_files.push(path.clone());
        } else if is_configuration(path) {
            let jobs = configuration::read(paths, &[], &[], session).await?;
            found.jobs.insert(path.clone(), jobs.iter().map(|it| it.file.job.name.clone()).collect());
        } else {
            found.jobs.insert(path.clone(), jobfile::read_names(Path::new(path))?);
        }
    }
    if !compose_files.is_empty() {
        found.stack =
            Some(JobName { owner: remembered_owner(), name: compose_file::stack_name(&compose_files)? });
    }
    Ok(found)
}

/// The cell's jobs, as one user names them.
struct Listing<'a> {
    jobs: &'a [JobSummary],
    user: &'a str,
}

impl Listing<'_> {
    fn resolve(&self, targets: &Targets, files: &FileNames) -> Result<Resolved, Failure> {
        let mut items = Vec::new();
        for name in &targets.names {
            items.extend(match name {
                Name::JobOrStack(name) => self.job_or_stack(name)?,
                Name::Job(target) => vec![self.named(target.clone())],
                Name::Stack(stack) => self.stack(stack)?,
                Name::Service(name) => return Err(invalid_name(name)),
                Name::File(path) => self.file(path, files)?,
            });
        }
        let is_single =
            targets.selector.is_none() && matches!(items.as_slice(), [Item { source: Source::Name, .. }]);
        if !is_single {
            items.iter().try_for_each(check_exists)?;
        }
        if let Some(selector) = &targets.selector {
            items.extend(self.selected(selector)?);
        }
        let mut stacks = Vec::new();
        for item in &items {
            if let Source::Stack(stack) = &item.source
                && !stacks.contains(stack)
            {
                stacks.push(stack.clone());
            }
        }
        Ok(Resolved { items: self.without_repeats(items), stacks, is_single })
    }

    fn find(&self, name: &JobName) -> Option<&JobSummary> {
        let key = name.key(self.user);
        self.jobs.iter().find(|job| job.owner == key.owner && job.name == key.name)
    }

    fn named(&self, target: Target) -> Item {
        Item { summary: self.find(&target.job).cloned(), target, source: Source::Name }
    }

    fn item(&self, job: &JobSummary, source: Source) -> Item {
        let owner = Some(job.owner.clone()).filter(|owner| owner != self.user);
        let target = Target { job: JobName { owner, name: job.name.clone() }, index: None };
        Item { target, summary: Some(job.clone()), source }
    }

    fn members(&self, stack: &JobName) -> Vec<Item> {
        let key = stack.key(self.user);
        self.jobs
            .iter()
            .filter(|job| job.is_member_of(&key))
            .map(|job| self.item(job, Source::Stack(stack.clone())))
            .collect()
    }

    fn stack(&self, stack: &JobName) -> Result<Vec<Item>, Failure> {
        let members = self.members(stack);
        if members.is_empty() {
            return Err(not_found(format!("there is no stack {stack}")));
        }
        Ok(members)
    }

    fn job_or_stack(&self, name: &JobName) -> Result<Vec<Item>, Failure> {
        let members = self.members(name);
        if members.iter().all(|member| member.target.job.name == name.name) {
            return Ok(vec![self.named(Target { job: name.clone(), index: None })]);
        }
        if self.find(name).is_some() {
            let message = format!("{name} is both a job and a stack");
            let hint = format!("write job:{name} or stack:{name}");
            return Err(Failure::new(ErrorCode::Invalid, message, Some(&hint)));
        }
        Ok(members)
    }

    /// Returns those jobs of a file that exist, so that an interrupted `covey rm FILE` can be repeated.
    fn file(&self, path: &str, files: &FileNames) -> Result<Vec<Item>, Failure> {
        let names = match (files.jobs.get(path), &files.stack) {
            (Some(names), _) => names,
            (None, Some(stack)) => return self.stack(stack),
            (None, None) => return Err(not_found(format!("{path} describes no job"))),
        };
        let jobs = names.iter().filter_map(|name| self.find(&JobName { owner: None, name: name.clone() }));
        let items: Vec<Item> = jobs.map(|job| self.item(job, Source::File)).collect();
        if items.is_empty() {
            let message = format!("no job of {path} exists ({})", names.join(", "));
            let hint = format!("`covey run {path}` submits the file");
            return Err(Failure::not_found(message, &hint));
        }
        Ok(items)
    }

    /// Anyone can put any label on their jobs, so other owners' jobs match only if the selector names an owner.
    fn selected(&self, selector: &Selector) -> Result<Vec<Item>, Failure> {
        let matching = || self.jobs.iter().filter(|job| selector.matches(job));
        let items: Vec<Item> = matching()
            .filter(|job| job.owner == self.user || selector.names_owner())
            .map(|job| self.item(job, Source::Selector))
            .collect();
        if !items.is_empty() {
            return Ok(items);
        }
        let Some(other) = matching().next() else {
            return Err(not_found(format!("no job matches {selector}")));
        };
        let hint = format!("for another owner's jobs, use -l '{selector},owner={}'", other.owner);
        Err(Failure::not_found(format!("none of your jobs matches {selector}"), &hint))
    }

    fn without_repeats(&self, mut items: Vec<Item>) -> Vec<Item> {
        let whole = items.iter().filter(|item| item.target.index.is_none());
        let whole: BTreeSet<_> = whole.map(|item| item.target.job.key(self.user)).collect();
        let mut seen = BTreeSet::new();
        items.retain(|item| {
            let key = item.target.job.key(self.user);
            let mut schedule = key.clone();
            schedule.name = base_name(&key.name).to_owned();
            let is_covered = match item.target.index {
                Some(_) => whole.contains(&key),
                None => item.source == Source::Selector && schedule != key && whole.contains(&schedule),
            };
            !is_covered && seen.insert((key, item.target.index))
        });
        items
    }
}

fn check_exists(item: &Item) -> Result<(), Failure> {
    let Some(job) = &item.summary else {
        return Err(not_found(format!("there is no job or stack {}", item.target.job)));
    };
    // The indexes of a system job can have gaps.
    let is_numbered = !job.kind.is(model::job::Kind::System) && !job.has_ended();
    if is_numbered && item.target.index.is_some_and(|index| index >= job.count) {
        let hint = format!("`covey show {}` lists its tasks", item.target.job);
        return Err(Failure::not_found(format!("there is no task {}", item.target), &hint));
    }
    Ok(())
}

/// The error for a name that neither a job can have, nor a service has.
fn invalid_name(name: &str) -> Failure {
    Failure::Arguments(name.parse::<Target>().err().unwrap_or_default())
}

fn not_found(message: String) -> Failure {
    Failure::not_found(message, LIST_HINT)
}

#[cfg(test)]
mod tests;
