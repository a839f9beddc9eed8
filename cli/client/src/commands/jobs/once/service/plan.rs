//! Decides what a one-off task of a service runs, and which jobs it needs. Pure.

use std::collections::BTreeSet;

use model::job::{
    Job,
    container::Source,
    document::merge,
    one_off::{self, DEPENDENCY_KEYS, random_name, remove_keys},
};
use serde_json::Value;

use super::super::definition::{self, Surroundings};
use crate::{args::Run, failure::Failure, jobfile::JobFile};

/// Returns the document of the one-off job.
pub(super) fn document(service: &JobFile, args: &Run, around: &Surroundings) -> Result<Value, Failure> {
    let name = args.image.name.clone().unwrap_or_else(|| random_name(&service.job.name, around.random));
    let mut job = one_off::document(&service.document, &service.job, &name);
    if args.image.no_deps {
        remove_keys(&mut job, &DEPENDENCY_KEYS);
    }

    let task = &mut job["task"];
    let mut options = definition::task(args, &service.job.task.image, around)?;
    if options.get("command").is_some() {
        remove_keys(task, &["args"]);
    }
    if let Some(Value::Array(added)) = options.get_mut("volumes") {
        let own = task["volumes"].as_array().into_iter().flatten();
        let kept = own.filter(|own| added.iter().all(|new| new["path"] != own["path"]));
        *added = kept.chain(added.iter()).cloned().collect();
    }
    merge(task, options);
    Ok(job)
}

/// Returns a path in the container at which the job can change data that outlives its task.
pub(super) fn written_path(job: &Job) -> Option<&str> {
    let written = job.task.container.volumes.iter().find(|volume| match volume.source {
        Source::Name(_) | Source::Nfs(_) => !volume.read_only,
        Source::Host(_) => volume.write,
        _ => false,
    });
    written.map(|volume| volume.path.as_str())
}

/// The jobs for which the tasks of `job` wait.
pub(super) fn awaited(job: &Job) -> impl Iterator<Item = &String> {
    job.task.container.depends_on.keys().chain(&job.after)
}

/// Returns the jobs in `files` that must run for a one-off job of `service`, directly or through each other.
pub(super) fn dependencies<'a>(one_off: &Job, service: &Job, files: &'a [JobFile]) -> Vec<&'a JobFile> {
    let mut needed = BTreeSet::new();
    let mut open: Vec<String> = awaited(one_off).cloned().collect();
    while let Some(name) = open.pop() {
        let Some(file) = files.iter().find(|file| file.job.name == name) else { continue };
        if name != service.name && needed.insert(name) {
            // A job that shares volumes waits until their owner has chosen a node.
            open.extend(awaited(&file.job).chain(&file.job.task.container.volumes_of).cloned());
        }
    }
    files.iter().filter(|file| needed.contains(&file.job.name)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        run: Run,
    }

    fn file(document: Value) -> JobFile {
        JobFile { job: Job::from_submission(&document).unwrap(), document }
    }

    fn web() -> JobFile {
        file(json!({
            "name": "shop-web", "stack": "shop", "count": 2, "aliases": ["web"], "publish": ["8080:80"],
            "depends_on": {"shop-db": "ready"},
            "task": {
                "image": "app:1", "command": ["entry"], "args": ["serve"], "env": {"A": "1"}, "ports": [80],
                "hosts": {"web": "self"}, "ready": {"command": ["check"]},
                "volumes": [{"name": "data", "path": "/data", "of_stack": true}],
            },
        }))
    }

    fn one_off(line: &str) -> JobFile {
        let run = Line::try_parse_from(line.split(' ')).unwrap().run;
        file(document(&web(), &run, &Surroundings::default()).unwrap())
    }

    #[test]
    fn a_one_off_job_has_the_data_of_its_service_but_not_its_names_or_ports() {
        let expected = json!({
            "name": "run-shop-web-00000000", "kind": "batch", "retries": 0, "one_off": true, "stack": "shop",
            "depends_on": {"shop-db": "ready"},
            "task": {
                "image": "app:1", "command": ["entry"], "args": ["migrate"], "env": {"A": "1", "B": "2"}, "hosts": {},
                "volumes": [{"name": "data", "path": "/data", "of_stack": true}], "volumes_of": "shop-web",
            },
        });
        assert_eq!(one_off("run -e B=2 web --arg=migrate").document, expected);
        assert!(one_off("run --entrypoint sh web").document["task"]["args"].is_null());
        assert_eq!(written_path(&web().job), Some("/data"));
    }

    #[test]
    fn dependencies_include_their_own_and_the_owners_of_their_volumes() {
        let plain = |name: &str| file(json!({"name": name, "task": {"image": "a"}}));
        let task = json!({"image": "a", "volumes_of": "shop-files"});
        let db = file(json!({"name": "shop-db", "after": ["shop-init"], "task": task}));
        let files = [plain("shop-init"), plain("shop-files"), plain("shop-other"), db, web()];
        let names = |line: &str| -> Vec<String> {
            let needed = dependencies(&one_off(line).job, &web().job, &files);
            needed.iter().map(|file| file.job.name.clone()).collect()
        };
        assert_eq!(names("run web"), ["shop-init", "shop-files", "shop-db"]);
        assert!(names("run --no-deps web").is_empty());
    }
}
