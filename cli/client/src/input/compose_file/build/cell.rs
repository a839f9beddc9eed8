//! Builds in the cell: starts the stack's build job, and runs buildah in its task.
//!
//! Buildah pulls nothing. When it lacks an image, the node supplies that, and buildah starts again from its cache.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::{JobName, calls};
use indicatif::HumanBytes;
use model::{
    error::{ErrorCode, Refusal},
    image::Architecture,
};
use oci_image::{digest::Digest, reference::Reference};
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    OUTPUT_HINT, Wanted, cache,
    task::{Task, missing_image, succeeded},
};
use crate::{
    failure::Failure,
    input::compose_file::{check_registry, context::Context},
    os::Termination,
    output::printable,
    session::Session,
};

/// How long to wait for another build, or for a task that may be ending.
const PAUSE: Duration = Duration::from_secs(2);
const MAX_INTERRUPTIONS: usize = 10;
/// The most images that one Dockerfile can use.
const MAX_BASES: usize = 64;

/// An image with the files that it is built from.
struct Image<'a> {
    wanted: &'a Wanted<'a>,
    context: Arc<Context>,
}

pub(super) enum Outcome {
    Built,
    /// The cell has refused to start a build, for example because it cannot get the builder's image.
    NotStarted(Refusal),
}

pub(super) async fn build(
    stack: &JobName,
    all: &[Wanted<'_>],
    session: &Session,
) -> Result<Outcome, Failure> {
    for architecture in Architecture::ALL {
        let mut images = Vec::new();
        for wanted in all.iter().filter(|wanted| wanted.architecture == architecture) {
            Context::check(wanted.build).map_err(|why| wanted.failed(&why.to_string(), None))?;
            images.push(wanted);
        }
        if images.is_empty() {
            continue;
        }
        let termination = Termination::catch();
        let task = match start(stack, architecture, &termination, session).await {
            Err(Failure::Refused(refusal)) if is_lasting(&refusal) => {
                return Ok(Outcome::NotStarted(refusal));
            }
            started => started?,
        };
        let done = tokio::select! {
            biased;
            () = termination.requested() => Err(cancelled()),
            done = build_all(&images, &task) => done,
            never = task.keep_alive() => match never {},
        };
        // Another signal ends the program at once.
        drop(termination);
        task.remove().await;
        done?;
    }
    Ok(Outcome::Built)
}

/// Whether the cell cannot build at all, as opposed to being busy or without a placer.
fn is_lasting(refusal: &Refusal) -> bool {
    matches!(
        refusal.code,
        ErrorCode::Denied | ErrorCode::Unsupported | ErrorCode::NotFound | ErrorCode::Invalid
    )
}

fn cancelled() -> Failure {
    let hint = "the next build continues from its cache".to_owned();
    Failure::Interrupted { goes_on: "the build was cancelled".to_owned(), hint }
}

/// Creates the job as soon as the stack has no other build. A signal does not cancel a request, which could still
/// create the job afterwards.
async fn start<'a>(
    stack: &JobName,
    architecture: Architecture,
    termination: &Termination,
    session: &'a Session,
) -> Result<Task<'a>, Failure> {
    let mut is_waiting = false;
    loop {
        let call = calls::StartBuild { stack: stack.clone(), architecture: architecture.name().to_owned() };
        match session.read(call).await {
            Ok(started) => {
                return Ok(Task { job: JobName { owner: stack.owner.clone(), name: started.job }, session });
            }
            Err(Failure::Refused(refusal)) if refusal.code == ErrorCode::Conflict => {
                if !is_waiting {
                    say!("covey: the build is waiting, because another build of {} is running", stack.name);
                }
                is_waiting = true;
            }
            Err(why) => return Err(why),
        }
        tokio::select! {
            () = termination.requested() => return Err(cancelled()),
            () = sleep(PAUSE) => {}
        }
    }
}

/// Builds the images, and continues if the task is evicted or the connection breaks.
async fn build_all(images: &[&Wanted<'_>], task: &Task<'_>) -> Result<(), Failure> {
    let mut built = 0;
    let mut interruptions = 0;
    loop {
        task.until_running().await?;
        let attempt = async {
            task.prepare().await?;
            while let Some(&wanted) = images.get(built) {
                Image::read(wanted).await?.build(task).await?;
                built += 1;
            }
            Ok::<(), Failure>(())
        };
        let Err(why) = attempt.await else { return Ok(()) };
        interruptions += 1;
        if interruptions > MAX_INTERRUPTIONS || !was_interrupted(&why, task).await {
            return Err(why);
        }
        say!("covey: the build was interrupted, and continues from its cache");
    }
}

async fn was_interrupted(why: &Failure, task: &Task<'_>) -> bool {
    match why {
        Failure::ConnectionLost { .. } => true,
        Failure::Refused(refusal) if refusal.code == ErrorCode::Denied => false,
        _ => {
            // A step can die before the rest of its task.
            sleep(PAUSE).await;
            !task.is_prepared().await
        }
    }
}

impl<'a> Image<'a> {
    /// Reads the files just before they are sent, because they may have changed during a wait.
    async fn read(wanted: &'a Wanted<'a>) -> Result<Image<'a>, Failure> {
        let build = wanted.build.clone();
        // Hashing can take minutes, during which the task must be kept alive.
        let read = spawn_blocking(move || Context::read(&build)).await.unwrap_or_else(|why| Err(why.into()));
        let context = read.map_err(|why| wanted.failed(&why.to_string(), None))?;
        Ok(Image { wanted, context: Arc::new(context) })
    }

    fn service(&self) -> &str {
        &self.wanted.job.name
    }

    async fn build(&self, task: &Task<'_>) -> Result<(), Failure> {
        let Wanted { job, build, .. } = self.wanted;
        say!("building {} in the cell for {}", printable(&job.image), self.wanted.platform());
        self.send_context(task).await?;
        let mut options = vec![format!("--platform={}", self.wanted.platform())];
        options.extend(build.target.iter().map(|target| format!("--target={target}")));
        options.extend(build.arguments.iter().map(|(name, value)| format!("--build-arg={name}={value}")));

        let key = Digest::of(options.join("\n").as_bytes()).hex();
        let known = task.must(self.service(), &["dockerfile", &key], self.context.dockerfile.clone()).await?;
        let mut bases = BTreeSet::new();
        for base in known.lines().filter(|line| line.parse::<Reference>().is_ok()).take(MAX_BASES) {
            self.provide(base, task).await?;
            bases.insert(base.to_owned());
        }
        for (number, (id, value)) in build.secrets.iter().enumerate() {
            task.must(self.service(), &["secret", &number.to_string()], value.clone()).await?;
            options.push(format!("--secret=id={id},src=/dev/shm/secrets/{number}"));
        }
        let version = task.must(self.service(), &["version"], Vec::new()).await?;
        options.extend(cache::option(&version, Some(&self.context.dockerfile), &build.context));

        let mut step = vec!["build"];
        step.extend(options.iter().map(String::as_str));
        loop {
            let ended = task.run(self.service(), &step, Vec::new()).await?;
            if ended.code == Some(0) {
                break;
            }
            match missing_image(&ended.tail) {
                Some(base) if bases.len() < MAX_BASES && !bases.contains(&base) => {
                    self.provide(&base, task).await?;
                    bases.insert(base);
                }
                _ => return Err(self.wanted.failed(&ended.cause(), ended.hint().or(Some(OUTPUT_HINT)))),
            }
        }
        say!("storing the image {}", printable(&job.image));
        let call = calls::ImportBuild { job: task.job.clone(), name: job.image.clone() };
        task.session.ask_with_bar(call).await.map(drop)
    }

    /// Brings the task's mirror of the context up to date.
    async fn send_context(&self, task: &Task<'_>) -> Result<(), Failure> {
        let changes =
            self.context.changes_since(&task.must(self.service(), &["manifest"], Vec::new()).await?);
        say!(
            "sending {} of the build's files ({})",
            changes.changed_files,
            HumanBytes(changes.changed_bytes)
        );
        let mut removed = Vec::new();
        for path in &changes.removed {
            removed.extend_from_slice(path.to_string_lossy().as_bytes());
            removed.push(0);
        }
        let scope = if changes.starts_over { "all" } else { "listed" };
        task.must(self.service(), &["remove", scope], removed).await?;
        if changes.changed_files > 0 {
            let context = Arc::clone(&self.context);
            let ended = task.run_with(self.service(), &["unpack"], move |to| context.write_tar(&changes, to));
            succeeded(&ended.await?)?;
        }
        task.must(self.service(), &["record"], self.context.manifest().into_bytes()).await.map(drop)
    }

    /// Makes `base` name the image that it names in the cell now. The node supplies it unless the cache has it.
    async fn provide(&self, base: &str, task: &Task<'_>) -> Result<(), Failure> {
        // If this fails, `SupplyImage` gives the reason.
        let current = task.session.try_read(calls::InspectImage { reference: base.to_owned() }).await;
        let current = current.map(|image| image.digest);
        if let Some(digest) = &current
            && task.run(self.service(), &["name", &tag_for(digest), base], Vec::new()).await?.code == Some(0)
        {
            return Ok(());
        }
        say!("fetching the base image {}", printable(base));
        let call = calls::SupplyImage { job: task.job.clone(), reference: base.to_owned() };
        let supplied = match task.session.ask_with_bar(call).await {
            Err(Failure::Refused(why)) => {
                check_registry(base, task.session).await?;
                return Err(self.wanted.failed(&why.message, why.hint.as_deref()));
            }
            answer => answer?,
        };
        let tag = tag_for(current.as_deref().or(supplied["digest"].as_str()).unwrap_or_default());
        task.must(self.service(), &["load", &tag], Vec::new()).await?;
        task.must(self.service(), &["name", &tag, base], Vec::new()).await.map(drop)
    }
}

/// Returns the tag under which the cache keeps the base with this digest.
fn tag_for(digest: &str) -> String {
    digest.replace(':', "-")
}
