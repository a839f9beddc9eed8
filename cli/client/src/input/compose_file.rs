//! Loads jobs from Compose files. The `compose` crate does the conversion, while this module reads the disk,
//! queries the cell and builds images.

mod architecture;
mod build;
pub(crate) mod context;
mod disk;
mod in_place;
mod record;
pub(crate) mod services;
pub(crate) mod settings;
pub(crate) mod stored;
pub(crate) mod within;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{self, PathBuf},
};

use api::{
    JobName,
    calls::{self, ReleaseInputs},
    documents::{
        List,
        images::ImagePorts,
        job::{JobDetails, JobSummary},
        volumes::Volumes,
    },
};
use compose::{ChosenBy, Facts, HeldVolume, ImageFacts, Input, Job, Message, OtherJob, Predecessor, Stack};
use futures_util::{StreamExt as _, stream};
use jobtext::{
    source::is_yaml,
    stack::{RULES, check, check_names, error_at, held_volumes, located},
};
use ledger::Origin;
use model::{error::ErrorCode, job::stack::STACK_LABEL};
use serde_json::Value;

use self::{
    build::{build_images, image_names, note_skipped_builds},
    disk::RealDisk,
    stored::{Converter, Finished},
};
use crate::{
    args::jobs::{
        run::{OnChanges, Run},
        stack::ComposeOptions,
        up::Pull,
    },
    document,
    failure::Failure,
    jobfile::{self, DocumentOverride, JobFile, JobFileError},
    output::{current_user, printable},
    session::Session,
};

/// How many images are looked up at a time.
const PARALLEL_IMAGES: usize = 4;

pub(crate) struct Request<'a> {
    pub(crate) files: &'a [String],
    pub(crate) options: &'a ComposeOptions,
    /// The owner of the jobs, or `None` for the current user.
    pub(crate) owner: Option<&'a String>,
    /// Overrides that apply to every job.
    pub(crate) sets: &'a [DocumentOverride],
    pub(crate) on_changes: OnChanges,
}

impl<'a> Request<'a> {
    /// Reads the files for the current user, without overrides.
    pub(crate) fn new(files: &'a [String], options: &'a ComposeOptions) -> Self {
        Request { files, options, owner: None, sets: &[], on_changes: OnChanges::Ask }
    }

    /// Returns the request of a `covey run` whose overrides are `sets`.
    pub(crate) fn of(args: &'a Run, sets: &'a [DocumentOverride]) -> Self {
        Request {
            files: &args.sources,
            options: &args.compose,
            owner: args.owner.as_ref(),
            sets,
            on_changes: args.on_changes(),
        }
    }

    /// Returns the overrides for one job, including its `--scale`.
    fn sets_of(&self, job: &str) -> Vec<DocumentOverride> {
        let count = self.options.selection.counts.get(job).map(|count| DocumentOverride::count(*count));
        self.sets.iter().cloned().chain(count).collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The jobs are only displayed, so nothing is built and the cell need not be reachable.
    Show,
    /// Like `Show`, but the user gets job files to review, so Traefik's labels become domains.
    Convert,
    Run,
}

pub(crate) struct Converted {
    pub(crate) files: Vec<JobFile>,
    pub(crate) origin: Origin,
    /// The values of the secrets that the files define, by name.
    pub(crate) secrets: BTreeMap<String, Vec<u8>>,
    /// The jobs whose volumes a renamed service takes over.
    pub(crate) predecessors: Vec<Predecessor>,
    /// The names of the owner's jobs that have not ended.
    pub(crate) running: Vec<String>,
    /// The jobs that the user has not selected.
    pub(crate) left_out: Vec<String>,
    /// The images of the services with `build`.
    pub(crate) builds: BTreeSet<String>,
    pub(crate) places: Places,
    /// The source and the variables.
    pub(crate) release: ReleaseInputs,
    /// How these differ from what the cell has, as the lines of a patch.
    pub(crate) patch: Vec<String>,
    /// Whether the user has chosen to keep the changes that were made outside of their files.
    pub(crate) keeps_changes: bool,
}

/// The source locations of the converted jobs.
#[derive(Default)]
pub(crate) struct Places(Vec<Job>);

impl Places {
    /// Prefixes a refusal from the cell with a file and line, if it is about one of the stack's jobs.
    pub(crate) fn add_to(&self, failure: Failure) -> Failure {
        let Failure::Refused(refusal) = failure else { return failure };
        jobtext::words::reword_refusal(refusal, &self.0).into()
    }
}

/// Returns whether the paths are Compose files.
///
/// # Errors
/// Fails if Compose files are mixed with other files.
pub(crate) fn is_compose(paths: &[String]) -> Result<bool, Failure> {
    match paths.iter().filter(|path| is_yaml(path)).count() {
        0 => Ok(false),
        count if count == paths.len() => Ok(true),
        _ => Err(Failure::Arguments(
            "Compose files cannot be mixed with job files: run them one after the other".into(),
        )),
    }
}

/// Returns the jobs as far as they are known without a cell and without images. Errors are left for [`read`] to report.
pub(crate) fn draft_documents(request: &Request<'_>) -> Vec<Value> {
    let Ok((input, first)) = input(request, Purpose::Show) else { return Vec::new() };
    let disk = RealDisk::of(&input, &first);
    let Ok(draft) = compose::convert(&input, &disk, &Facts::default()) else { return Vec::new() };
    let mut documents = Vec::new();
    for job in draft.jobs {
        match jobfile::from_document(job.document.clone(), "--set", request.sets) {
            Ok(file) => documents.push(file.document),
            // The job may need its image to be valid. Without overrides, the draft's keys are final.
            Err(_) if request.sets.is_empty() => documents.push(job.document),
            Err(_) => {}
        }
    }
    documents
}

/// Converts the files, and prints the notes.
pub(crate) async fn read(
    request: &Request<'_>,
    purpose: Purpose,
    session: &Session,
) -> Result<Converted, Failure> {
    let (input, first) = input(request, purpose)?;
    let owner = request.owner.map_or(current_user(), String::as_str);
    let cell = ask_cell(owner, session).await;
    let mut facts = Facts::default();
    let disk = RealDisk::of(&input, &first);
    facts.volumes.extend(cell.iter().flat_map(|(_, volumes)| volumes.iter().cloned()));
    if let Ok((jobs, _)) = &cell {
        let stack = compose::stack_name(&input, &disk).map_err(failure)?;
        facts.deployed_tasks = deployed_tasks(&stack, jobs, session).await?;
    }
    // Validate the files before building anything. Skip `domain` for now, because its port may come from the
    // image.
    let mut converter = Converter::new(input, &disk, request, purpose, session).await?;
    if request.options.force_recreate {
        converter.recreate(&request.options.recreate_only);
    }
    // The option also helps if the conversion fails because it cannot read a folder.
    let offered = converter.convert(&facts);
    if request.options.copy.is_none() {
        converter.site.mention_option();
    }
    let mut offered = offered?;
    services::select(&mut offered.stack, &request.options.selection);
    services::check_files(&offered.stack)?;
    for key in request.options.ignore.iter().filter(|key| !offered.stack.ignored.contains(*key)) {
        say!("note: --ignore {} has no effect, because covey refuses nothing of that name", printable(key));
    }
    if purpose == Purpose::Run {
        offered.check_size()?;
    }
    let kept_changes = converter.settle_changes(&offered, request, purpose)?;
    // Only a follower names a commit.
    if request.options.commit.is_some() && !kept_changes.is_empty() {
        session.out.print_json(&serde_json::json!({ "kept_changes": kept_changes }))?;
    }
    let mut draft = converter.convert(&facts)?.stack;
    services::select(&mut draft, &request.options.selection);
    check(&draft, |key| key != "domain").map_err(Failure::Configuration)?;
    let is_first = !request.options.is_repeat();
    if is_first {
        note_outside_paths(&draft, &disk);
    }
    let jobs = match cell {
        Ok((jobs, _)) => {
            check_names(&draft, &jobs)?;
            if request.options.copy.is_none() && !request.options.selection.jobs.is_empty() {
                services::check_companions(&draft, &jobs, &facts)?;
            }
            // A copy gets its data from the original, or is meant to start empty.
            if purpose != Purpose::Convert && request.options.copy.is_none() {
                draft.check_external_volumes().map_err(failure)?;
            }
            if purpose == Purpose::Run {
                converter.site.check(&draft, owner, request.options.yes, session).await?;
            }
            if request.options.selection.pull == Some(Pull::Never) {
                services::check_images_are_in_cell(&draft, &facts, session).await?;
            }
            disk.match_architecture(session).await?;
            if draft.has_node_paths() {
                facts.other_jobs = jobs_of_other_stacks(&draft, &jobs, session).await?;
                converter.convert(&facts)?;
            }
            if is_first {
                if purpose == Purpose::Run {
                    build_images(&draft, request, session).await?;
                }
                pull_images(&draft, purpose, session).await?;
            }
            facts.images = describe_images(&draft, purpose, session).await?;
            jobs
        }
        Err(why) if purpose == Purpose::Run => return Err(why),
        Err(why) => {
            say!("note: the ports that the images expose are missing: {}", printable(&why.to_string()));
            Vec::new()
        }
    };
    let mut last = converter.convert(&facts)?;
    let others = services::select(&mut last.stack, &request.options.selection);
    let left_out: Vec<String> = others.into_iter().map(|job| job.name).collect();
    services::drop_idle_dependencies(&mut last.stack, &left_out, &jobs);
    check(&last.stack, |_| true).map_err(Failure::Configuration)?;
    let Finished { files, mut release, patch } = converter.finish(&last, request, &facts)?;
    release.edits.extend(converter.edits_of(&left_out));
    let stack = last.stack;
    let new = stack.jobs.iter().filter(|job| jobs.iter().all(|known| known.name != job.name));
    let mut notes: Vec<&Message> = stack.notes.iter().chain(new.flat_map(|job| &job.remarks)).collect();
    notes.sort_by_key(|note| (&note.place.source.path, note.place.span.start));
    if is_first {
        notes.iter().for_each(|note| say!("{}", printable(&note.to_string())));
    }
    match purpose {
        Purpose::Run => disk.send_images(&stack.jobs, session).await?,
        Purpose::Show | Purpose::Convert if disk.has_images() => {
            say!("note: only `covey up` sends the images with large files")
        }
        Purpose::Show | Purpose::Convert => {}
    }
    let documents: Vec<Value> = stack.jobs.iter().map(|job| job.document.clone()).collect();
    let builds = image_names(&stack);
    let origin = Origin {
        file: first.display().to_string(),
        digest: oci_image::digest::Digest::of(Value::from(documents).to_string().as_bytes()).hex(),
        arguments: [(STACK_LABEL.to_owned(), stack.name)].into(),
        selectors: vec![STACK_LABEL.to_owned()],
    };
    let running = jobs.iter().filter(|job| !job.has_ended()).map(|job| job.name.clone()).collect();
    Ok(Converted {
        builds,
        left_out,
        files,
        origin,
        predecessors: stack.predecessors,
        running,
        secrets: stack.secrets,
        places: Places(stack.jobs),
        release,
        patch,
        keeps_changes: converter.keeps_edits,
    })
}

/// Returns the name of the stack that the files describe, without converting its services.
pub(crate) fn stack_name(files: &[String]) -> Result<String, Failure> {
    let options = services::CHOSEN.get().map(|chosen| chosen.options.clone()).unwrap_or_default();
    Ok(services::outline(files, &options)?.stack)
}

/// Lists what the files read outside their folder, before any of it is sent.
fn note_outside_paths(stack: &Stack, disk: &RealDisk) {
    for build in stack.jobs.iter().filter_map(|job| job.build.as_ref()).filter(|build| !build.is_url) {
        disk.record(&build.context);
        build.dockerfile.iter().for_each(|file| disk.record(file));
    }
    for path in disk.outside_paths() {
        say!(
            "note: the Compose file reads {}, which is outside its folder",
            printable(&path.to_string_lossy())
        );
    }
}

/// Returns the converter's input and the absolute path of the first file.
fn input(request: &Request<'_>, purpose: Purpose) -> Result<(Input, PathBuf), Failure> {
    let first = request.files.first().map_or("", String::as_str);
    let unreadable = |source| JobFileError::Read { file: first.to_owned(), source };
    let absolute = path::absolute(first).map_err(unreadable)?;
    let within = within::current();
    within.map(|within| within.resolve(&absolute)).transpose().map_err(unreadable)?;
    // Resolve only the directory. If the file is a symbolic link, the link's own directory names the stack.
    let directory = absolute.parent().unwrap_or(&absolute).canonicalize().map_err(unreadable)?;
    // `covey compose` passes its files on with `--file`, even if it has found them itself.
    let options = services::CHOSEN.get().map_or(request.options, |chosen| &chosen.options);
    let chosen_by = match settings::files(&settings::folder(), &options.env_file) {
        Ok(Some(files)) if files == request.files => ChosenBy::Variable(settings::folder()),
        _ if options.has_all_files || request.files.len() > 1 => ChosenBy::Option,
        _ => ChosenBy::Convention,
    };
    let sharing = request.options.copy.as_ref().filter(|copy| copy.shares_images);
    let input = Input {
        images_of: sharing.map(|copy| copy.original.name.clone()),
        files: request.files.iter().map(PathBuf::from).collect(),
        chosen_by,
        directory: directory.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        stack: request.options.stack.clone(),
        profiles: request.options.profile.clone(),
        ignored: request.options.ignore.iter().cloned().collect(),
        renames_builds: within.is_some(),
        converts_traefik_labels: purpose == Purpose::Convert,
        defers_file_errors: !request.options.selection.jobs.is_empty(),
        rules: RULES,
        ..settings::of_client(&request.options.env_file)
    };
    Ok((input, directory.join(absolute.file_name().unwrap_or_default())))
}

/// The owner's jobs, and their volumes.
async fn ask_cell(owner: &str, session: &Session) -> Result<(Vec<JobSummary>, Vec<HeldVolume>), Failure> {
    let jobs: List<JobSummary> = session.read(calls::ListJobs {}).await?;
    let held: List<Volumes> = session.read(calls::ListVolumes {}).await?;
    Ok((jobs.items.into_iter().filter(|job| job.owner == owner).collect(), held_volumes(held.items, owner)))
}

/// Returns the `task` table of each job of the stack. `jobs` lists all of the owner's jobs.
async fn deployed_tasks(
    stack: &str,
    jobs: &[JobSummary],
    session: &Session,
) -> Result<BTreeMap<String, Value>, Failure> {
    let mut tasks = BTreeMap::new();
    for job in jobs.iter().filter(|job| job.labels.get(STACK_LABEL).is_some_and(|name| name == stack)) {
        let name = JobName { owner: Some(job.owner.clone()), name: job.name.clone() };
        let details: JobDetails = session.read(calls::ShowJob { job: name }).await?;
        tasks.insert(job.name.clone(), details.document["task"].clone());
    }
    Ok(tasks)
}

/// Returns the active jobs that belong to other stacks. `jobs` lists all of the owner's jobs.
async fn jobs_of_other_stacks(
    stack: &Stack,
    jobs: &[JobSummary],
    session: &Session,
) -> Result<Vec<OtherJob>, Failure> {
    let mut others = Vec::new();
    for job in jobs.iter().filter(|job| !job.has_ended()) {
        let Some(of_stack) = job.labels.get(STACK_LABEL).filter(|name| **name != stack.name) else {
            continue;
        };
        let name = JobName { owner: Some(job.owner.clone()), name: job.name.clone() };
        let details: JobDetails = session.read(calls::ShowJob { job: name }).await?;
        others.push(OtherJob {
            name: job.name.clone(),
            stack: of_stack.clone(),
            document: details.document,
            node: details.tasks.into_iter().find_map(|task| task.node),
        });
    }
    Ok(others)
}

/// Pulls the images of services with `pull_policy: always`, so that their tags match the registry.
async fn pull_images(stack: &Stack, purpose: Purpose, session: &Session) -> Result<(), Failure> {
    let images: BTreeMap<_, _> =
        stack.jobs.iter().filter(|job| job.pulls).map(|job| (&job.image, job)).collect();
    for (image, job) in images {
        if purpose != Purpose::Run {
            say!("note: only `covey up` asks the registry for a newer {}", printable(image));
            continue;
        }
        say!("pulling {}", printable(image));
        let pulled = session.ask_with_bar(calls::PullImage { reference: image.clone() }).await;
        if let Err(Failure::Refused(why)) = pulled {
            check_registry(image, session).await?;
            let message = format!("cannot pull the image: {}", why.message);
            return Err(error_at(job.place_of_image(), message, why.hint).into());
        }
        pulled?;
    }
    Ok(())
}

async fn describe_images(
    stack: &Stack,
    purpose: Purpose,
    session: &Session,
) -> Result<BTreeMap<String, ImageFacts>, Failure> {
    let unbuilt = match purpose {
        Purpose::Run => BTreeSet::new(),
        Purpose::Show | Purpose::Convert => note_skipped_builds(stack, session).await,
    };
    let named =
        stack.jobs.iter().filter(|job| !job.image.starts_with("file://") && !unbuilt.contains(&job.image));
    let images: BTreeMap<&String, &Job> = named.map(|job| (&job.image, job)).collect();
    let ask = |(image, job): (&String, &Job)| {
        let image = image.clone();
        let place = job.place_of_image().clone();
        async move { (image.clone(), place, session.ask(calls::InspectImage { reference: image }).await) }
    };
    let answers: Vec<_> = stream::iter(images.into_iter().map(ask)).buffered(PARALLEL_IMAGES).collect().await;
    let mut all = BTreeMap::new();
    let mut errors = Vec::new();
    for (image, place, answer) in answers {
        match (answer, purpose) {
            (Ok(answer), _) => {
                let ImagePorts { ports, volumes, .. } = document::read(&answer)?;
                all.insert(image, ImageFacts { ports, volumes });
            }
            (Err(Failure::Refused(why)), Purpose::Run) => {
                check_registry(&image, session).await?;
                errors.push(error_at(&place, why.message, why.hint))
            }
            (Err(why), Purpose::Run) => return Err(why),
            (Err(why), Purpose::Show | Purpose::Convert) => {
                say!(
                    "note: the ports that {} exposes are missing: {}",
                    printable(&image),
                    printable(&why.to_string())
                );
            }
        }
    }
    if errors.is_empty() { Ok(all) } else { Err(Failure::Configuration(errors)) }
}

/// Fails if a follower lacks an image because the registry is unreachable. The error's code then keeps the follower
/// from blaming the commit.
async fn check_registry(image: &str, session: &Session) -> Result<(), Failure> {
    if within::current().is_none() {
        return Ok(());
    }
    match session.ask(calls::PullImage { reference: image.to_owned() }).await {
        Err(Failure::Refused(why)) if why.code == ErrorCode::Unreachable => Err(why.into()),
        _ => Ok(()),
    }
}

fn failure(errors: Vec<Message>) -> Failure {
    Failure::Configuration(located(errors))
}
