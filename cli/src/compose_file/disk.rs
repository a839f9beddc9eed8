//! The client's files, as the converter sees them.

use std::{
    cell::RefCell,
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use api::{
    calls,
    documents::{List, images::Image},
};
use serde_json::Value;
use tempfile::NamedTempFile;

use super::send_image;
use crate::{
    document,
    failure::Failure,
    jobfile::{self, MAX_SIZE},
    session::Session,
};

#[derive(Default)]
pub(super) struct RealDisk {
    /// The packed images, keyed by local path and path in the task.
    packed: RefCell<BTreeMap<(PathBuf, String), Packed>>,
}

/// An image that holds files.
struct Packed {
    name: String,
    digest: String,
    archive: NamedTempFile,
}

impl RealDisk {
    /// Sends the images that the cell lacks.
    pub(super) async fn send_images(&self, session: &Session) -> Result<(), Failure> {
        let packed = self.packed.take();
        if !packed.is_empty() {
            let known: List<Image> = document::read(&session.ask(calls::ListImages {}).await?)?;
            for new in packed.values().filter(|new| known.items.iter().all(|old| old.digest != new.digest)) {
                send_image(new.archive.path(), &format!("{}:latest", new.name), session).await?;
            }
        }
        Ok(())
    }

    pub(super) fn has_images(&self) -> bool {
        !self.packed.borrow().is_empty()
    }
}

impl compose::Disk for RealDisk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        match File::open(path)?.take(MAX_SIZE + 1).read_to_end(&mut bytes)? as u64 {
            0..=MAX_SIZE => Ok(bytes),
            _ => Err(io::Error::other(format!("it is larger than {} MiB", MAX_SIZE >> 20))),
        }
    }

    fn is_directory(&self, path: &Path) -> Option<bool> {
        fs::metadata(path).ok().map(|found| found.is_dir())
    }

    fn entries(&self, path: &Path, target: &str) -> Result<Vec<Value>, String> {
        jobfile::files::entries(path, target)
    }

    fn image(&self, path: &Path, target: &str, name: &str) -> io::Result<String> {
        let mut all = self.packed.borrow_mut();
        let packed = match all.entry((path.into(), target.into())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let archive = NamedTempFile::new()?;
                let digest = oci_image::layout::pack(path, target, archive.as_file())?.to_string();
                new.insert(Packed { name: name.into(), digest, archive })
            }
        };
        Ok(format!("{}@{}", packed.name, packed.digest))
    }
}
