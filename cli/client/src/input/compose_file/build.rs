//! Implements `build:`. A local image builder writes an archive, which is then pushed to the cell.

use std::{
    collections::BTreeSet,
    io,
    path::Path,
    process::{Command, Stdio},
};

use api::calls;
use compose::{Build, Job, Stack};

use super::{architecture, error_at};
use crate::{
    failure::Failure,
    output::printable,
    session::{
        Session,
        push::{self, Archive, engine::with_tag},
    },
};

/// The supported builders, each with the arguments of a command that tests whether it is usable.
const BUILDERS: [(&str, &[&str]); 3] =
    [("docker", &["info"]), ("podman", &["info"]), ("buildctl", &["debug", "workers"])];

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
            say!("note: only `covey run` builds {} again", printable(&name));
        } else {
            say!("note: {} is not built yet, so its ports and volumes are missing here", printable(&name));
            unbuilt.insert(name);
        }
    }
    unbuilt
}

/// Builds and loads the images of all services with `build`.
pub(super) async fn build_images(stack: &Stack, session: &Session) -> Result<(), Failure> {
    let mut builds: Vec<(&Job, &Build)> =
        stack.jobs.iter().filter_map(|job| Some((job, job.build.as_ref()?))).collect();
    builds.sort_by_key(|(job, _)| &job.image);
    builds.dedup_by_key(|(job, build)| (job.image.clone(), build.clone()));
    let Some((first, _)) = builds.first() else { return Ok(()) };
    let failed = |job: &Job, why: String, hint: &str| {
        let message = format!("cannot build the image {}: {why}", job.image);
        Failure::from(error_at(job.place_of_image(), message, Some(hint.to_owned())))
    };
    let way = "or push the image to a registry, and replace `build` by `image`";
    let works = |(program, args): &(&str, &[&str])| {
        let quiet = Command::new(program).args(*args).stdin(Stdio::null()).output();
        quiet.is_ok_and(|output| output.status.success())
    };
    let Some((builder, _)) = BUILDERS.into_iter().find(works) else {
        let why = "neither docker, podman nor buildctl works on this machine".into();
        return Err(failed(first, why, &format!("install one and start its daemon, {way}")));
    };
    let of_cell = architecture::of_cell(session).await?;
    for (job, build) in builds {
        let platform =
            format!("linux/{}", architecture::required_by(&job.document).unwrap_or(of_cell).name());
        say!("building {} with {builder} for {platform}", printable(&job.image));
        let scratch = tempfile::tempdir().map_err(Failure::system("create a temporary directory"))?;
        let archive = scratch.path().join("image.tar").display().to_string();
        for args in steps(builder, build, &with_tag(&job.image), &platform, &archive) {
            // Redirect the builder's output to stderr, because stdout is reserved for covey's result.
            let status = Command::new(builder).args(args).stdin(Stdio::null()).stdout(io::stderr()).status();
            let why = match status {
                Ok(status) if status.success() => continue,
                Ok(status) => format!("{builder} ended with {status}"),
                Err(why) => format!("{builder} did not start: {why}"),
            };
            return Err(failed(job, why, "its output is above; nothing was started"));
        }
        let archive = Archive::open(Path::new(&archive)).map_err(Failure::system("read the built image"))?;
        // The open file stays readable, and an interrupted push then leaves nothing on the disk.
        drop(scratch);
        push::send(&archive, &job.image, session).await?;
    }
    Ok(())
}

/// Returns the arguments for each invocation of the builder.
fn steps(builder: &str, build: &Build, image: &str, platform: &str, archive: &str) -> Vec<Vec<String>> {
    let context = build.context.display().to_string();
    let mut args = vec!["build".to_owned()];
    let arguments = build.arguments.iter().map(|(name, value)| format!("{name}={value}"));
    if builder == "buildctl" {
        args.extend(["--frontend=dockerfile.v0".to_owned(), format!("--output=type=oci,dest={archive}")]);
        args.push(format!("--opt=platform={platform}"));
        if build.is_url {
            args.push(format!("--opt=context={context}"));
            args.extend(build.dockerfile.iter().map(|file| format!("--opt=filename={}", file.display())));
        } else {
            let file = build.dockerfile.clone().unwrap_or_else(|| build.context.join("Dockerfile"));
            let directory = file.parent().filter(|path| *path != Path::new("")).unwrap_or(Path::new("."));
            args.extend([
                format!("--local=context={context}"),
                format!("--local=dockerfile={}", directory.display()),
                format!("--opt=filename={}", file.file_name().unwrap_or_default().display()),
            ]);
        }
        args.extend(build.target.iter().map(|target| format!("--opt=target={target}")));
        args.extend(arguments.map(|argument| format!("--opt=build-arg:{argument}")));
        return vec![args];
    }
    args.push(format!("--tag={image}"));
    args.push(format!("--platform={platform}"));
    args.extend(build.dockerfile.iter().map(|file| format!("--file={}", file.display())));
    args.extend(build.target.iter().map(|target| format!("--target={target}")));
    args.extend(arguments.map(|argument| format!("--build-arg={argument}")));
    args.extend(["--".to_owned(), context]);
    vec![args, vec!["save".to_owned(), format!("--output={archive}"), image.to_owned()]]
}
