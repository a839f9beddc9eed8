//! Gives a service a named volume for each `VOLUME` that its image declares and that the job does not mount itself.
//!
//! Database images declare their data directory in this way. Without a named volume, that data would be deleted whenever
//! the task is replaced. The volumes are added to the document before the ledger stores it, so the rest of covey treats
//! them like volumes that the user has written.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::job::{
    Job, Kind, Template,
    container::{OnNodeLoss, Source},
};

/// By convention, nothing below these directories has to be kept.
const TRANSIENT_DIRECTORIES: [&str; 8] =
    ["/tmp", "/run", "/dev", "/proc", "/sys", "/var/run", "/var/tmp", "/var/cache"];
/// Marks the volumes that covey has added.
const NAME_PREFIX: &str = "image-";
/// How much of the end of a long path is used in the name of its volume.
const MAX_NAME_SUFFIX_BYTES: usize = 50;

/// A path that an image of the job declares as a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageVolume {
    /// The absolute path in the container.
    pub path: String,
    /// The name that covey gives to a volume for this path. It is the same in every version of the job.
    pub name: String,
    pub storage: Storage,
}

/// Where the data of an [`ImageVolume`] goes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Storage {
    /// Into a named volume that was added to the document.
    Added,
    /// Into the job's own volume of this name.
    Named(String),
    /// Into a tmpfs, a cache or a path of the node that the job mounts there.
    Elsewhere,
    /// Into a directory that is deleted with the task, because the job is a batch job and not a Compose service.
    Temporary,
    /// Nowhere: tasks in an alloc cannot have named volumes.
    ImpossibleInAlloc,
    /// Nowhere: all tasks of the job use the same named volumes, so they would overwrite each other's files.
    ImpossibleWhenShared,
    /// Nowhere: the job is autoscaled, and scaling down would hide the data.
    ImpossibleWhenAutoscaled,
}

/// What decides which volumes a job gets.
#[derive(Debug, Default)]
pub struct Known {
    /// The `VOLUME` entries of each image.
    pub declared: BTreeMap<String, Vec<String>>,
    /// The names of the volumes that were added earlier and hold data, by path. They stay mounted, even if the new image
    /// does not declare them.
    pub earlier: BTreeMap<String, String>,
}

/// Adds the missing volumes to `document`, from which `job` was parsed. The result omits transient paths.
pub fn add(document: &mut Value, job: &Job, known: &Known) -> BTreeSet<ImageVolume> {
    let inherited = mounts_of(&document["task"]).unwrap_or_default();
    let mut all = of_template(job, &job.task, known);
    let added_to_task = new_mounts(&all);
    if !added_to_task.is_empty() {
        document["task"]["volumes"] = [inherited.clone(), added_to_task.clone()].concat().into();
    }
    for table in document.get_mut("override").and_then(Value::as_array_mut).into_iter().flatten() {
        let index = table["index"][0].as_u64().and_then(|index| u32::try_from(index).ok());
        let volumes = of_template(job, job.template(index.unwrap_or_default()), known);
        let added = new_mounts(&volumes);
        match mounts_of(table) {
            None if added == added_to_task => {}
            own => table["volumes"] = [own.unwrap_or_else(|| inherited.clone()), added].concat().into(),
        }
        all.extend(volumes);
    }
    all
}

/// The names of the named volumes that a job mounts, by path. Caches are left out.
pub fn mounted(job: &Job) -> BTreeMap<String, String> {
    let volumes = job.templates().flat_map(|task| &task.container.volumes);
    let kept = volumes.filter(|volume| volume.on_node_loss == OnNodeLoss::Wait);
    let named = kept.filter_map(|volume| match &volume.source {
        Source::Name(name) => Some((normalize(&volume.path)?, name.clone())),
        _ => None,
    });
    named.collect()
}

/// Whether a volume of this name is one that covey adds.
pub fn is_added(name: &str) -> bool {
    name.starts_with(NAME_PREFIX)
}

fn mounts_of(table: &Value) -> Option<Vec<Value>> {
    table["volumes"].as_array().cloned()
}

fn new_mounts(volumes: &BTreeSet<ImageVolume>) -> Vec<Value> {
    let added = volumes.iter().filter(|volume| volume.storage == Storage::Added);
    added.map(|volume| json!({"name": volume.name, "path": volume.path})).collect()
}

fn of_template(job: &Job, task: &Template, known: &Known) -> BTreeSet<ImageVolume> {
    let container = &task.container;
    let entries = known.declared.get(&task.image).into_iter().flatten().chain(known.earlier.keys());
    let paths: BTreeSet<String> = entries.filter_map(|entry| normalize(entry)).collect();
    let mut volumes = BTreeSet::<ImageVolume>::new();
    for path in paths.into_iter().filter(|path| !is_transient(path)) {
        let own = container.volumes.iter().find(|volume| normalize(&volume.path).as_ref() == Some(&path));
        let has_several_tasks = job.max_count() > 1 || job.kind == Kind::System;
        let storage = match own.map(|volume| &volume.source) {
            Some(Source::Name(name)) if !container.is_cache(name) => Storage::Named(name.clone()),
            Some(_) => Storage::Elsewhere,
            None if job.kind == Kind::Batch && !is_compose_service(job) => Storage::Temporary,
            None if job.alloc.is_some() => Storage::ImpossibleInAlloc,
            None if container.volumes_of.is_some() && has_several_tasks => Storage::ImpossibleWhenShared,
            None if job.scaling.is_some() && has_several_tasks => Storage::ImpossibleWhenAutoscaled,
            None => Storage::Added,
        };
        let is_taken = |name: &String| {
            let mut others = container.volumes.iter().filter(|volume| Some(*volume) != own);
            others.any(|volume| volume.source == Source::Name(name.clone()))
                || volumes.iter().any(|volume| volume.name == *name)
        };
        let stem = known.earlier.get(&path).cloned().unwrap_or_else(|| volume_name(job, task, &path));
        let mut name = stem.clone();
        let mut number = 1;
        while is_taken(&name) {
            number += 1;
            name = format!("{stem}-{number}");
        }
        volumes.insert(ImageVolume { path, name, storage });
    }
    volumes
}

/// Whether a batch job stands for a container that Docker would keep, such as a service with `restart: "no"`.
fn is_compose_service(job: &Job) -> bool {
    let container = &job.task.container;
    container.stack.is_some()
        && container.shell.is_none()
        && job.timing.schedule.is_none()
        && job.alloc.is_none()
}

/// The name depends only on the path, so that a renamed job finds its data. A job that uses the volumes of another job
/// also needs its own name in it.
fn volume_name(job: &Job, task: &Template, path: &str) -> String {
    let is_guest = task.container.volumes_of.as_ref().is_some_and(|holder| *holder != job.name);
    let text = if is_guest { format!("{}{path}", job.name) } else { path.into() };
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let words = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    let end = words[words.len().saturating_sub(MAX_NAME_SUFFIX_BYTES)..].trim_start_matches('-');
    format!("{NAME_PREFIX}{}", if end.is_empty() { "volume" } else { end })
}

/// Returns `None` for a path at which nothing can be mounted.
pub fn normalize(path: &str) -> Option<String> {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let is_valid = !parts.is_empty() && !parts.contains(&"..") && !path.contains('\0');
    is_valid.then(|| format!("/{}", parts.join("/")))
}

/// Whether a path is below a directory such as `/tmp`, where nothing has to be kept.
pub fn is_transient(path: &str) -> bool {
    let mut rests = TRANSIENT_DIRECTORIES.iter().filter_map(|directory| path.strip_prefix(directory));
    rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::job::document::merge;

    /// Completes a job whose image declares `paths`, and checks that a second pass changes nothing.
    fn completed(patch: Value, paths: &[&str]) -> (Value, Vec<Storage>) {
        let mut document = json!({"name": "shop-db", "task": {"image": "db:1"}});
        merge(&mut document, patch);
        let declared = BTreeMap::from([("db:1".into(), paths.iter().map(|&path| path.into()).collect())]);
        let known = Known { declared, ..Known::default() };
        let job = Job::from_submission(&document).unwrap();
        let volumes = add(&mut document, &job, &known);
        let mut again = document.clone();
        add(&mut again, &Job::from_submission(&document).unwrap(), &known);
        assert_eq!(again, document);
        (document, volumes.into_iter().map(|volume| volume.storage).collect())
    }

    #[test]
    fn a_compose_service_keeps_its_data_also_as_a_batch_job() {
        let storage = |patch| completed(patch, &["/data"]).1;
        assert_eq!(storage(json!({"stack": "shop", "kind": "batch"})), [Storage::Added]);
        let nightly = json!({"stack": "shop", "kind": "batch", "schedule": "0 2 * * *"});
        assert_eq!(storage(nightly), [Storage::Temporary]);
    }

    #[test]
    fn a_service_gets_a_volume_for_each_path_that_holds_data() {
        let paths = ["/var//lib/db/", "/tmp", "/run/db", "/runs", "/", "/a/../b", "/1", "/é"];
        let (document, _) = completed(json!({"count": 3}), &paths);
        let expected = json!([
            {"name": "image-1", "path": "/1"},
            {"name": "image-runs", "path": "/runs"},
            {"name": "image-var-lib-db", "path": "/var/lib/db"},
            {"name": "image-volume", "path": "/é"},
        ]);
        assert_eq!(document["task"]["volumes"], expected);
    }

    #[test]
    fn only_a_mount_at_the_same_path_replaces_the_volume() {
        let own = json!([{"name": "image-data", "path": "/lib/"}, {"tmpfs": "1MiB", "path": "/scratch"}]);
        let (document, storage) =
            completed(json!({"task": {"volumes": own}}), &["/data", "/lib", "/lib/db", "/scratch"]);
        assert_eq!(
            storage,
            [Storage::Added, Storage::Named("image-data".into()), Storage::Added, Storage::Elsewhere]
        );
        assert_eq!(document["task"]["volumes"][2], json!({"name": "image-data-2", "path": "/data"}));
    }

    #[test]
    fn an_override_gets_the_volumes_of_its_own_image() {
        let overrides = json!([{"index": [0], "image": "web:1"}, {"index": [1], "volumes": []}, {"index": [2], "cpu": 1}]);
        let (document, _) = completed(json!({"count": 4, "override": overrides}), &["/data"]);
        let job = Job::from_submission(&document).unwrap();
        assert_eq!([0, 1, 2, 3].map(|index| job.template(index).container.volumes.len()), [0, 1, 1, 1]);
    }

    #[test]
    fn among_the_volumes_of_another_job_the_name_includes_the_job() {
        let (document, _) = completed(json!({"task": {"volumes_of": "shop-app"}}), &["/data"]);
        assert_eq!(document["task"]["volumes"][0]["name"], "image-shop-db-data");
    }

    #[test]
    fn some_jobs_get_no_volume() {
        for (patch, expected) in [
            (json!({"kind": "batch"}), Storage::Temporary),
            (json!({"count": {"max": 2}}), Storage::ImpossibleWhenAutoscaled),
            (json!({"alloc": "pod"}), Storage::ImpossibleInAlloc),
            (json!({"count": 2, "task": {"volumes_of": "other"}}), Storage::ImpossibleWhenShared),
        ] {
            let (document, storage) = completed(patch, &["/data"]);
            assert_eq!(storage, vec![expected]);
            assert!(document["task"]["volumes"].is_null());
        }
    }
}
