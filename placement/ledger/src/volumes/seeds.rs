//! Decides which seeds the nodes may delete. A seed is an image that only fills a new volume (see `model::image::folder`).
//!
//! A volume without a size gets its name only when it is complete, so a record that lists it proves that it is filled.

use std::collections::BTreeSet;

use model::{
    image::folder,
    job::container::{Container, Source},
    volume::VolumeKey,
};

use super::Volumes;
use crate::Ledger;

/// The seeds of some tasks, by the names that their jobs use.
#[derive(Debug, Default)]
pub struct Seeds {
    used: BTreeSet<String>,
    needed: BTreeSet<String>,
}

impl Seeds {
    /// Adds the seeds of a task that mounts the volumes of `key`.
    pub fn add(&mut self, container: &Container, key: &VolumeKey, volumes: &Volumes) {
        self.add_listed(container, volumes.get(key).map(|record| &record.copy.names));
    }

    fn add_listed(&mut self, container: &Container, listed: Option<&BTreeSet<String>>) {
        for (image, _) in container.images().filter(|(image, _)| folder::is_seed(image)) {
            let is_filled = |name: &str| {
                listed.is_some_and(|names| names.contains(name)) && is_filled_once(container, name)
            };
            self.used.insert(image.to_owned());
            if !container.seeded_volume(image).is_some_and(is_filled) {
                self.needed.insert(image.to_owned());
            }
        }
    }

    /// Returns the seeds whose volumes are all filled.
    pub fn spent(&self) -> BTreeSet<String> {
        self.used.difference(&self.needed).cloned().collect()
    }
}

/// Whether a volume that is listed will not need its seed again. A volume with a size is listed before it is filled, and
/// covey replaces a cache without asking.
fn is_filled_once(container: &Container, name: &str) -> bool {
    let mut sized = container.volumes.iter().filter(|volume| volume.size.is_some());
    !container.is_cache(name)
        && !sized.any(|volume| matches!(&volume.source, Source::Name(own) if own == name))
}

impl Ledger {
    /// Returns the seeds of all jobs. A worker gets none, because it does not know the volumes on other nodes.
    pub fn seeds(&self) -> Seeds {
        let mut seeds = Seeds::default();
        for (key, record) in self.jobs.iter().filter(|_| self.part_of.is_none()) {
            if !record.images.keys().any(|image| folder::is_seed(image)) {
                continue;
            }
            for job in record.versions_in_use() {
                if record.is_system() {
                    // A node that joins later gets a new volume.
                    seeds.add_listed(&job.task.container, None);
                }
                for index in 0..record.count().max(1) {
                    let mounted = self.volumes_mounted_by(key, index);
                    seeds.add(&job.template(index).container, &mounted, &self.volumes);
                }
            }
        }
        seeds
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::job::Job;
    use serde_json::{Value, json};

    use super::*;

    fn seed() -> String {
        format!("files.invalid/shop-db/exact/covey-fill-dir-data@sha256:{}", "0".repeat(64))
    }

    /// Whether the seed is spent. `tasks` has the volumes that are listed for each task.
    fn is_spent(volume: Value, tasks: &[&[&str]]) -> bool {
        let volumes = [volume, json!({"image": seed(), "path": "/.covey/fill/dir-data"})];
        let document = json!({"name": "shop-db", "task": {"image": "db:1", "volumes": volumes}});
        let job = Job::from_submission(&document).unwrap();
        let mut seeds = Seeds::default();
        for names in tasks {
            let listed: BTreeSet<String> = names.iter().copied().map(String::from).collect();
            seeds.add_listed(&job.task.container, Some(&listed));
        }
        seeds.spent().contains(&seed())
    }

    #[test]
    fn a_seed_is_spent_when_each_task_has_its_volume() {
        let plain = || json!({"name": "dir-data", "path": "/data"});
        assert!(is_spent(plain(), &[&["dir-data"], &["dir-data"]]));
        assert!(!is_spent(plain(), &[&["other"]]));
        assert!(!is_spent(plain(), &[&["dir-data"], &[]]));
    }

    #[test]
    fn a_cache_and_a_volume_with_a_size_keep_their_seed() {
        for (key, value) in [("size", "1GiB"), ("on_node_loss", "empty")] {
            let volume = json!({"name": "dir-data", "path": "/data", key: value});
            assert!(!is_spent(volume, &[&["dir-data"]]), "{key}");
        }
    }
}
