//! The services of a Compose project, and the part of a stack that `covey up SERVICE` deploys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
};

use api::calls;
use compose::{Facts, Job, Outline, Stack};
use jobtext::stack::error_at;
use oci_image::reference::Reference;
use serde_json::json;

use super::{
    Purpose, Request, build_images, disk::RealDisk, failure, image_names, input, note_outside_paths,
    pull_images, stored::Converter,
};
use crate::{
    args::jobs::{
        stack::ComposeOptions,
        up::{Pull, Selection, Step},
    },
    failure::Failure,
    output::printable,
    session::Session,
};

/// The project that the global options of `covey compose` describe.
pub(crate) struct Chosen {
    pub(crate) files: Vec<String>,
    pub(crate) options: ComposeOptions,
}

/// Set only for `covey compose`, before the translated command runs.
pub(crate) static CHOSEN: OnceLock<Chosen> = OnceLock::new();

/// Returns the names of the stack and its services, without converting them.
pub(crate) fn outline(files: &[String], options: &ComposeOptions) -> Result<Outline, Failure> {
    let request = Request::new(files, options);
    let (input, first) = input(&request, Purpose::Show)?;
    let disk = RealDisk::of(&input, &first);
    compose::outline(&input, &disk).map_err(failure)
}

/// Returns the client's variables, together with those of the project's `.env`.
pub(crate) fn environment(
    files: &[String],
    options: &ComposeOptions,
) -> Result<BTreeMap<String, String>, Failure> {
    let (input, first) = input(&Request::new(files, options), Purpose::Show)?;
    compose::environment(&input, &RealDisk::of(&input, &first)).map_err(failure)
}

/// Reduces the stack to the selected jobs and their dependencies, and applies `--pull`. Returns the other jobs.
pub(super) fn select(stack: &mut Stack, selection: &Selection) -> Vec<Job> {
    let built = image_names(stack);
    for job in &mut stack.jobs {
        match selection.pull {
            Some(Pull::Always) => {
                job.pulls = !built.contains(&job.image) && !job.image.starts_with("file://")
            }
            Some(Pull::Missing | Pull::Never) => job.pulls = false,
            Some(Pull::Policy) | None => {}
        }
    }
    if selection.jobs.is_empty() {
        return Vec::new();
    }
    let mut wanted: BTreeSet<&str> = selection.jobs.iter().map(String::as_str).collect();
    let all = std::mem::take(&mut stack.jobs);
    // Each job is listed after its dependencies.
    for job in all.iter().rev() {
        if !selection.no_deps && wanted.contains(job.name.as_str()) {
            let needed = job.document["depends_on"].as_object().into_iter().flat_map(|jobs| jobs.keys());
            let steps = job.document["after"].as_array().into_iter().flatten();
            wanted.extend(needed.map(String::as_str).chain(steps.filter_map(|step| step.as_str())));
        }
    }
    let wanted: BTreeSet<String> = wanted.into_iter().map(String::from).collect();
    let (selected, others): (Vec<Job>, Vec<Job>) =
        all.into_iter().partition(|job| wanted.contains(&job.name));
    // A new value of a secret would restart a service that must stay as it is.
    let documents: String = selected.iter().map(|job| job.document.to_string()).collect();
    stack.secrets.retain(|name, _| documents.contains(&json!(name).to_string()));
    stack.predecessors.retain(|old| wanted.contains(&old.successor));
    stack.jobs = selected;
    others
}

/// Implements `--pull never`: fails if a tag could only come from a registry.
pub(super) async fn check_images_are_in_cell(
    stack: &Stack,
    facts: &Facts,
    session: &Session,
) -> Result<(), Failure> {
    let stored = session.read(calls::ListImages {}).await?.items;
    let built = image_names(stack);
    for job in &stack.jobs {
        let is_deployed = facts.deployed_tasks.values().any(|task| task["image"] == job.image.as_str());
        let Ok(wanted) = job.image.parse::<Reference>() else { continue };
        if is_deployed || built.contains(&job.image) || wanted.digest().is_some() {
            continue;
        }
        if !stored.iter().any(|image| is_name_of(&image.reference, &wanted)) {
            let message = format!("the cell does not have the image {}, and --pull is never", job.image);
            let hint = "fetch it with `covey image pull` or `covey image load`, or leave out --pull";
            return Err(error_at(job.place_of_image(), message, Some(hint.to_owned())).into());
        }
    }
    Ok(())
}

/// Whether a name in the cell stands for `wanted`. A private image has a prefix, and `__` before a registry's port.
fn is_name_of(stored: &str, wanted: &Reference) -> bool {
    let name = stored.split_once(".user.invalid/").map_or(stored, |(_, name)| name);
    let name = name.strip_prefix(model::image::ADMIN_PREFIX).unwrap_or(name);
    name.replace(':', "__") == wanted.to_string().replace(':', "__")
}

/// Runs one step of a deployment, and submits no job.
pub(crate) async fn run_step(step: Step, request: &Request<'_>, session: &Session) -> Result<(), Failure> {
    let (input, first) = input(request, Purpose::Show)?;
    let disk = RealDisk::of(&input, &first);
    let converter = Converter::new(input, &disk, request, Purpose::Show, session).await?;
    let mut stack = converter.convert(&Facts::default())?.stack;
    let given = &request.options.selection;
    select(
        &mut stack,
        &Selection { no_deps: true, pull: given.pull.or(Some(Pull::Always)), ..given.clone() },
    );
    let mut items: BTreeSet<String> = BTreeSet::new();
    match step {
        Step::Check => {}
        Step::Pull => pull_images(&stack, Purpose::Run, session).await?,
        Step::Build => {
            note_outside_paths(&stack, &disk);
            build_images(&stack, request, session).await?;
        }
        Step::Images => items.extend(stack.jobs.into_iter().map(|job| job.image)),
        Step::Services => {
            let services = outline(request.files, request.options)?.services.into_iter();
            let active = services.filter(|service| stack.jobs.iter().any(|job| job.name == service.job));
            items.extend(active.map(|service| service.name));
        }
    }
    if session.out.is_json() {
        return session.out.print_json(&json!({"items": items}));
    }
    items.iter().try_for_each(|item| session.out.print_text(&printable(item)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_image_is_found_under_a_users_prefix_but_not_in_another_registry() {
        let is_found = |stored: &str, wanted: &str| is_name_of(stored, &wanted.parse().unwrap());
        assert!(is_found("redis:latest", "docker.io/library/redis"));
        assert!(is_found("ann.user.invalid/hub__5000/app:1", "hub:5000/app:1"));
        assert!(!is_found("ghcr.io/ann/app:1", "app:1"));
    }
}
