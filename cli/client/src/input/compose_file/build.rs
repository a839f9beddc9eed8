//! Implements `build:`, with a builder on this machine or in the cell.

mod cache;
mod cell;
mod local;
mod task;

use std::collections::BTreeSet;

use api::{JobName, calls};
use compose::{Build, Job, Stack};
use jobtext::stack::error_at;
use model::{error::ErrorCode, image::Architecture};

use self::cell::Outcome;
use super::{Request, architecture};
use crate::{
    args::jobs::stack::Builder,
    failure::Failure,
    output::printable,
    session::{Session, push::engine::with_tag},
};

const OUTPUT_HINT: &str = "the builder's output has the details; nothing was started";

/// An image to build.
struct Wanted<'a> {
    job: &'a Job,
    build: &'a Build,
    architecture: Architecture,
}

impl Wanted<'_> {
    fn failed(&self, why: &str, hint: Option<&str>) -> Failure {
        let message = format!("cannot build the image {}: {why}", self.job.image);
        error_at(self.job.place_of_image(), message, hint.map(String::from)).into()
    }

    fn platform(&self) -> String {
        format!("linux/{}", self.architecture.name())
    }
}

/// Returns the images of all services with `build`.
pub(super) fn image_names(stack: &Stack) -> BTreeSet<String> {
    stack.jobs.iter().filter(|job| job.build.is_some()).map(|job| job.image.clone()).collect()
}

/// Tells the user that a preview builds nothing. Returns the images that have never been built, which must not be
/// looked up in a registry.
pub(super) async fn note_skipped_builds(stack: &Stack, session: &Session) -> BTreeSet<String> {
    let names = image_names(stack);
    let mut unbuilt = BTreeSet::new();
    if names.is_empty() {
        return unbuilt;
    }
    // Without the list, the lookup of each image reports what is wrong.
    let Ok(stored) = session.read(calls::ListImages {}).await else { return unbuilt };
    for name in names {
        let tagged = with_tag(&name);
        // The cell may store the name with another prefix, such as the user's.
        let last_part = tagged.rsplit('/').next();
        if stored.items.iter().any(|image| image.reference.rsplit('/').next() == last_part) {
            say!("note: only `covey up` builds {} again", printable(&name));
        } else {
            say!("note: {} is not built yet, so its ports and volumes are missing here", printable(&name));
            unbuilt.insert(name);
        }
    }
    unbuilt
}

fn note_unbuilt(stack: &Stack, why: &str) {
    for image in image_names(stack) {
        say!("note: using the image {} without building it, because {why}", printable(&image));
    }
}

/// Builds the images of all services with `build`, and stores them in the cell.
pub(super) async fn build_images(
    stack: &Stack,
    request: &Request<'_>,
    session: &Session,
) -> Result<(), Failure> {
    let mut builds: Vec<(&Job, &Build)> =
        stack.jobs.iter().filter_map(|job| Some((job, job.build.as_ref()?))).collect();
    builds.sort_by_key(|(job, _)| &job.image);
    builds.dedup_by_key(|(job, build)| (job.image.clone(), build.clone()));
    if builds.is_empty() || request.options.no_build {
        note_unbuilt(stack, "--no-build is set");
        return Ok(());
    }
    let of_cell = architecture::of_cell(session).await?;
    let mut all = Vec::new();
    for (job, build) in builds {
        let architecture = architecture::required_by(&job.document).unwrap_or(of_cell);
        all.push(Wanted { job, build, architecture });
    }
    let chosen = request.options.builder;
    if chosen != Some(Builder::Cell)
        && let Some(builder) = local::find_builder()
    {
        return local::build(&builder, &all, session).await;
    }
    let why = "neither docker, podman nor buildctl works on this machine";
    if chosen == Some(Builder::Local) {
        let hint = "install one and start its daemon, or use `--builder cell`";
        return Err(Failure::new(ErrorCode::Unsupported, why, Some(hint)));
    }
    let name = JobName { owner: request.owner.cloned(), name: stack.name.clone() };
    let may_skip = chosen.is_none() && all.iter().all(|wanted| wanted.job.names_image);
    match Box::pin(cell::build(&name, &all, session)).await? {
        Outcome::Built => Ok(()),
        Outcome::NotStarted(refusal) if may_skip => {
            note_unbuilt(
                stack,
                &format!("{why}, and the cell cannot build: {}", printable(&refusal.message)),
            );
            if let Some(hint) = &refusal.hint {
                say!("hint: {}", printable(hint));
            }
            Ok(())
        }
        Outcome::NotStarted(refusal) => Err(refusal.into()),
    }
}
