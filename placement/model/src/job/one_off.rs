//! Derives the job that runs one command with the settings and data of another job (PROTOCOL one-off).

use serde_json::{Value, json};

use super::{Job, container::Container};

/// The label that names the job whose images a one-off job runs. The cell deletes such a job when its record expires.
pub const SOURCE_LABEL: &str = "one-off-of";
/// Maximum length of the image's or volume's name in the name of the job.
pub const MAX_NAME_PART: usize = 40;
/// The keys that a one-off job takes from its service. All others concern traffic, replicas or updates.
pub const JOB_KEYS: [&str; 13] = [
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
/// The keys that make a job wait for others.
pub const DEPENDENCY_KEYS: [&str; 2] = ["depends_on", "after"];
/// The keys of `[task]` that apply only to the service's own program.
pub const SERVING_KEYS: [&str; 11] = [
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

/// Returns the document of a one-off job that still has the command of `service`. `original` is the document of `service`.
pub fn document(original: &Value, service: &Job, name: &str) -> Value {
    let mut job = json!({"name": name, "kind": "batch", "retries": 0, "one_off": true});
    for key in JOB_KEYS.into_iter().chain(DEPENDENCY_KEYS) {
        if let Some(value) = original.get(key) {
            job[key] = value.clone();
        }
    }
    let task = &mut job["task"];
    remove_keys(task, &SERVING_KEYS);
    // In `covey run db psql -h db`, the name must resolve to the service.
    if let Some(hosts) = task.get_mut("hosts").and_then(Value::as_object_mut) {
        hosts.retain(|_, address| *address != "self");
    }
    borrow_volumes(task, &service.name, &service.task.container);
    job
}

/// Removes `keys` from `table`, if that is a table.
pub fn remove_keys(table: &mut Value, keys: &[&str]) {
    if let Some(table) = table.as_object_mut() {
        table.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

/// Makes the task mount the volumes of a service's `container`. Volumes that it creates then belong to the service.
pub fn borrow_volumes(task: &mut Value, service: &str, container: &Container) {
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

/// The name of a job for an image: `run-alpine-0a1b2c3d`.
pub fn random_name(image: &str, number: u32) -> String {
    format!("{}{number:08x}", name_prefix(image))
}

/// How the names of [`random_name`] begin.
pub fn name_prefix(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    let name = last.split([':', '@']).next().unwrap_or(last);
    format!("run-{}-", name_part(name))
}

/// Shortens `text` to what may be part of the name of a job.
pub fn name_part(text: &str) -> String {
    let part: String =
        text.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').take(MAX_NAME_PART).collect();
    part.trim_matches('-').to_ascii_lowercase()
}

/// Escapes `$`, so that variables reach the program instead of being expanded by covey.
pub fn escape(text: &str) -> String {
    text.replace('$', "$$")
}
