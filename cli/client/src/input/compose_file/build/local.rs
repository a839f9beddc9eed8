//! Builds on this machine. The builder writes an archive, which is then pushed to the cell.

use std::{
    fs::{self, File},
    io,
    path::Path,
    process::{Command, Stdio},
};

use compose::Build;

use super::{OUTPUT_HINT, Wanted, cache};
use crate::{
    failure::Failure,
    jobfile::read_small,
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

/// A program that builds on this machine.
pub(super) struct Builder {
    program: &'static str,
    /// The version of the buildah in Podman, which may also be installed as `docker`.
    buildah: Option<String>,
}

impl Builder {
    /// `info` is the output of the program's command in [`BUILDERS`].
    fn new(program: &'static str, info: &str) -> Builder {
        let version = info.lines().find_map(|line| line.trim().strip_prefix("buildahVersion:"));
        let buildah = version.or((program == "podman").then_some("unknown"));
        Builder { program, buildah: buildah.map(String::from) }
    }
}

/// Returns the first builder that works.
pub(super) fn find_builder() -> Option<Builder> {
    BUILDERS.into_iter().find_map(|(program, args)| {
        let output = Command::new(program).args(args).stdin(Stdio::null()).output().ok()?;
        output.status.success().then(|| Builder::new(program, &String::from_utf8_lossy(&output.stdout)))
    })
}

pub(super) async fn build(builder: &Builder, all: &[Wanted<'_>], session: &Session) -> Result<(), Failure> {
    let program = builder.program;
    for wanted in all {
        let image = &wanted.job.image;
        let platform = wanted.platform();
        say!("building {} with {program} for {platform}", printable(image));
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
            let mut command = Command::new(program);
            command.args(args).envs(secrets.clone());
            // Redirect the builder's output to stderr, because stdout is reserved for covey's result.
            let why = match command.stdin(Stdio::null()).stdout(io::stderr()).status() {
                Ok(status) if status.success() => continue,
                Ok(status) => format!("{program} ended with {status}"),
                Err(why) => format!("{program} did not start: {why}"),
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
fn steps(builder: &Builder, build: &Build, image: &str, platform: &str, archive: &str) -> Vec<Vec<String>> {
    let context = build.context.display().to_string();
    let mut args = vec!["build".to_owned()];
    let ids = build.secrets.keys().enumerate();
    args.extend(ids.map(|(number, id)| format!("--secret=id={id},env={SECRET_VARIABLE}{number}")));
    let arguments = build.arguments.iter().map(|(name, value)| format!("{name}={value}"));
    if builder.program == "buildctl" {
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
    if let Some(version) = &builder.buildah {
        // Podman's default format has no HEALTHCHECK, and ignores SHELL.
        args.push("--format=docker".to_owned());
        args.extend(cache::option(version, podman_dockerfile(build).as_deref(), &build.context));
    }
    args.push(format!("--tag={image}"));
    args.push(format!("--platform={platform}"));
    args.extend(build.dockerfile.iter().map(|file| format!("--file={}", file.display())));
    args.extend(build.target.iter().map(|target| format!("--target={target}")));
    args.extend(arguments.map(|argument| format!("--build-arg={argument}")));
    args.extend(["--".to_owned(), context]);
    vec![args, vec!["save".to_owned(), format!("--output={archive}"), image.to_owned()]]
}

/// Reads the file that Podman builds, unless the context is a URL.
fn podman_dockerfile(build: &Build) -> Option<Vec<u8>> {
    if build.is_url {
        return None;
    }
    let usual = ["Containerfile", "Dockerfile"].map(|name| build.context.join(name));
    let paths = build.dockerfile.as_ref().map_or(&usual[..], std::slice::from_ref);
    paths.iter().find_map(|path| File::open(path).and_then(read_small).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podman_builds_in_dockers_format_and_never_from_a_stale_cache() -> io::Result<()> {
        let context = tempfile::tempdir()?;
        fs::write(context.path().join("Dockerfile"), "FROM a\nRUN --mount=target=/src make\n")?;
        let build = Build { context: context.path().into(), ..Build::default() };
        let old = "host:\n  arch: amd64\n  buildahVersion: 1.43.0\n";
        let both = ["--format=docker", "--no-cache"];
        for (program, info, expected) in [
            ("podman", old, &both[..]),
            ("podman", "", &both),
            ("podman", "host:\n  buildahVersion: 1.45.0\n", &["--format=docker"]),
            ("docker", old, &both),
            ("docker", "Server Version: 29.0.0\n", &[]),
        ] {
            let mut args =
                steps(&Builder::new(program, info), &build, "a:1", "linux/amd64", "a.tar").concat();
            args.retain(|word| both.contains(&word.as_str()));
            assert_eq!(args, expected, "{program}: {info}");
        }
        Ok(())
    }
}
