//! Sends the client's folders with their modes and links. A job that has a folder already keeps it in the form in which it
//! was sent, because any other form would restart the job.

use std::path::Path;

use serde_json::{Value, json};

use super::{
    Project, Service,
    files::{cannot_send, image_name, size},
};
use crate::message::{Place, Result};

/// Tells the client to pack owners and modes too, and the node to honor them (see `model::image::folder`).
const EXACT: &str = "/exact/";

/// What a job in the cell has at one path.
struct Deployed {
    /// The entries of `task.files` at and below the path.
    entries: Vec<Value>,
    image: Option<String>,
}

impl Service<'_> {
    /// Mounts a read-only copy of a folder.
    pub(super) fn send_folder(
        &mut self,
        path: &Path,
        target: &str,
        at: &Place,
        project: &mut Project<'_>,
    ) -> Result {
        if self.keep_plain_copy(path, target, at, project) {
            return Ok(());
        }
        match project.disk.folder_entries(path, target) {
            Ok(entries) if self.has_room_for(&entries, project) => {
                project.sent_bytes += size(&entries);
                self.send(entries, at);
                Ok(())
            }
            _ => self.mount_exact_image(path, target, at, project),
        }
    }

    /// Mounts a folder at the place from which a new volume is filled.
    pub(super) fn send_seed(
        &mut self,
        path: &Path,
        target: &str,
        at: &Place,
        project: &Project<'_>,
    ) -> Result {
        // An empty folder has one entry: the folder itself. Its volume gets what the image has at the mount point.
        if project.disk.folder_entries(path, target).is_ok_and(|entries| entries.len() == 1) {
            return Ok(());
        }
        self.mount_exact_image(path, target, at, project)
    }

    /// Repeats the mount from which the job's volume was filled, without reading the folder.
    pub(super) fn keep_seed(&mut self, target: &str, at: &Place, project: &mut Project<'_>) {
        let Deployed { entries, image } = self.deployed_at(target, project);
        project.sent_bytes += size(&entries);
        for entry in entries {
            self.push(&["task", "files"], entry, at);
        }
        if let Some(image) = image {
            self.mount_image(&image, target, at);
        }
    }

    /// Keeps a copy without modes, as covey 2.0.0 has sent it, for as long as the folder is unchanged. Returns whether it did.
    fn keep_plain_copy(&mut self, path: &Path, target: &str, at: &Place, project: &mut Project<'_>) -> bool {
        let deployed = self.deployed_at(target, project);
        if let Some(old) = deployed.image.filter(|image| !image.contains(EXACT)) {
            let new = project.disk.image(path, target, &image_name(&self.job.name, "/", target));
            let is_unchanged = new.is_ok_and(|new| new == old);
            if is_unchanged {
                self.mount_image(&old, target, at);
            }
            return is_unchanged;
        }
        if deployed.entries.first().is_none_or(|top| top.get("mode").is_some()) {
            return false;
        }
        let Ok(entries) = project.disk.entries(path, target) else { return false };
        let mut old = deployed.entries;
        for entry in old.iter_mut().filter_map(Value::as_object_mut) {
            entry.remove("restart");
        }
        // Other mounts may have added entries below the same path.
        let is_unchanged = entries.iter().all(|entry| old.contains(entry));
        if is_unchanged {
            project.sent_bytes += size(&entries);
            self.send(entries, at);
        }
        is_unchanged
    }

    fn deployed_at(&self, target: &str, project: &Project<'_>) -> Deployed {
        let task = project.facts.deployed_tasks.get(&self.job.name);
        let items = |key: &str| task.and_then(|task| task[key].as_array()).into_iter().flatten();
        let is_inside =
            |entry: &&Value| entry["path"].as_str().is_some_and(|path| Path::new(path).starts_with(target));
        let mut entries: Vec<Value> = items("files").filter(is_inside).cloned().collect();
        let top = entries.iter().position(|entry| entry["path"] == target).unwrap_or(entries.len());
        entries.drain(..top);
        let volume = items("volumes").find(|volume| volume["path"] == target);
        Deployed { entries, image: volume.and_then(|volume| volume["image"].as_str()).map(str::to_owned) }
    }

    fn mount_exact_image(&mut self, path: &Path, target: &str, at: &Place, project: &Project<'_>) -> Result {
        let name = image_name(&self.job.name, EXACT, target);
        let image = project.disk.image(path, target, &name).map_err(|why| cannot_send(path, &why, at))?;
        self.mount_image(&image, target, at);
        Ok(())
    }

    fn mount_image(&mut self, image: &str, target: &str, at: &Place) {
        self.push(&["task", "volumes"], json!({"image": image, "path": target}), at);
    }
}
