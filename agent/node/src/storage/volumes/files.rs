//! Lists and deletes files in a volume, for `covey volume files` and `covey volume rm-files`. These
//! operations perform blocking I/O.
//!
//! A task may modify the volume concurrently, so each directory is resolved by the kernel beneath the
//! volume's root, with symbolic links rejected.

use std::{
    cmp::Reverse,
    fs::{self, File},
    io::{self, ErrorKind},
    os::{
        fd::{AsRawFd as _, FromRawFd as _},
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::{Component, Path, PathBuf},
};

use api::documents::volumes::{VolumeFile, VolumeFiles};
use host::clock;
use model::ids::JobKey;
use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
};
use oci::container::{delete_tree, empty_tree};
use sys::os::fd_path;

use super::{Volumes, subdirectories};

/// The maximum number of entries in a listing. The largest are kept.
const MAX_LISTED: usize = 200;
/// A directory is moved here, where no task can reach it, before it is deleted.
const TRASH: &str = ".files.gone";

impl Volumes {
    /// The entries of a directory in a volume, largest first.
    pub fn list_files(&self, job: &JobKey, index: u32, volume: &str, path: &str) -> io::Result<VolumeFiles> {
        let _hold = self.hold(job, index)?;
        let path = relative(path)?;
        let dir = open_directory(&self.open_volume(job, index, volume)?, &path)?;
        let mut listed = VolumeFiles::default();
        let keep_largest = |listed: &mut VolumeFiles| {
            listed.items.sort_by_cached_key(|file| (Reverse(file.bytes), file.path.clone()));
            listed.omitted += listed.items.len().saturating_sub(MAX_LISTED) as u64;
            listed.items.truncate(MAX_LISTED);
        };
        for entry in fs::read_dir(fd_path(&dir))? {
            let entry = entry?;
            // The task may have deleted the entry meanwhile.
            listed.items.extend(describe(&entry.path(), &path.join(entry.file_name())).ok());
            if listed.items.len() >= 2 * MAX_LISTED {
                keep_largest(&mut listed);
            }
        }
        keep_largest(&mut listed);
        Ok(listed)
    }

    /// Deletes files and whole directories in a volume. Nothing is deleted if any path is invalid.
    pub fn delete_files(
        &self,
        job: &JobKey,
        index: u32,
        volume: &str,
        paths: &[String],
    ) -> io::Result<VolumeFiles> {
        let _hold = self.hold(job, index)?;
        let volume = self.open_volume(job, index, volume)?;
        let find = |path: &str| {
            let path = relative(path)?;
            let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
                return Err(io::Error::new(
                    ErrorKind::InvalidInput,
                    "this is the whole volume; `covey volume rm` deletes that",
                ));
            };
            let parent = open_directory(&volume, parent)?;
            let file = describe(&Path::new(&fd_path(&parent)).join(name), &path)?;
            Ok(Found { name: name.into(), parent, file })
        };
        let named = |path: &str, why: io::Error| io::Error::new(why.kind(), format!("{path}: {why}"));
        let found = paths.iter().map(|path| find(path).map_err(|why| named(path, why)));
        let trash = self.index_dir(job, index).join(TRASH);
        let mut deleted = VolumeFiles::default();
        for Found { parent, name, file } in found.collect::<io::Result<Vec<_>>>()? {
            match delete(&Path::new(&fd_path(&parent)).join(name), &trash) {
                // This path was inside one that has already been deleted.
                Err(why) if why.kind() == ErrorKind::NotFound => {}
                Err(why) => return Err(named(&file.path, why)),
                Ok(()) => deleted.items.push(file),
            }
        }
        Ok(deleted)
    }

    fn open_volume(&self, job: &JobKey, index: u32, volume: &str) -> io::Result<File> {
        let all = subdirectories(&self.index_dir(job, index));
        match all.iter().find(|(name, _)| name == volume) {
            Some((_, dir)) => File::open(dir),
            None => {
                let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
                let message =
                    format!("{job}/{index} has no volume {volume}; its volumes are: {}", names.join(", "));
                Err(io::Error::new(ErrorKind::NotFound, message))
            }
        }
    }
}

/// An entry that is to be deleted.
struct Found {
    parent: File,
    name: PathBuf,
    file: VolumeFile,
}

/// Converts `path` to a path relative to the volume. A leading slash refers to the volume's root.
fn relative(path: &str) -> io::Result<PathBuf> {
    let name = |part| match part {
        Component::Normal(name) => Some(Ok(name)),
        Component::RootDir | Component::CurDir => None,
        _ => Some(Err(io::Error::new(ErrorKind::InvalidInput, "a path must not contain `..`"))),
    };
    Path::new(path).components().filter_map(name).collect()
}

fn open_directory(volume: &File, path: &Path) -> io::Result<File> {
    let rules =
        ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC).resolve(rules);
    match openat2(volume.as_raw_fd(), &Path::new(".").join(path), how) {
        // SAFETY: the descriptor was just opened, so nothing else owns it.
        Ok(fd) => Ok(unsafe { File::from_raw_fd(fd) }),
        Err(Errno::EXDEV) => Err(io::Error::new(ErrorKind::InvalidInput, "the path contains a mount point")),
        Err(Errno::ELOOP) => {
            Err(io::Error::new(ErrorKind::InvalidInput, "the path contains a symbolic link"))
        }
        Err(why) => Err(why.into()),
    }
}

/// Describes the entry at `at`. `shown` is its path within the volume.
fn describe(at: &Path, shown: &Path) -> io::Result<VolumeFile> {
    let meta = at.symlink_metadata()?;
    let content = if meta.is_dir() { oci_image::disk::used(&[at]) } else { 0 };
    Ok(VolumeFile {
        path: shown.to_string_lossy().into_owned(),
        directory: meta.is_dir(),
        bytes: meta.blocks() * 512 + content,
        modified: clock::rfc3339(u64::try_from(meta.mtime()).unwrap_or(0).saturating_mul(1000)),
    })
}

fn delete(path: &Path, trash: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(why) if why.kind() == ErrorKind::IsADirectory => {}
        removed => return removed,
    }
    // The task may have replaced the directory by a link just before the rename.
    let empty_trash = || match trash.symlink_metadata() {
        Ok(meta) if meta.is_dir() => delete_tree(trash),
        Ok(_) => fs::remove_file(trash),
        Err(_) => Ok(()),
    };
    empty_trash()?;
    match fs::rename(path, trash) {
        // A volume with a size is a file system of its own, so the directory is emptied through a descriptor.
        Err(why) if why.kind() == ErrorKind::CrossesDevices => {
            let dir =
                File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)?;
            empty_tree(Path::new(&fd_path(&dir)))?;
            fs::remove_dir(path)
        }
        renamed => renamed.and_then(|()| empty_trash()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn files_are_listed_and_deleted_only_inside_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().join("volumes"));
        let job = JobKey { owner: "ann".into(), name: "db".into() };
        let data = volumes.path(&job, 0, "data");
        fs::create_dir_all(data.join("dumps/old")).unwrap();
        fs::write(data.join("dumps/old/large"), [1; 100_000]).unwrap();
        fs::write(data.join("small"), "x").unwrap();
        fs::write(dir.path().join("outside"), "safe").unwrap();
        symlink(dir.path(), data.join("link")).unwrap();
        let list = |path| {
            let listed = volumes.list_files(&job, 0, "data", path)?;
            io::Result::Ok(listed.items.into_iter().map(|file| file.path).collect::<Vec<_>>())
        };
        let delete = |volume, paths: &[&str]| {
            volumes.delete_files(&job, 0, volume, &paths.iter().map(ToString::to_string).collect::<Vec<_>>())
        };

        assert_eq!(list("").unwrap(), ["dumps", "small", "link"]);
        assert_eq!(list("/dumps").unwrap(), ["dumps/old"]);
        assert!(list("link").is_err() && list("..").is_err());
        for wrong in ["link/outside", "../../../../../outside", "", "/", ".", "missing"] {
            assert!(delete("data", &["small", wrong]).is_err(), "{wrong}");
        }
        assert!(delete("..", &["0"]).is_err());
        assert!(delete("data", &["dumps", "link"]).unwrap().items[0].bytes >= 100_000);
        assert_eq!(list("").unwrap(), ["small"]);
        assert!(dir.path().join("outside").exists() && !data.with_file_name(TRASH).exists());
    }
}
