//! Records what a conversion reads, so that the cell can store it, and supplies the stored files that this machine lacks.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    io,
    path::{Component, Path, PathBuf},
};

use api::documents::sources::{StackVariable, VariableOrigin, Variables};
use compose::{Content, Disk, InPlace, clean_path};
use jobtext::source::{Mounted, Recorded, file_key, mount_key};
use oci_image::digest::Digest;
use serde_json::Value;

use super::in_place::Site;

pub(super) struct Recorder<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) folders: &'a Folders,
    pub(super) site: &'a Site,
    pub(super) stored: &'a Variables,
    /// The files whose stored versions are used even if this machine has them.
    pub(super) kept: &'a BTreeSet<String>,
    pub(super) recording: RefCell<Recording>,
}

#[derive(Default)]
pub(super) struct Recording {
    pub(super) source: Recorded,
    /// The files that belong to the variables.
    pub(super) files: Variables,
    /// Those of the `files` that came from the cell.
    pub(super) from_cell: BTreeSet<String>,
}

/// The absolute paths against which the paths of a conversion are resolved.
pub(super) struct Folders {
    pub(super) working: PathBuf,
    /// The folder of the first Compose file.
    pub(super) main: PathBuf,
}

impl Folders {
    /// Returns a path in a form that is the same in every clone: relative to the main folder, with `/` as its separator.
    pub(super) fn portable(&self, path: &Path) -> String {
        let absolute = clean_path(&self.working.join(path));
        let shared = self.main.components().zip(absolute.components()).take_while(|(a, b)| a == b).count();
        let mut portable = clean_path(path);
        // A path such as /etc/timezone shares only the root with the folder, and does not move with it.
        if path.is_relative() && !path.has_root() || shared > 1 {
            let up = self.main.components().skip(shared).map(|_| Component::ParentDir);
            portable = clean_path(&up.chain(absolute.components().skip(shared)).collect::<PathBuf>());
        }
        portable.to_string_lossy().replace('\\', "/")
    }
}

impl Recorder<'_> {
    /// Returns the stored version of a file, if it is to be used instead of this machine's.
    fn stored_file(&self, path: &Path) -> Option<&StackVariable> {
        let key = file_key(&self.folders.portable(path));
        let stored = self.stored.get(&key)?;
        if !self.kept.contains(&key) && self.disk.is_directory(path).is_some() {
            return None;
        }
        let mut recording = self.recording.borrow_mut();
        recording.files.insert(key.clone(), stored.clone());
        recording.from_cell.insert(key);
        Some(stored)
    }

    fn record_file(&self, path: &Path, value: String, origin: VariableOrigin) {
        let key = file_key(&self.folders.portable(path));
        self.recording.borrow_mut().files.insert(key, StackVariable::new(value, origin));
    }

    fn record_mount(&self, path: &Path, target: &str, mounted: Mounted) {
        let key = mount_key(&self.folders.portable(path), target);
        self.recording.borrow_mut().source.mounts.insert(key, mounted);
    }
}

impl Disk for Recorder<'_> {
    fn in_place(&self, path: &Path, is_written: bool) -> Option<InPlace> {
        self.site.mount(path, &self.folders.portable(path), is_written)
    }

    fn read_as(&self, path: &Path, content: Content) -> io::Result<Vec<u8>> {
        match content {
            Content::Compose => self.read(path),
            Content::Defaults => self.disk.read(path),
            Content::Variables => {
                if let Some(stored) = self.stored_file(path) {
                    return Ok(stored.value.0.clone().into_bytes());
                }
                let bytes = self.disk.read(path)?;
                self.record_file(path, String::from_utf8_lossy(&bytes).into_owned(), VariableOrigin::EnvFile);
                Ok(bytes)
            }
        }
    }

    fn has_file(&self, path: &Path, content: Content) -> bool {
        self.disk.has_file(path, content) || content == Content::Variables && self.stored_file(path).is_some()
    }

    fn read_secret(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        if self.stored_file(path).is_some() {
            return Ok(None);
        }
        let bytes = self.disk.read(path)?;
        // A file that is also an `env_file` must keep its text.
        if !self.recording.borrow().files.contains_key(&file_key(&self.folders.portable(path))) {
            self.record_file(path, Digest::of(&bytes).hex(), VariableOrigin::SecretFile);
        }
        Ok(Some(bytes))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let bytes = self.disk.read(path)?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        self.recording.borrow_mut().source.files.insert(self.folders.portable(path), text);
        Ok(bytes)
    }

    fn is_directory(&self, path: &Path) -> Option<bool> {
        let found = self.disk.is_directory(path);
        self.recording.borrow_mut().source.is_directory.insert(self.folders.portable(path), found);
        found
    }

    fn entries(&self, path: &Path, target: &str) -> io::Result<Vec<Value>> {
        let entries = self.disk.entries(path, target)?;
        self.record_mount(path, target, Mounted::Entries(entries.clone()));
        Ok(entries)
    }

    fn folder_entries(&self, path: &Path, target: &str) -> io::Result<Vec<Value>> {
        let entries = self.disk.folder_entries(path, target)?;
        self.record_mount(path, target, Mounted::Entries(entries.clone()));
        Ok(entries)
    }

    fn image(&self, path: &Path, target: &str, name: &str) -> io::Result<String> {
        let image = self.disk.image(path, target, name)?;
        self.record_mount(path, target, Mounted::Image(image.clone()));
        Ok(image)
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_recorded_in_the_same_way_from_any_directory() {
        let folders = Folders { working: "/home/ann".into(), main: "/home/ann/shop".into() };
        let portable = |path: &str| folders.portable(Path::new(path));
        assert_eq!(["shop/html", "/home/ann/shop/html"].map(portable), ["html", "html"]);
        assert_eq!(["shop", "keys", "/etc/timezone"].map(portable), [".", "../keys", "/etc/timezone"]);
    }
}
