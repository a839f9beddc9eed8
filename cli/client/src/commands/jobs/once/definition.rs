//! Turns the options of `covey run IMAGE` into a job document. Pure.

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
};

use model::job::one_off::{escape, name_part, random_name};
use serde_json::{Value, json};

use crate::{
    args::{Run, jobs::run::image::Mount},
    failure::Failure,
};

/// What the document depends on, apart from the arguments.
#[derive(Default)]
pub(super) struct Surroundings {
    pub(super) variables: BTreeMap<String, String>,
    /// The current directory, if this machine is a node.
    pub(super) directory: Option<PathBuf>,
    pub(super) random: u32,
}

/// The job's name, unless it is random. Volumes belong to a job, so a later run finds its data only under the same name.
pub(super) fn fixed_name(args: &Run) -> Option<String> {
    let volumes = args.image.volume.iter().filter(|mount| mount.is_named());
    let volume = volumes.map(|mount| name_part(&mount.source)).min();
    args.image.name.clone().or(volume.map(|volume| format!("run-{volume}")))
}

pub(super) fn document(args: &Run, image: &str, around: &Surroundings) -> Result<Value, Failure> {
    let options = &args.image;
    let name = fixed_name(args).unwrap_or_else(|| random_name(image, around.random));
    let mut job = json!({"name": name, "task": task(args, image, around)?});
    if !options.publish.is_empty() {
        job["publish"] = json!(options.publish);
    }
    if !args.detach {
        job["kind"] = json!("batch");
        job["retries"] = json!(0);
        job["one_off"] = json!(true);
        return Ok(job);
    }
    job["task"]["restart"] = json!("on-failure");
    if options.tty {
        job["task"]["tty"] = json!(true);
    }
    if options.interactive {
        job["task"]["stdin_open"] = json!(true);
    }
    Ok(job)
}

pub(super) fn task(args: &Run, image: &str, around: &Surroundings) -> Result<Value, Failure> {
    let options = &args.image;
    let mut task = json!({"image": image});
    let entrypoint = options.entrypoint.iter().filter(|program| !program.is_empty());
    let words: Vec<String> =
        entrypoint.chain(&args.command).chain(&options.arguments).map(|word| escape(word)).collect();
    if options.entrypoint.is_some() || !args.command.is_empty() {
        task["command"] = json!(words);
    } else if !words.is_empty() {
        task["args"] = json!(words);
    }
    for variable in &options.env {
        if let Some((name, value)) = variable.split_once('=') {
            task["env"][name] = json!(escape(value));
        } else if let Some(value) = around.variables.get(variable) {
            task["env"][variable.as_str()] = json!(escape(value));
        }
    }
    if let Some(user) = &options.user {
        task["user"] = json!(user);
    }
    if let Some(workdir) = &options.workdir {
        task["workdir"] = json!(workdir);
    }
    if !options.volume.is_empty() {
        let volumes = options.volume.iter().map(|mount| volume(mount, args.detach, around));
        task["volumes"] = Value::Array(volumes.collect::<Result<_, _>>()?);
    }
    Ok(task)
}

fn volume(mount: &Mount, is_service: bool, around: &Surroundings) -> Result<Value, Failure> {
    if mount.is_named() {
        return Ok(json!({"name": mount.source, "path": mount.path, "read_only": mount.read_only}));
    }
    let host = host_path(&mount.source, around)?;
    let mut volume = json!({"host": host, "path": mount.path, "write": !mount.read_only});
    if is_service && !mount.read_only {
        // On another node, the service would not find what it has written.
        volume["stay"] = json!(true);
    }
    Ok(volume)
}

fn host_path(source: &str, around: &Surroundings) -> Result<String, Failure> {
    if around.directory.is_none() && !source.starts_with('/') {
        let message = format!("-v mounts a path of the node, so {source} must be an absolute path");
        return Err(Failure::Arguments(message));
    }
    let mut path = around.directory.clone().unwrap_or_default();
    for component in Path::new(source).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                path.pop();
            }
            other => path.push(other),
        }
    }
    Ok(path.display().to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        run: Run,
    }

    fn job(line: &str) -> Value {
        let run = Line::try_parse_from(line.split(' ')).unwrap().run;
        let variables = BTreeMap::from([("MINE".to_owned(), "a$b".to_owned())]);
        let around = Surroundings { variables, directory: Some("/srv/app".into()), random: 1 };
        let job = document(&run, &run.sources[0], &around).unwrap();
        model::job::Job::from_document(&job).unwrap();
        job
    }

    #[test]
    fn the_job_is_named_after_the_image() {
        let name = |image| random_name(image, 0xa1b2);
        assert_eq!(name("alpine:3"), "run-alpine-0000a1b2");
        assert_eq!(name("ghcr.io/ann/My_Tool.x@sha256:0f"), "run-mytoolx-0000a1b2");
        assert_eq!(name(&"a".repeat(500)).len(), 4 + model::job::one_off::MAX_NAME_PART + 9);
    }

    #[test]
    fn the_command_reaches_the_program_unchanged() {
        let job = job("run a -- echo $HOME,${X},$$");
        let word = job["task"]["command"][1].as_str().unwrap();
        assert_eq!(model::job::expand::expand(word, &BTreeMap::new()).as_deref(), Ok("$HOME,${X},$$"));
    }

    #[test]
    fn a_detached_image_is_a_service() {
        let task = json!({"image": "nginx", "restart": "on-failure", "env": {"A": "1=2", "MINE": "a$$b"}});
        assert_eq!(
            job("run -d -p 8080:80 --name web -e A=1=2 -e MINE -e UNSET nginx"),
            json!({"name": "web", "publish": ["8080:80"], "task": task})
        );
    }

    #[test]
    fn a_named_volume_names_the_job_and_a_relative_path_becomes_absolute() {
        let job = job("run --rm -v data:/data -v ../site:/www:ro box");
        assert_eq!(job["name"], "run-data");
        assert_eq!(job["task"]["volumes"][1], json!({"host": "/srv/site", "path": "/www", "write": false}));
        assert!(host_path("./site", &Surroundings::default()).is_err());
    }
}
