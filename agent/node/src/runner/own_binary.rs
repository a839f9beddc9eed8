//! The agent's own binary, whose file may be deleted or replaced by another version while the agent runs.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Mutex,
};

use host::sync::locked;
use sys::os::{Context as _, if_found};

/// The path from which the agent starts its helper processes. It always refers to the running binary.
pub const RUNNING_BINARY: &str = "/proc/self/exe";
/// The name of the copy in the data directory.
const COPY: &str = "running-binary";

/// Provides the running binary to the containers that mount it.
pub struct OwnBinary {
    /// The path from which the agent was started.
    pub installed: PathBuf,
    running: PathBuf,
    copy: PathBuf,
    is_copied: Mutex<bool>,
}

impl OwnBinary {
    /// Also deletes the copy that an earlier agent may have left in `data`. Containers keep their mounts of it.
    pub fn new(installed: PathBuf, data: &Path) -> OwnBinary {
        let copy = data.join(COPY);
        // A copy that remains only wastes space, because it is replaced before its next use.
        let _ = fs::remove_file(&copy);
        OwnBinary { installed, running: RUNNING_BINARY.into(), copy, is_copied: Mutex::new(false) }
    }

    /// Returns a path that a container can mount. The kernel cannot mount a deleted file, so this copies the binary
    /// if the installed file is no longer the running one. Blocks.
    pub(super) fn mountable(&self) -> io::Result<PathBuf> {
        let id = |path: &Path| fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok();
        if id(&self.installed) == id(&self.running) {
            return Ok(self.installed.clone());
        }
        let installed = self.installed.display();
        self.copy_once()
            .context(format!("cannot copy covey's binary after {installed} was deleted or replaced"))?;
        Ok(self.copy.clone())
    }

    fn copy_once(&self) -> io::Result<()> {
        let mut is_copied = locked(&self.is_copied);
        if !*is_copied {
            if_found(fs::remove_file(&self.copy))?;
            if let Err(error) = fs::copy(&self.running, &self.copy) {
                // A partial copy would keep the disk full.
                if_found(fs::remove_file(&self.copy))?;
                return Err(error);
            }
            *is_copied = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn containers_get_the_running_binary_after_its_file_is_deleted_or_replaced() {
        let data = tempfile::tempdir().unwrap();
        let installed = data.path().join("covey");
        let running = data.path().join("exe");
        fs::write(&installed, "old").unwrap();
        fs::hard_link(&installed, &running).unwrap();
        let binary = OwnBinary { running, ..OwnBinary::new(installed.clone(), data.path()) };
        assert_eq!(binary.mountable().unwrap(), installed);
        fs::remove_file(&installed).unwrap();
        assert_eq!(fs::read(binary.mountable().unwrap()).unwrap(), b"old");
        fs::write(&installed, "new").unwrap();
        assert_eq!(fs::read(binary.mountable().unwrap()).unwrap(), b"old");
        assert!(!OwnBinary::new(installed, data.path()).copy.exists());
    }
}
