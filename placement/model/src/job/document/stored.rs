//! Reads single keys of a job's document, without parsing the whole job.

use std::{collections::BTreeSet, ops::RangeInclusive};

use serde_json::Value;

use super::{MAX_COUNT, items, task_tables};
use crate::job::{Band, domain::Route, network::Allowed, stack::Published};

/// A job's document, in the form in which the ledger stores it.
///
/// The accessors accept any JSON, so the ledger computes the same state on a build that considers the document
/// invalid. For the same reason, what they return for a given document must never change.
#[derive(Debug, Clone, Copy)]
pub struct StoredJob<'a>(&'a Value);

impl<'a> StoredJob<'a> {
    /// Wraps a document, which need not be valid.
    pub fn new(document: &'a Value) -> Self {
        StoredJob(document)
    }

    /// The job's name, or an empty string if it has none.
    pub fn name(self) -> &'a str {
        self.0["name"].as_str().unwrap_or_default()
    }

    /// The cell for which the job is meant.
    pub fn cell(self) -> Option<&'a str> {
        self.0["cell"].as_str()
    }

    /// The stack to which the job belongs.
    pub fn stack(self) -> Option<&'a str> {
        self.0["stack"].as_str()
    }

    /// Whether the job uses its stack without being a member of it (PROTOCOL one-off).
    pub fn is_one_off(self) -> bool {
        self.0["one_off"] == true
    }

    /// The job whose images a one-off job runs, if it names one.
    pub fn one_off_source(self) -> Option<&'a str> {
        self.0["labels"][crate::job::one_off::SOURCE_LABEL].as_str().filter(|_| self.is_one_off())
    }

    /// Whether the job builds the images of its stack.
    pub fn is_builder(self) -> bool {
        self.0["builder"] == true
    }

    /// How often the tag of the job's image is checked.
    pub fn pull_every_ms(self) -> Option<u64> {
        crate::job::quantity::parse_duration(self.0["pull_every"].as_str()?).ok()
    }

    /// Whether the document has the key `stack`.
    pub fn has_stack(self) -> bool {
        self.0.get("stack").is_some()
    }

    /// The value of one of the job's labels.
    pub fn label(self, name: &str) -> Option<&'a str> {
        self.0["labels"][name].as_str()
    }

    /// The job's kind. It is text because a later version may know more kinds.
    pub fn kind(self) -> &'a str {
        self.0["kind"].as_str().unwrap_or("service")
    }

    /// Whether this is a batch job.
    pub fn is_batch(self) -> bool {
        self.kind() == "batch"
    }

    /// Whether this is a system job.
    pub fn is_system(self) -> bool {
        self.kind() == "system"
    }

    /// Whether this is an alloc set.
    pub fn is_alloc_set(self) -> bool {
        self.kind() == "alloc"
    }

    /// Whether the job's tasks form a gang.
    pub fn is_gang(self) -> bool {
        self.0["gang"] == true
    }

    /// The alloc set in which the job's tasks run.
    pub fn alloc(self) -> Option<&'a str> {
        self.0["alloc"].as_str()
    }

    /// The priority, if the document has one.
    pub fn priority(self) -> Option<u64> {
        self.0["priority"].as_u64()
    }

    /// Whether the document chooses a band, either by name or through a priority.
    pub fn chooses_band(self) -> bool {
        !self.0["band"].is_null() || !self.0["priority"].is_null()
    }

    /// The written band, else that of the written priority, else the default for the job's kind.
    pub fn band(self) -> Band {
        let written = self.0["band"].as_str().and_then(|name| name.parse::<Band>().ok());
        let implied = self.priority().and_then(|priority| {
            Band::ALL.into_iter().rfind(|band| u64::from(band.min_priority()) <= priority)
        });
        let of_kind = if self.is_batch() { Band::Batch } else { Band::Production };
        written.or(implied).unwrap_or(of_kind)
    }

    fn written_count(self) -> Option<&'a Value> {
        self.0.get("count")
    }

    /// Whether the document has a count, either a number or a range.
    pub fn has_count(self) -> bool {
        self.written_count().is_some()
    }

    /// The count, which is 1 by default, and 0 if it is not a number.
    pub fn fixed_count(self) -> u32 {
        let count = self.written_count().map_or(Some(1), Value::as_u64);
        count.and_then(|count| u32::try_from(count).ok()).unwrap_or(0).min(MAX_COUNT)
    }

    /// The range of the count, if it has one. The range is never empty, and starts at 1 or more.
    pub fn count_range(self) -> Option<RangeInclusive<u32>> {
        let table = self.written_count().filter(|count| count.is_object())?;
        let bound = |key: &str| table[key].as_u64().unwrap_or(1).clamp(1, MAX_COUNT.into()) as u32;
        Some(bound("min")..=bound("max").max(bound("min")))
    }

    /// Whether the job has a schedule.
    pub fn has_schedule(self) -> bool {
        self.0.get("schedule").is_some()
    }

    /// The text of the job's schedule.
    pub fn schedule(self) -> Option<&'a str> {
        self.0["schedule"].as_str()
    }

    /// Whether both jobs have the same schedule in the same time zone.
    pub fn has_same_schedule(self, other: StoredJob<'_>) -> bool {
        ["schedule", "timezone"].into_iter().all(|key| self.0[key] == other.0[key])
    }

    /// The names of the jobs in `after`.
    pub fn after(self) -> impl Iterator<Item = &'a str> {
        items(self.0, "after").filter_map(Value::as_str)
    }

    /// Whether `after` has any entries.
    pub fn has_after(self) -> bool {
        items(self.0, "after").next().is_some()
    }

    /// Whether the document sets `update.stages`.
    pub fn has_stages(self) -> bool {
        self.0["update"].get("stages").is_some()
    }

    /// Whether the document has the key `alert`.
    pub fn has_alerts(self) -> bool {
        self.0.get("alert").is_some()
    }

    /// Whether the job's volumes are backed up on a schedule.
    pub fn has_backup_schedule(self) -> bool {
        self.0["backup"].get("schedule").is_some()
    }

    /// Whether the document has the key `backup`.
    pub fn has_backup(self) -> bool {
        self.0.get("backup").is_some()
    }

    /// Whether the job's tasks have an identity in the cell.
    pub fn has_identity(self) -> bool {
        matches!(self.0["identity"], Value::Bool(true) | Value::Array(_))
    }

    /// The stack to which the job's `identity` limits its tasks.
    pub fn stack_limit(self) -> Option<&'a str> {
        let mut entries = self.0["identity"].as_array()?.iter().filter_map(Value::as_str);
        entries.find_map(|entry| entry.strip_prefix(crate::ids::STACK_LIMIT))
    }

    /// Whether the document has the key `domain`.
    pub fn has_domain(self) -> bool {
        self.0.get("domain").is_some()
    }

    /// Whether the job has at least one route, which `domain = []` does not.
    pub fn has_routes(self) -> bool {
        Route::all_in(self.0).next().is_some()
    }

    /// Whether the document has the key `publish`.
    pub fn has_publish(self) -> bool {
        self.0.get("publish").is_some()
    }

    /// The valid entries of `publish`.
    pub fn published(self) -> Vec<Published> {
        items(self.0, "publish").filter_map(|text| text.as_str()?.parse().ok()).collect()
    }

    /// The valid entries of `allow`.
    pub fn allowed(self) -> Vec<Allowed> {
        items(self.0, "allow").filter_map(|text| text.as_str()?.parse().ok()).collect()
    }

    fn task(self) -> &'a Value {
        &self.0["task"]
    }

    /// The image in `[task]`.
    pub fn image(self) -> Option<&'a str> {
        self.task()["image"].as_str()
    }

    /// The job that `[task]` names in `sidecar_of`.
    pub fn sidecar_of(self) -> Option<&'a str> {
        self.task()["sidecar_of"].as_str()
    }

    /// The contracts that `[task]` provides.
    pub fn provides(self) -> BTreeSet<String> {
        self.contracts("provides")
    }

    /// The contracts that `[task]` needs.
    pub fn needs(self) -> BTreeSet<String> {
        self.contracts("needs")
    }

    fn contracts(self, key: &str) -> BTreeSet<String> {
        match &self.task()[key] {
            Value::String(one) => [one.clone()].into(),
            Value::Array(all) => all.iter().filter_map(Value::as_str).map(String::from).collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Whether `[task]` mounts a named volume.
    pub fn has_named_volume(self) -> bool {
        items(self.task(), "volumes").any(|volume| volume.get("name").is_some())
    }

    /// Whether any task uses the network of its node.
    pub fn uses_host_network(self) -> bool {
        task_tables(self.0).any(|task| task["network"] == "host")
    }

    /// Whether any task has the key `files` or `secrets`.
    pub fn has_files(self) -> bool {
        task_tables(self.0).any(|task| task.get("files").is_some() || task.get("secrets").is_some())
    }

    /// Whether any task has a `max` for its CPU or its memory.
    pub fn has_resource_max(self) -> bool {
        task_tables(self.0).any(|task| task["cpu"].get("max").or(task["memory"].get("max")).is_some())
    }

    /// The jobs that the tasks name in `volumes_of`, starting with the overrides.
    pub fn volumes_of(self) -> impl Iterator<Item = &'a str> {
        task_tables(self.0).filter_map(|task| task["volumes_of"].as_str())
    }

    /// Whether any task mounts the volumes of the job with this name.
    pub fn borrows_volumes_of(self, name: &str) -> bool {
        self.volumes_of().any(|holder| holder == name)
    }

    /// The index whose volumes the tasks with `volumes_of` mount.
    pub fn borrowed_index(self) -> u64 {
        self.0["task"]["shell"]["volume_index"].as_u64().unwrap_or(0)
    }

    /// The job that a volume shell keeps from starting. `None` for all other jobs.
    pub fn shell_of(self) -> Option<&'a str> {
        self.0["task"]["shell"]["job"].as_str()
    }

    /// The jobs whose volumes, network or allocs any task uses.
    pub fn linked_jobs(self) -> impl Iterator<Item = &'a str> {
        let main_jobs = task_tables(self.0).filter_map(|task| task["sidecar_of"].as_str());
        let opened = task_tables(self.0).filter_map(|task| task["shell"]["job"].as_str());
        self.volumes_of().chain(main_jobs).chain(self.alloc()).chain(opened)
    }

    fn volumes(self) -> impl Iterator<Item = &'a Value> {
        task_tables(self.0).flat_map(|task| items(task, "volumes"))
    }

    /// Whether any task has a volume with two copies.
    pub fn has_mirrored_volume(self) -> bool {
        self.volumes().any(|volume| volume["copies"] == 2)
    }

    /// Whether any task has a host path with `stay`.
    pub fn has_staying_path(self) -> bool {
        self.volumes().any(|volume| volume["stay"] == true)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::job::keys::{JOB, TASK};

    #[test]
    fn the_accessors_read_the_keys_of_a_job_file() {
        let document = json!({
            "name": "web", "cell": "home", "stack": "shop", "labels": {"tier": "front"}, "kind": "batch",
            "gang": true, "alloc": "room", "priority": 7, "band": "production", "count": {"min": 2, "max": 5},
            "schedule": "@daily", "timezone": "UTC", "after": ["db"], "update": {"stages": [1]}, "alert": [],
            "backup": {"schedule": "@daily"}, "identity": true, "domain": "shop.example.com",
            "publish": ["8080:80"], "allow": ["alice"], "override": [{"volumes_of": "store"}],
            "task": {
                "image": "web:1", "sidecar_of": "main", "provides": "api", "needs": ["sql"], "network": "host",
                "secrets": [], "memory": {"max": "1GiB"}, "volumes_of": "data",
                "volumes": [{"name": "data", "copies": 2}, {"stay": true}],
            },
        });
        for (table, keys) in [(&document, JOB.known), (&document["task"], TASK.known)] {
            for name in table.as_object().unwrap().keys() {
                assert!(keys.iter().any(|key| key.name == name.as_str()), "{name} is not a key");
            }
        }
        let job = StoredJob::new(&document);
        assert_eq!(job.name(), "web");
        assert_eq!(job.cell(), Some("home"));
        assert_eq!(job.stack(), Some("shop"));
        assert_eq!(job.label("tier"), Some("front"));
        assert_eq!(job.priority(), Some(7));
        assert_eq!(job.band(), Band::Production);
        assert_eq!(job.count_range(), Some(2..=5));
        assert_eq!(job.schedule(), Some("@daily"));
        assert!(!job.has_same_schedule(StoredJob::new(&json!({"schedule": "@daily"}))));
        assert_eq!(job.after().collect::<Vec<_>>(), ["db"]);
        assert_eq!(job.published().len(), 1);
        assert_eq!(job.allowed().len(), 1);
        assert_eq!(job.image(), Some("web:1"));
        assert_eq!(job.sidecar_of(), Some("main"));
        assert!(job.provides().contains("api"));
        assert!(job.needs().contains("sql"));
        assert_eq!(job.linked_jobs().collect::<Vec<_>>(), ["store", "data", "main", "room"]);

        let null = Value::Null;
        let flags = [
            StoredJob::is_batch,
            StoredJob::is_gang,
            StoredJob::has_stack,
            StoredJob::chooses_band,
            StoredJob::has_count,
            StoredJob::has_schedule,
            StoredJob::has_after,
            StoredJob::has_stages,
            StoredJob::has_alerts,
            StoredJob::has_backup,
            StoredJob::has_backup_schedule,
            StoredJob::has_identity,
            StoredJob::has_domain,
            StoredJob::has_routes,
            StoredJob::has_publish,
            StoredJob::has_named_volume,
            StoredJob::uses_host_network,
            StoredJob::has_files,
            StoredJob::has_resource_max,
            StoredJob::has_mirrored_volume,
            StoredJob::has_staying_path,
        ];
        for (position, flag) in flags.into_iter().enumerate() {
            assert!(flag(job), "flag {position} is not set");
            assert!(!flag(StoredJob::new(&null)), "flag {position} is set by default");
        }
    }
}
