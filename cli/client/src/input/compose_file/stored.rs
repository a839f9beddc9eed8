//! Converts Compose files with the variables that the cell has stored, and keeps `covey up` from undoing changes that its
//! user has not seen (PROTOCOL seen-changes).

use std::{
    cell::RefCell,
    collections::BTreeSet,
    env,
    io::{IsTerminal as _, Write as _, stderr, stdin},
    path::Path,
    process::{Command, Stdio},
};

use api::{
    JobName,
    calls::{self, ReleaseInputs},
    documents::sources::{StackSource, StackVariable, VariableOrigin, Variables},
};
use compose::{ALL_SERVICES, ChosenBy, FILES_VARIABLE, Facts, Input, ServiceName, Stack, clean_path};
use jobtext::{
    changes::{EditFate, contested_variables, describe_edit, fate_of, keep_authors, keep_edits},
    source::{Recorded, file_key, interpolated, values_from},
};
use ledger::stacks::{Edit, Source};
use model::error::ErrorCode;
use serde_json::{Value, json};

use super::{
    Purpose, Request,
    disk::RealDisk,
    failure, image_names,
    in_place::Site,
    record::{Folders, Recorder, Recording},
    within,
};
use crate::{
    args::jobs::run::OnChanges,
    failure::Failure,
    jobfile::{self, JobFile},
    output::{self, current_user, printable},
    session::Session,
};

/// These describe the client's machine, not the stack. A colleague's values must not change the jobs.
const MACHINE_VARIABLES: [&str; 9] =
    ["HOME", "USER", "LOGNAME", "UID", "GID", "HOSTNAME", "PATH", "SHELL", "TMPDIR"];
/// The limit on the mounted files in a source. The jobs contain them too, and both must fit into one request.
const MAX_MOUNT_BYTES: usize = 512 << 10;

/// Converts the same files several times, as more becomes known.
pub(super) struct Converter<'a> {
    input: Input,
    disk: &'a RealDisk,
    folders: Folders,
    pub(super) site: Site,
    source: StackSource,
    /// The variables as the cell has them.
    stored: Variables,
    /// The stored variables that the user has not chosen to overwrite.
    usable: Variables,
    /// The stored variables and files that the user has chosen over their own.
    kept: BTreeSet<String>,
    pub(super) keeps_edits: bool,
}

/// The result of one conversion.
pub(super) struct Conversion {
    pub(super) stack: Stack,
    source: Recorded,
    /// The values that the conversion has used.
    variables: Variables,
}

/// The jobs to submit, and what belongs to them.
pub(super) struct Finished {
    pub(super) files: Vec<JobFile>,
    pub(super) release: ReleaseInputs,
    /// The changes of the Compose files and the variables, as the lines of a patch.
    pub(super) patch: Vec<String>,
}

/// Fails if the user has named no owner and has no such stack, but may change another owner's stack of that name.
pub(crate) fn check_owner(stack: &JobName, source: &StackSource) -> Result<(), Failure> {
    let Some(other) = source.other_owners.first().filter(|_| stack.owner.is_none()) else { return Ok(()) };
    let message = format!("you have no stack {stack}, but {} has one", source.other_owners.join(", "));
    let hint = format!(
        "add `--owner {other}` to change that stack, or `--owner {}` for one of your own",
        current_user()
    );
    Err(Failure::conflict(message, &hint))
}

/// Returns the name that a job of the stack `original` has in a copy with these services.
pub(crate) fn job_in_copy(job: &str, original: &str, services: &[ServiceName]) -> Option<String> {
    let service = services.iter().find(|service| compose::job_name(original, &service.name) == job)?;
    Some(service.job.clone())
}

/// The conversion ends at the first required variable that has no value. This names the others too, so that they can all
/// be set at once.
fn with_missing_variables(mut errors: Vec<compose::Message>, input: &Input, disk: &Recorder<'_>) -> Failure {
    let missing = compose::missing_variables(input, disk).unwrap_or_default();
    let is_unset = |error: &&mut compose::Message| error.variable.is_some();
    let Some(first) = errors.first_mut().filter(is_unset) else { return failure(errors) };
    let mut variables = Vec::from_iter(first.variable.clone());
    for (name, _) in missing.into_iter().filter(|(_, missing)| missing.is_required) {
        if !variables.contains(&name) {
            first.text += &format!("; the variable {name} is required too");
            variables.push(name);
        }
    }
    Failure::Unset { errors: Box::new(failure(errors)), variables }
}

async fn read_stored(stack: &JobName, session: &Session) -> Result<(StackSource, Variables), Failure> {
    let source = session.read(calls::ShowSource { stack: stack.clone(), release: None }).await?;
    let call = calls::ListVariables { stack: stack.clone(), release: None, show_env: true };
    Ok((source, session.read(call).await?.into_values()))
}

impl<'a> Converter<'a> {
    /// Asks the cell what it has stored for the stack.
    pub(super) async fn new(
        mut input: Input,
        disk: &'a RealDisk,
        request: &Request<'_>,
        purpose: Purpose,
        session: &Session,
    ) -> Result<Self, Failure> {
        let stack = JobName {
            owner: request.owner.cloned(),
            name: compose::stack_name(&input, disk).map_err(failure)?,
        };
        let (mut source, mut stored) = match read_stored(&stack, session).await {
            Ok(found) => found,
            Err(why) if purpose == Purpose::Run => return Err(why),
            Err(Failure::Refused(why)) => {
                say!("note: the stack's stored variables are not used: {}", printable(&why.message));
                Default::default()
            }
            // The caller reports that the cell cannot be reached.
            Err(_) => Default::default(),
        };
        if let Some(copy) = &request.options.copy {
            let (original, variables) = read_stored(&copy.original, session).await?;
            let services = compose::outline(&input, disk).map_err(failure)?.services;
            let in_copy = |edit: Edit| {
                let job = job_in_copy(&edit.job, &copy.original.name, &services)?;
                Some(Edit { job, ..edit })
            };
            source.edits = original.edits.into_iter().filter_map(in_copy).collect();
            source.ignored = original.ignored;
            source.recreated = original.recreated;
            // A copy has no host paths, so it gets the files of a stack that runs in place from this machine.
            source.folder = None;
            stored = variables;
        }
        match check_owner(&stack, &source) {
            Err(why) if purpose == Purpose::Run => return Err(why),
            Err(why) if purpose == Purpose::Show => {
                say!("note: {}; see --owner", printable(&why.to_string()))
            }
            _ => {}
        }
        input.ignored.extend(source.ignored.iter().cloned());
        input.recreated.clone_from(&source.recreated);
        input.stored = interpolated(&stored);
        input.variables.retain(|name, _| {
            !(MACHINE_VARIABLES.contains(&name.as_str()) && input.stored.contains_key(name))
        });
        let working = env::current_dir().map_err(Failure::system("find the current directory"))?;
        let folder = input.files.first().and_then(|first| first.parent()).unwrap_or(Path::new(""));
        let folders = Folders { main: clean_path(&working.join(folder)), working };
        let site = Site::new(request.options, &source, &folders.main, session)?;
        let usable = stored.clone();
        Ok(Converter {
            input,
            disk,
            folders,
            site,
            source,
            stored,
            usable,
            kept: BTreeSet::new(),
            keeps_edits: false,
        })
    }

    /// Gives these services, or all if there are none, a new version. The source records that, so that the next
    /// conversion arrives at the same version.
    pub(super) fn recreate(&mut self, services: &[String]) {
        let release = self.source.read + 1;
        if services.is_empty() {
            self.input.recreated = [(ALL_SERVICES.to_owned(), release)].into();
        }
        self.input.recreated.extend(services.iter().map(|service| (service.clone(), release)));
    }

    pub(super) fn convert(&self, facts: &Facts) -> Result<Conversion, Failure> {
        self.site.forget_mounts();
        let recorder = Recorder {
            disk: self.disk,
            folders: &self.folders,
            site: &self.site,
            stored: &self.usable,
            kept: &self.kept,
            recording: RefCell::default(),
        };
        let stack = compose::convert(&self.input, &recorder, facts)
            .map_err(|errors| with_missing_variables(errors, &self.input, &recorder))?;
        let Recording { mut source, files: mut variables, from_cell } = recorder.recording.into_inner();
        source.project.clone_from(&stack.project);
        source.profiles.clone_from(&self.input.profiles);
        source.folder.clone_from(&self.site.folder);
        source.renames_builds = self.input.renames_builds;
        source.ignored.clone_from(&stack.ignored);
        source.recreated.clone_from(&self.input.recreated);
        source.named = self.input.files.iter().map(|path| self.folders.portable(path)).collect();

        for (name, line) in &stack.file_variables {
            // A stored file still has the line that `covey env set` has replaced, and that is no choice of this user.
            let is_replaced = from_cell.contains(&file_key(&self.folders.portable(&line.file)))
                && self.usable.get(name).is_some_and(|stored| stored.origin == VariableOrigin::Set);
            if !is_replaced {
                variables.insert(
                    name.clone(),
                    StackVariable::new(line.value.clone(), VariableOrigin::EnvFileLine),
                );
            }
        }
        for (name, value) in &stack.variables {
            let origin = if self.input.variables.contains_key(name) {
                VariableOrigin::Environment
            } else if self.input.env_files.is_empty() {
                VariableOrigin::DotEnv
            } else {
                VariableOrigin::EnvFileOption
            };
            variables.insert(name.clone(), StackVariable::new(value.clone(), origin));
        }
        keep_authors(&self.usable, &mut variables);
        Ok(Conversion { stack, source, variables })
    }

    /// Finds what the first conversion would undo, and decides whether later conversions keep it. Returns what is kept.
    pub(super) fn settle_changes(
        &mut self,
        draft: &Conversion,
        request: &Request<'_>,
        purpose: Purpose,
    ) -> Result<Vec<String>, Failure> {
        let with_sets = |job: &compose::Job| {
            // The job may need its image to be valid.
            let file = jobfile::from_document(job.document.clone(), "--set", &request.sets_of(&job.name));
            file.map_or_else(|_| job.document.clone(), |file| file.document)
        };
        let documents: Vec<Value> = draft.stack.jobs.iter().map(with_sets).collect();
        let edits = self.source.edits.iter().filter(|edit| fate_of(edit, &documents) == EditFate::Contested);
        let mut changes: Vec<String> = edits.map(describe_edit).collect();
        let names = contested_variables(&self.stored, &draft.variables, &self.source.user);
        for (name, old) in self.stored.iter().filter(|(name, _)| names.contains(name)) {
            let by = old.by.as_deref().unwrap_or("covey");
            changes.push(format!("{name}, which {by} set ({})", output::sources::origin(old.origin)));
        }
        // A follower names its commit, and the repository decides what the files are.
        let is_own_deployment = request.options.copy.is_none() && request.options.commit.is_none();
        let editor = self.editor_of_other_files(draft).filter(|_| is_own_deployment);
        changes
            .extend(editor.iter().map(|by| format!("the Compose file, which {by} edited on the web page")));

        self.keeps_edits = request.on_changes == OnChanges::Keep;
        if !changes.is_empty() && request.options.copy.is_none() {
            match self.keeps_edits {
                true => {
                    say!("these changes are not in your files or your environment, and stay as they are:")
                }
                false => {
                    say!("these changes are not in your files or your environment, and would be overwritten:")
                }
            }
            changes.iter().for_each(|change| say!("  {}", printable(change)));
            if request.on_changes == OnChanges::Ask && purpose == Purpose::Run {
                self.keeps_edits = ask_to_keep()?;
            }
        }
        if editor.is_some() && self.keeps_edits && purpose == Purpose::Run {
            let message = "an edit from the web page cannot be merged into your Compose file";
            let hint = format!("`covey stack source {}` prints the edited file", draft.stack.name);
            return Err(Failure::conflict(message, &hint));
        }
        for name in names {
            if self.keeps_edits {
                self.kept.insert(name.clone());
                self.input
                    .variables
                    .extend(self.input.stored.get(name).map(|value| (name.clone(), value.clone())));
            } else {
                self.usable.remove(name);
            }
        }
        self.input.stored = interpolated(&self.usable);
        self.input.overrides = values_from(&self.usable, &[VariableOrigin::Set]);
        if purpose == Purpose::Run && request.options.copy.is_none() {
            self.check_choice_of_files(request.on_changes)?;
        }
        Ok(if self.keeps_edits && request.options.copy.is_none() { changes } else { Vec::new() })
    }

    /// Fails if `COMPOSE_FILE` has chosen the stack's files, and the user has not chosen others. The default files often
    /// include an override for development.
    fn check_choice_of_files(&self, on_changes: OnChanges) -> Result<(), Failure> {
        let is_by_default =
            self.input.chosen_by == ChosenBy::Convention && on_changes != OnChanges::Overwrite;
        let is_lost = is_by_default || self.kept.contains(FILES_VARIABLE);
        let Some(stored) = self.input.stored.get(FILES_VARIABLE).filter(|_| is_lost) else { return Ok(()) };
        let message = format!(
            "the stack was deployed with {FILES_VARIABLE}={}, but this command would use other files",
            printable(stored)
        );
        let hint = "run it beside a .env with that line, or name the files with -f; `covey up --overwrite` deploys your files instead";
        Err(Failure::conflict(message, hint))
    }

    /// Returns who has edited the stored files on the page, if the draft has other texts.
    fn editor_of_other_files(&self, draft: &Conversion) -> Option<String> {
        let offered = draft.source.source_files();
        let is_same =
            offered.iter().map(|file| &file.text).eq(self.source.files.iter().map(|file| &file.text));
        self.source.edited_by.clone().filter(|_| !is_same)
    }

    /// Returns the stored edits of these jobs.
    pub(super) fn edits_of(&self, jobs: &[String]) -> Vec<Edit> {
        self.source.edits.iter().filter(|edit| jobs.contains(&edit.job)).cloned().collect()
    }

    /// Applies `--set` and the edits that stay to the last conversion, and assembles the release.
    pub(super) fn finish(
        &self,
        last: &Conversion,
        request: &Request<'_>,
        facts: &Facts,
    ) -> Result<Finished, Failure> {
        let Conversion { stack, source, variables } = last;
        let mut variables = variables.clone();
        let set = self.usable.iter().filter(|(_, variable)| variable.origin == VariableOrigin::Set);
        variables.extend(set.map(|(name, variable)| (name.clone(), variable.clone())));

        let mut source = source.clone();
        if json!(source.mounts).to_string().len() > MAX_MOUNT_BYTES {
            source.mounts.clear();
        }
        // The cell must never release other jobs than this machine would, such as one with another volume.
        let documents_of =
            |stack: &Stack| stack.jobs.iter().map(|job| job.document.clone()).collect::<Vec<_>>();
        let repeated = source.convert(&variables, facts);
        source.needs_client = !repeated.is_ok_and(|repeated| documents_of(&repeated) == documents_of(stack));
        source.forget_seeds();

        let mut documents = Vec::new();
        for job in &stack.jobs {
            let file = jobfile::from_document(job.document.clone(), "--set", &request.sets_of(&job.name))?;
            source.overrides.extend(Edit::between(&job.name, &job.document, &file.document));
            documents.push(file.document);
        }
        let edits = keep_edits(&self.source.edits, &mut documents, self.keeps_edits);
        let files =
            documents.into_iter().map(|document| jobfile::from_document(document, "--keep-changes", &[]));

        let mut patch = Vec::new();
        if !self.source.files.is_empty() {
            patch = output::sources::file_changes(&self.source.files, &source.source_files());
            patch.extend(output::sources::variable_changes(&self.stored, &variables));
        }
        let release = ReleaseInputs {
            stack: stack.name.clone(),
            read: Some(self.source.read),
            commit: request.options.commit.clone().or_else(|| commit_of(&self.folders.main)),
            source: Some(Source {
                json: json!(source).to_string().into(),
                builds: image_names(stack),
                ignored: stack.ignored.clone(),
                folder: self.site.folder.clone(),
            }),
            variables,
            edits,
            ..ReleaseInputs::default()
        };
        Ok(Finished { files: files.collect::<Result<_, _>>()?, release, patch })
    }
}

impl Conversion {
    /// Fails if the cell could not store the Compose files.
    pub(super) fn check_size(&self) -> Result<(), Failure> {
        Ok(self.source.check_size()?)
    }
}

/// Asks the user whether to keep the changes. Fails if they choose neither to keep nor to overwrite them.
fn ask_to_keep() -> Result<bool, Failure> {
    if !stdin().is_terminal() {
        let message = "the stack has changes that this would undo, and there is no terminal to ask on";
        let hint = "add --overwrite to undo them, or --keep-changes to keep them";
        return Err(Failure::conflict(message, hint));
    }
    let mut answer = String::new();
    write!(stderr(), "Overwrite them, keep them, or cancel? [o/k/C] ")
        .and_then(|()| stdin().read_line(&mut answer))
        .map_err(Failure::system("ask what to do"))?;
    match answer.trim().to_lowercase().as_str() {
        "o" | "overwrite" | "y" | "yes" => Ok(false),
        "k" | "keep" => Ok(true),
        _ => Err(Failure::new(ErrorCode::Interrupted, "it was cancelled; nothing has changed", None)),
    }
}

/// Returns the commit that is checked out in a folder, if that is in a Git repository.
fn commit_of(folder: &Path) -> Option<String> {
    // A hostile folder can look like a repository, whose configuration git would obey.
    if within::current().is_some() {
        return None;
    }
    let mut git = Command::new("git");
    let output = git
        .arg("-C")
        .arg(folder)
        .args(["rev-parse", "--verify", "HEAD"])
        .stdin(Stdio::null())
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
