//! The services of a Compose project, and the part of a stack that `covey up SERVICE` deploys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
};

use api::{
    calls,
    documents::job::{JobState, JobSummary},
};
use compose::{Facts, Job, Outline, Stack};
use jobtext::stack::error_at;
use oci_image::reference::Reference;
use serde_json::{Value, json};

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
    let all = std::mem::take(&mut stack.jobs);
    let mut wanted = BTreeSet::new();
    let mut open = selection.jobs.clone();
    while let Some(name) = open.pop() {
        let Some(job) = all.iter().find(|job| job.name == name) else { continue };
        if wanted.insert(name) && !selection.no_deps {
            let holder = job.document["task"]["volumes_of"].as_str().filter(|_| selection.with_holders);
            open.extend(dependencies(&job.document).chain(holder).map(String::from));
        }
    }
    let (selected, others): (Vec<Job>, Vec<Job>) =
        all.into_iter().partition(|job| wanted.contains(&job.name));
    // A new value of a secret would restart a service that must stay as it is.
    let documents: String = selected.iter().map(|job| job.document.to_string()).collect();
    stack.secrets.retain(|name, _| documents.contains(&json!(name).to_string()));
    stack.predecessors.retain(|old| wanted.contains(&old.successor));
    stack.jobs = selected;
    others
}

/// Returns the jobs in the `depends_on` and `after` of a job's document.
pub(crate) fn dependencies(document: &Value) -> impl Iterator<Item = &str> {
    let needed = document["depends_on"].as_object().into_iter().flat_map(|jobs| jobs.keys());
    let steps = document["after"].as_array().into_iter().flatten();
    needed.map(String::as_str).chain(steps.filter_map(Value::as_str))
}

/// Implements `--no-deps`: the jobs do not wait for one that is left out and does not work. The other dependencies stay,
/// because a change would restart the service.
pub(super) fn drop_idle_dependencies(stack: &mut Stack, left_out: &[String], in_cell: &[JobSummary]) {
    use JobState::{Finished, Running, Sleeping, Starting, Succeeded, Updating};
    let works = |job: &JobSummary| {
        matches!(job.state.known(), Some(Starting | Running | Updating | Sleeping | Finished | Succeeded))
    };
    let is_idle = |name: &str| {
        left_out.iter().any(|other| other == name)
            && !in_cell.iter().any(|job| job.name == name && works(job))
    };
    for job in &mut stack.jobs {
        if let Some(Value::Object(needed)) = job.document.get_mut("depends_on") {
            needed.retain(|name, _| !is_idle(name));
        }
        if let Some(Value::Array(steps)) = job.document.get_mut("after") {
            steps.retain(|step| !step.as_str().is_some_and(is_idle));
        }
    }
}

/// Fails if a selected service would wait for ever for the volumes or the container of one that is left out.
pub(super) fn check_companions(stack: &Stack, in_cell: &[JobSummary], facts: &Facts) -> Result<(), Failure> {
    let will_run = |name: &&str| {
        stack.jobs.iter().any(|job| job.name == *name)
            || in_cell.iter().any(|job| job.name == *name && !job.has_ended())
    };
    let has_volumes = |name: &&str| facts.volumes.iter().any(|held| held.job == *name);
    for job in &stack.jobs {
        let task = &job.document["task"];
        let holder = task["volumes_of"].as_str().filter(|name| !has_volumes(name));
        if let Some(other) =
            task["sidecar_of"].as_str().into_iter().chain(holder).find(|name| !will_run(name))
        {
            let message = format!("{} must run on the node of {other}, which is not running", job.name);
            return Err(error_at(&job.place, message, Some("name both services".to_owned())).into());
        }
    }
    Ok(())
}

/// Fails if one of the selected services lacks a file.
pub(super) fn check_files(stack: &Stack) -> Result<(), Failure> {
    let errors: Vec<_> = stack.jobs.iter().flat_map(|job| job.file_errors.clone()).collect();
    if errors.is_empty() { Ok(()) } else { Err(failure(errors)) }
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
    let (mut input, first) = input(request, Purpose::Show)?;
    input.defers_file_errors = true;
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
        Step::Check => check_files(&stack)?,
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
