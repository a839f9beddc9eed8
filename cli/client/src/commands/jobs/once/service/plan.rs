//! Decides what a one-off task of a service runs, and which jobs it needs. Pure.

use std::collections::BTreeSet;

use model::job::{
    Job,
    container::{Container, Source},
    document::merge,
};
use serde_json::{Value, json};

use super::super::definition::{self, Surroundings};
use crate::{args::Run, failure::Failure, jobfile::JobFile};

/// The keys that a one-off job takes from its service. All others concern traffic, replicas or updates.
pub(in crate::commands::jobs::once) const JOB_KEYS: [&str; 13] = [
    "stack",
    "cell",
    "band",
    "priority",
    "networks",
    "internal",
    "identity",
    "require",
    "prefer",
    "tolerate",
    "copy_of",
    "copy_allow",
    "task",
];
const DEPENDENCY_KEYS: [&str; 2] = ["depends_on", "after"];
/// The keys of `[task]` that apply only to the service's own program.
pub(in crate::commands::jobs::once) const SERVING_KEYS: [&str; 11] = [
    "ports",
    "ready",
    "health",
    "image_check",
    "metrics",
    "signal",
    "class",
    "provides",
    "restart",
    "tty",
    "stdin_open",
];

/// Returns the document of the one-off job.
pub(super) fn document(service: &JobFile, args: &Run, around: &Surroundings) -> Result<Value, Failure> {
    let random_name = || definition::random_name(&service.job.name, around.random);
    let name = args.image.name.clone().unwrap_or_else(random_name);
    let mut job = json!({"name": name, "kind": "batch", "retries": 0, "one_off": true});
    let dependency_keys = DEPENDENCY_KEYS.iter().filter(|_| !args.image.no_deps);
    for &key in JOB_KEYS.iter().chain(dependency_keys) {
        if let Some(value) = service.document.get(key) {
            job[key] = value.clone();
        }
    }

    let task = &mut job["task"];
    remove_keys(task, &SERVING_KEYS);
    // In `covey run db psql -h db`, the name must resolve to the service.
    if let Some(hosts) = task.get_mut("hosts").and_then(Value::as_object_mut) {
        hosts.retain(|_, address| *address != "self");
    }
    borrow_volumes(task, &service.job.name, &service.job.task.container);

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

pub(in crate::commands::jobs::once) fn remove_keys(table: &mut Value, keys: &[&str]) {
    if let Some(table) = table.as_object_mut() {
        table.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

/// Makes the task mount the volumes of a service's `container`. Volumes that it creates then belong to the service.
pub(in crate::commands::jobs::once) fn borrow_volumes(
    task: &mut Value,
    service: &str,
    container: &Container,
) {
    if container.kept_volumes().next().is_none() {
        return;
    }
    task["volumes_of"] = json!(container.volumes_of.as_deref().unwrap_or(service));
    // Only the job that owns a disk image may describe it.
    let keys: &[&str] = if container.mirror_bytes().is_some() { &["copies", "size"] } else { &["copies"] };
    for volume in task.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten() {
        remove_keys(volume, keys);
    }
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
