//! Builds on this machine. The builder writes an archive, which is then pushed to the cell.

use std::{
    fs, io,
    path::Path,
    process::{Command, Stdio},
};

use compose::Build;

use super::{OUTPUT_HINT, Wanted};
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

/// The prefix of the variables that hold build secrets. Files would stay on the disk after Ctrl-C.
const SECRET_VARIABLE: &str = "COVEY_BUILD_SECRET_";

/// Returns the first builder that works.
pub(super) fn find_builder() -> Option<&'static str> {
    let works = |(program, args): &(&str, &[&str])| {
        let quiet = Command::new(program).args(*args).stdin(Stdio::null()).output();
        quiet.is_ok_and(|output| output.status.success())
    };
    BUILDERS.into_iter().find(works).map(|(program, _)| program)
}

pub(super) async fn build(builder: &str, all: &[Wanted<'_>], session: &Session) -> Result<(), Failure> {
    for wanted in all {
        let image = &wanted.job.image;
        let platform = wanted.platform();
        say!("building {} with {builder} for {platform}", printable(image));
        let scratch = tempfile::tempdir().map_err(Failure::system("create a temporary directory"))?;
        let archive = scratch.path().join("image.tar").display().to_string();
        let mut build = wanted.build.clone();
        if let Some(text) = &wanted.build.inline {
            let file = scratch.path().join("Dockerfile");
            fs::write(&file, text).map_err(Failure::file("write", &file))?;
            build.dockerfile = Some(file);
        }
        let secrets = secret_variables(wanted)?;
        for args in steps(builder, &build, &with_tag(image), &platform, &archive) {
            let mut command = Command::new(builder);
            command.args(args).envs(secrets.clone());
            // Redirect the builder's output to stderr, because stdout is reserved for covey's result.
            let why = match command.stdin(Stdio::null()).stdout(io::stderr()).status() {
                Ok(status) if status.success() => continue,
                Ok(status) => format!("{builder} ended with {status}"),
                Err(why) => format!("{builder} did not start: {why}"),
            };
            return Err(wanted.failed(&why, Some(OUTPUT_HINT)));
        }
        let archive = Archive::open(Path::new(&archive)).map_err(Failure::system("read the built image"))?;
        // The open file stays readable, and an interrupted push then leaves nothing on the disk.
        drop(scratch);
        push::send(&archive, image, session).await?;
    }
    Ok(())
}

fn secret_variables(wanted: &Wanted<'_>) -> Result<Vec<(String, String)>, Failure> {
    let mut variables = Vec::new();
    for (number, (id, value)) in wanted.build.secrets.iter().enumerate() {
        let Ok(text) = String::from_utf8(value.clone()) else {
            return Err(wanted.failed(&format!("the secret {id} is not text"), Some("use `--builder cell`")));
        };
        variables.push((format!("{SECRET_VARIABLE}{number}"), text));
    }
    Ok(variables)
}

/// Returns the arguments for each invocation of the builder.
fn steps(builder: &str, build: &Build, image: &str, platform: &str, archive: &str) -> Vec<Vec<String>> {
    let context = build.context.display().to_string();
    let mut args = vec!["build".to_owned()];
    let ids = build.secrets.keys().enumerate();
    args.extend(ids.map(|(number, id)| format!("--secret=id={id},env={SECRET_VARIABLE}{number}")));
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
