//! A layer with the mount points that every container needs. It sits below the image's layers, so the image's
//! own files take precedence. Without it, every start would create the missing mount points in the writable
//! layer.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::Store;

/// The maximum depth of images that Docker builds. For deeper images, one more layer might exceed an
/// overlayfs limit.
const MAX_LAYERS: usize = 128;
const DIRECTORIES: [&str; 4] = ["dev", "etc", "proc", "sys"];
/// The mount points that are files. The last one marks the layer as complete.
const FILES: [&str; 3] = ["etc/hostname", "etc/hosts", "etc/resolv.conf"];

impl Store {
    /// Appends the mount point layer to an image's unpacked `layers`, which are ordered topmost first. The
    /// layer is omitted if it cannot be created or the image has too many layers.
    pub fn with_mount_points(&self, mut layers: Vec<PathBuf>) -> Vec<PathBuf> {
        let dir = self.layers().join("mount-points");
        if (1..MAX_LAYERS).contains(&layers.len()) && (dir.join(FILES[2]).exists() || create(&dir).is_ok()) {
            layers.push(dir);
        }
        layers
    }
}

fn create(dir: &Path) -> io::Result<()> {
    DIRECTORIES.iter().try_for_each(|name| fs::create_dir_all(dir.join(name)))?;
    FILES.iter().try_for_each(|name| File::create(dir.join(name)).map(drop))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn it_is_the_lowest_layer_and_comes_back_when_it_was_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let with = |count| store.with_mount_points(vec!["image".into(); count]);
        assert_eq!([0, 1, MAX_LAYERS].map(|count| with(count).len()), [0, 2, MAX_LAYERS]);
        fs::remove_dir_all(store.layers()).unwrap();
        assert!(with(1)[1].join("etc/hosts").is_file());
    }
}
