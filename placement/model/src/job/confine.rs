//! Makes the jobs of a copy of a stack harmless (docs/copies.md).

pub mod preview;

use std::collections::BTreeSet;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    Band,
    document::StoredJob,
    network::{Destination, OWNER_PREFIX},
    stack::Published,
    timing::SCHEDULE_KEYS,
};

/// The keys of a job that a copy loses, and of which the user is told.
const REMOVED_JOB_KEYS: [&str; 6] = ["schedule", "backup", "identity", "domain", "allow", "alert"];
/// The keys of a job that a copy loses without a notice.
const QUIET_JOB_KEYS: [&str; 3] = ["priority", "before_backup", "pull_every"];
/// The keys of a task that a copy loses, and of which the user is told. Countable resources are devices.
const REMOVED_TASK_KEYS: [&str; 1] = ["resources"];
/// The keys of a task that claim more than the batch band gets, or that take part in the updates of other jobs.
const QUIET_TASK_KEYS: [&str; 5] = ["signal", "class", "estimate", "provides", "needs"];
/// The keys of `update` with which a release could wait for a person, for traffic or for room.
const QUIET_UPDATE_KEYS: [&str; 4] = ["stages", "gate", "rollback", "start_first"];
/// The only key of `privileges` that gives no power over the node.
const HARMLESS_PRIVILEGE: &str = "new_privileges";
/// Host paths that hold no data of an application. Compose files often mount them writable.
const SYSTEM_PATHS: [&str; 7] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/etc/localtime", "/etc/timezone"];

type Fields = Map<String, Value>;

/// The copy to which a job is confined.
#[derive(Debug, Clone, Copy)]
pub struct Confinement<'a> {
    /// The name of the copy.
    pub stack: &'a str,
    /// The name of the stack that was copied.
    pub original: &'a str,
    /// What the copy may reach besides its own jobs.
    pub allow: &'a [Destination],
    /// The names of all jobs of the copy, including those that are submitted together with this one. References
    /// to any other job are removed.
    pub jobs: &'a BTreeSet<String>,
}

/// A setting that a job of a copy does not get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[display("{job}: {what}")]
pub struct LeftOut {
    /// The name of the job.
    pub job: String,
    /// The setting, such as "`domain`" or "the host path /srv/uploads".
    pub what: String,
    /// Whether the original may keep data there, which the copy therefore lacks.
    pub is_data: bool,
}

/// Removes everything from a job's document with which a copy could do harm, and returns what it has removed.
/// Confining the result again changes nothing. Never panics, whatever the value.
///
/// The job's name, and the names by which it refers to other jobs, must already be those of the copy.
pub fn confine(document: &mut Value, confinement: &Confinement<'_>) -> Vec<LeftOut> {
    // A build is valid only in the form that covey gives it, which has none of the copy's data or secrets.
    if StoredJob::new(document).is_builder() {
        return Vec::new();
    }
    let name = document["name"].as_str().unwrap_or_default().to_string();
    let Some(job) = document.as_object_mut() else { return Vec::new() };
    let mut confiner = Confiner { name, own_jobs: confinement.jobs, left_out: Vec::new() };
    confiner.job(job);
    if let Some(task) = table(job, "task") {
        confiner.task(task);
    }
    for task in list(job, "override").into_iter().flatten().filter_map(Value::as_object_mut) {
        confiner.task(task);
    }
    job.insert("band".into(), Band::Batch.as_str().into());
    job.insert("stack".into(), confinement.stack.into());
    job.insert("copy_of".into(), confinement.original.into());
    job.remove("copy_allow");
    if !confinement.allow.is_empty() {
        job.insert("copy_allow".into(), confinement.allow.iter().map(Destination::to_string).collect());
    }
    confiner.left_out
}

/// Confines one job, and records what it removes.
struct Confiner<'a> {
    name: String,
    own_jobs: &'a BTreeSet<String>,
    left_out: Vec<LeftOut>,
}

impl Confiner<'_> {
    fn job(&mut self, job: &mut Fields) {
        // The job stays, because others may use its volumes or depend on it.
        if job.contains_key("schedule") {
            job.insert("count".into(), 0.into());
        }
        if let Some(range) = job.get("count").filter(|count| count.is_object()) {
            let count = range["min"].as_u64().unwrap_or(1).max(1);
            job.insert("count".into(), count.into());
            self.note("autoscaling".into());
        }
        self.remove(job, &REMOVED_JOB_KEYS);
        remove_quietly(job, &QUIET_JOB_KEYS);
        remove_quietly(job, &SCHEDULE_KEYS);
        // Without `singleton`, the lease was that of an NFS share.
        if !job.contains_key("singleton") {
            job.remove("lease");
        }
        if let Some(update) = table(job, "update") {
            remove_quietly(update, &QUIET_UPDATE_KEYS);
        }
        if let Some(networks) = list(job, "networks") {
            self.networks(networks);
        }
        if let Some(ports) = list(job, "publish") {
            self.published_ports(ports);
        }
        if let Some(after) = list(job, "after") {
            after.retain(|other| other.as_str().is_none_or(|other| self.keeps_link("after", other)));
        }
        if let Some(dependencies) = table(job, "depends_on") {
            dependencies.retain(|other, _| self.keeps_link("depends_on", other));
        }
        self.remove_foreign_link(job, "alloc");
    }

    /// Turns the owner's networks into networks of the copy, so that its jobs still reach each other.
    fn networks(&mut self, networks: &mut [Value]) {
        for network in networks {
            if let Some(name) =
                network.as_str().and_then(|it| it.strip_prefix(OWNER_PREFIX)).map(String::from)
            {
                self.note(format!("the external network {name}"));
                *network = name.into();
            }
        }
    }

    /// Lets the cell choose the published ports.
    fn published_ports(&mut self, ports: &mut Vec<Value>) {
        for port in ports.iter_mut() {
            let published = port.as_str().and_then(|text| text.parse::<Published>().ok());
            let Some(published) = published else { continue };
            if !published.wants_free_port() {
                self.note(format!("the fixed port {published}"));
            }
            let address = published.address.map(|address| format!("{address}::")).unwrap_or_default();
            let protocol = if published.udp { "/udp" } else { "" };
            *port = format!("{address}{}{protocol}", published.target).into();
        }
        let mut seen = BTreeSet::new();
        ports.retain(|port| seen.insert(port.to_string()));
    }

    fn task(&mut self, task: &mut Fields) {
        self.remove(task, &REMOVED_TASK_KEYS);
        remove_quietly(task, &QUIET_TASK_KEYS);
        if task.get("network").and_then(Value::as_str) == Some("host") {
            task.insert("network".into(), "private".into());
            self.note("the host network".into());
        }
        if let Some(privileges) = table(task, "privileges") {
            for key in privileges.keys().filter(|key| key.as_str() != HARMLESS_PRIVILEGE) {
                self.note(format!("`privileges.{key}`"));
            }
            privileges.retain(|key, _| key.as_str() == HARMLESS_PRIVILEGE);
        }
        self.remove_foreign_link(task, "volumes_of");
        if self.remove_foreign_link(task, "sidecar_of") {
            task.remove("share");
        }
        if let Some(volumes) = list(task, "volumes") {
            volumes.retain_mut(|volume| self.keeps_volume(volume));
        }
    }

    /// Removes the volume's mirror, and returns whether the copy may mount it. Nothing replaces a host path,
    /// because it may be a file as well as a directory.
    fn keeps_volume(&mut self, volume: &mut Value) -> bool {
        if let Some(path) = volume["host"].as_str() {
            self.record(format!("the host path {path}"), volume["write"] == true && may_hold_data(path));
            return false;
        }
        if let Some(share) = volume["nfs"].as_str() {
            self.record(format!("the NFS share {share}"), volume["read_only"] != true);
            return false;
        }
        let copies = volume.as_object_mut().and_then(|volume| volume.remove("copies"));
        if copies.is_some_and(|copies| copies != 1) {
            self.note(format!("the mirror of the volume {}", volume["name"].as_str().unwrap_or_default()));
        }
        true
    }

    /// Removes a key that names a job outside the copy. Returns whether it did.
    fn remove_foreign_link(&mut self, fields: &mut Fields, key: &str) -> bool {
        let is_foreign =
            fields.get(key).and_then(Value::as_str).is_some_and(|other| !self.keeps_link(key, other));
        if is_foreign {
            fields.remove(key);
        }
        is_foreign
    }

    /// Returns whether the job `other` is part of the copy, and records the link as left out if it is not.
    fn keeps_link(&mut self, key: &str, other: &str) -> bool {
        let is_own = other == self.name || self.own_jobs.contains(other);
        if !is_own {
            self.record(format!("`{key}` with the job {other}"), key == "volumes_of");
        }
        is_own
    }

    fn remove(&mut self, fields: &mut Fields, keys: &[&str]) {
        for key in keys {
            if fields.remove(*key).is_some() {
                self.note(format!("`{key}`"));
            }
        }
    }

    fn note(&mut self, what: String) {
        self.record(what, false);
    }

    fn record(&mut self, what: String, is_data: bool) {
        let left_out = LeftOut { job: self.name.clone(), what, is_data };
        if !self.left_out.contains(&left_out) {
            self.left_out.push(left_out);
        }
    }
}

fn may_hold_data(host_path: &str) -> bool {
    let is_system = |system: &&str| {
        host_path.strip_prefix(*system).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    // Desktops mount removable disks below `/run/media`.
    host_path.starts_with("/run/media/") || !SYSTEM_PATHS.iter().any(is_system)
}

fn remove_quietly(fields: &mut Fields, keys: &[&str]) {
    fields.retain(|key, _| !keys.contains(&key.as_str()));
}

fn table<'a>(fields: &'a mut Fields, key: &str) -> Option<&'a mut Fields> {
    fields.get_mut(key)?.as_object_mut()
}

fn list<'a>(fields: &'a mut Fields, key: &str) -> Option<&'a mut Vec<Value>> {
    fields.get_mut(key)?.as_array_mut()
}

#[cfg(test)]
mod tests;
