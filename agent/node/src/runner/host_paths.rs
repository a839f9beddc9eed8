//! Remembers what the host paths of tasks were, so that no task starts on the empty directory that an absent disk
//! leaves behind, and no directory is created in the place of a missing file or socket.
//!
//! `DIR/host-paths` has a record for each mount point below which a task has used a path, and for each writable path that
//! was not a directory. An admin deletes a record to accept a change.

use std::{
    fs,
    path::{Path, PathBuf},
};

use host::private_files::{self, Flush};
use oci_image::digest::Digest;

use super::prepare::{Failure, transient};

/// The length of a record's name. It is short because it appears in a task's reason, whose length is limited.
const NAME_CHARS: usize = 12;

/// What a path was when a task used it.
#[derive(Clone, Copy)]
enum Seen {
    MountPoint,
    File,
}

/// The records of this node, and its current mounts.
pub(super) struct HostPaths {
    records: PathBuf,
    /// The content of `/proc/self/mounts`.
    mounts: String,
}

impl HostPaths {
    /// Reads the mounts. The records are beside the directory `bundles`.
    pub(super) fn read(bundles: &Path) -> Result<HostPaths, Failure> {
        let mounts = fs::read("/proc/self/mounts")
            .map_err(|e| transient(format!("cannot list the node's mounts: {e}")))?;
        let mounts = String::from_utf8_lossy(&mounts).into_owned();
        Ok(HostPaths { records: bundles.with_file_name("host-paths"), mounts })
    }

    /// Fails if the path, which has no symbolic links, has lost its file system or its file. Otherwise records them.
    /// `is_created` means that the caller creates a directory if the path is missing.
    pub(super) fn check(&self, path: &Path, is_created: bool) -> Result<(), Failure> {
        for above in path.ancestors().filter(|above| above.parent().is_some()) {
            let record = self.record(Seen::MountPoint, above);
            if self.is_mount_point(above) {
                self.remember(&record, above);
                break;
            }
            if record.exists() {
                return Err(transient(format!(
                    "{} is no longer mounted; mount it. To start without its data: `rm {}`",
                    above.display(),
                    record.display()
                )));
            }
        }
        let record = self.record(Seen::File, path);
        if is_created && !path.exists() && record.exists() {
            return Err(transient(format!(
                "the file {} is missing; put it back. To get an empty directory instead: `rm {}`",
                path.display(),
                record.display()
            )));
        }
        if path.is_dir() {
            // Usually there is no record. One that remains only causes a message, which says how to delete it.
            let _ = fs::remove_file(&record);
        } else if is_created && path.exists() {
            self.remember(&record, path);
        }
        Ok(())
    }

    fn is_mount_point(&self, path: &Path) -> bool {
        let escapes = [("\\", "\\134"), (" ", "\\040"), ("\t", "\\011"), ("\n", "\\012")];
        let plain = path.to_string_lossy().into_owned();
        let escaped = escapes.iter().fold(plain, |text, (from, to)| text.replace(*from, to));
        self.mounts.lines().any(|line| line.split(' ').nth(1) == Some(escaped.as_str()))
    }

    fn record(&self, seen: Seen, path: &Path) -> PathBuf {
        let kind = match seen {
            Seen::MountPoint => "mount point",
            Seen::File => "file",
        };
        let hash = Digest::of(format!("{kind} {}", path.display()).as_bytes()).hex();
        self.records.join(hash.chars().take(NAME_CHARS).collect::<String>())
    }

    /// Writes a record, which contains the path for an admin to read. A task starts even if that fails.
    fn remember(&self, record: &Path, path: &Path) {
        if record.exists() {
            return;
        }
        let content = format!("{}\n", path.display());
        let written = private_files::create_directory(&self.records)
            .and_then(|()| private_files::replace(record, content.as_bytes(), Flush::Yes));
        if let Err(why) = written {
            tracing::warn!("cannot record the host path {}: {why}", path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn refusal(dir: &Path, mount_points: &[&str], path: &Path) -> Option<String> {
        let lines: Vec<String> =
            mount_points.iter().map(|point| format!("disk {point} ext4 rw 0 0")).collect();
        let paths = HostPaths { records: dir.join("records"), mounts: lines.join("\n") };
        paths.check(path, true).err().map(|failure| failure.why)
    }

    fn follow(advice: &str) {
        fs::remove_file(advice.split_once("`rm ").unwrap().1.trim_end_matches('`')).unwrap();
    }

    #[test]
    fn a_path_waits_for_the_file_system_that_it_was_on() {
        let dir = tempfile::tempdir().unwrap();
        let refused =
            |mount_points: &[&str]| refusal(dir.path(), mount_points, Path::new("/my nas/app/data"));
        assert_eq!(refused(&["/"]), None);
        assert_eq!(refused(&["/", "/my\\040nas"]), None);
        let advice = refused(&["/"]).unwrap();
        assert!(advice.starts_with("/my nas is no longer mounted"), "{advice}");
        assert_eq!(refused(&["/", "/my\\040nas"]), None);
        assert_eq!(refusal(dir.path(), &["/"], Path::new("/my nas2")), None);
        follow(&advice);
        assert_eq!(refused(&["/"]), None);
    }

    #[test]
    fn a_missing_file_does_not_become_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("app.conf");
        let refused = || refusal(dir.path(), &["/"], &path);
        fs::write(&path, "").unwrap();
        assert_eq!(refused(), None);
        fs::remove_file(&path).unwrap();
        follow(&refused().unwrap());
        assert_eq!(refused(), None);
        // A directory may be deleted to start afresh.
        fs::create_dir(&path).unwrap();
        assert_eq!(refused(), None);
        fs::remove_dir(&path).unwrap();
        assert_eq!(refused(), None);
    }
}
