//! Fills a new or empty volume with the content that the image has at the mount point, as Docker does.

mod copying;

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

use nix::fcntl::OFlag;
use rustix::fs::{RenameFlags, renameat_with};
use sys::os::{fd_path, if_found, tolerate};

use self::copying::{Copying, open_directory};
use super::{
    binds::Owner,
    capability,
    container_root::ContainerRoot,
    start::{Step as _, failed},
};
use crate::{
    bundle::{Bind, BindKind, Failure},
    delete_tree,
    storage::{
        marks,
        sized_dir::{SizedDir, Space},
    },
};

/// The directories of a volume's path that can have an image: `OWNER/JOB/INDEX/NAME`.
const OWN_LEVELS: usize = 4;
/// The directory in an empty volume that collects the image's files. Elsewhere, it could be on another file system.
const STAGE: &str = ".covey-fill";

/// The directory from which a new volume is filled.
pub(super) struct Seed {
    pub(super) path: PathBuf,
    /// If this is false, the copies belong to the task's user.
    pub(super) keeps_owners: bool,
}

/// Creates the volume's directory if it is missing, or else fills it if it is empty. A new directory appears atomically,
/// after its content has been flushed to disk. If `seed` is set, the content comes from there instead of the image.
pub(super) fn fill(
    container_root: &ContainerRoot,
    bind: &Bind,
    owner: Owner,
    seed: Option<&Seed>,
) -> Result<(), Failure> {
    let volume = &bind.source;
    let target = bind.target.display();
    let what = || format!("make the volume {target}");
    if let Some(dir) = volume.ancestors().take(OWN_LEVELS).find(|dir| is_bare_mount_point(dir)) {
        return Err(failed(what(), format!("the file system of {} is not mounted", dir.display()), ""));
    }
    // A new volume with a size has its directory already, so it is filled in place while this marker exists.
    let marker = SizedDir::at(volume, Space::Reserved).empty_marker();
    let exists = || volume.is_dir() && !marker.exists();
    // A seed stands for a bind mount of the user's folder, which never shows the image's files.
    let may_refill = seed.is_none() && matches!(bind.kind, BindKind::Volume | BindKind::VolumeReadOnly);
    let is_done = || exists() && !(may_refill && is_empty(volume));
    if is_done() {
        return Ok(());
    }
    let (Some(parent), Some(name)) = (volume.parent(), volume.file_name()) else {
        return Err(failed(what(), format!("{} is not a valid path", volume.display()), ""));
    };
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NONBLOCK;
    let image = match if_found(container_root.open_in_mount(&bind.target, flags)) {
        // What the image has at the target of a part does not belong at the top of the volume.
        _ if matches!(bind.kind, BindKind::VolumePart { .. }) => None,
        // The path leads into a mount such as `/sys`, whose files are not the image's.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => None,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            let hint = "mount the volume on a directory";
            return Err(failed(what(), "the image has a file in its place or above it", hint));
        }
        image => image.step(what())?,
    };
    let fresh = parent.join(format!(".{}.new", name.to_string_lossy()));
    let make = || -> io::Result<()> {
        // A mirror that fails is detached by removing its mount point, which must not be recreated.
        if !SizedDir::at(parent, Space::Reserved).mirror_marker().exists() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
        }
        // Containers that share the volume may start at the same time.
        let parent = File::open(parent)?;
        parent.lock()?;
        if is_done() {
            return Ok(());
        }
        let copying = Copying { owner, to_user: seed.is_some_and(|seed| !seed.keeps_owners) };
        if exists() {
            return image
                .as_ref()
                .map_or(Ok(()), |image| refill(Path::new(&fd_path(image)), volume, copying));
        }
        let fresh = if volume.is_dir() { volume.clone() } else { fresh.clone() };
        if volume.parent().is_some_and(is_bare_mount_point) {
            return Err(io::Error::other("its file system was unmounted"));
        }
        if !fresh.is_dir() {
            fs::create_dir(&fresh)?;
        }
        delete_tree::empty(&fresh)?;
        match seed.map(|seed| seed.path.clone()).or(image.as_ref().map(|dir| fd_path(dir).into())) {
            Some(from) => copying.directory(&from, &File::open(&fresh)?)?,
            // No write access for other users.
            None => {
                chown(&fresh, Some(owner.uid), Some(owner.gid))?;
                fs::set_permissions(&fresh, Permissions::from_mode(0o755))?;
                marks::note_guessed_owner(&fresh, &fresh.metadata()?);
            }
        }
        marks::expect_setup(&fresh);
        if bind.kind == BindKind::Shared {
            fs::set_permissions(&fresh, Permissions::from_mode(0o777))?;
        }
        // Flush everything to disk before the directory gets its final name.
        nix::unistd::syncfs(File::open(&fresh)?)?;
        if fresh != *volume {
            fs::rename(&fresh, volume)?;
        }
        if marker.exists() {
            fs::remove_file(&marker)?;
        }
        parent.sync_all()
    };
    // With this capability, the copy would ignore project quotas.
    let made = capability::without(capability::SYS_RESOURCE, make).step(what())?;
    made.map_err(|e| failed(what(), e, "check the free space of the node's data directory"))
}

/// Whether a volume has nothing in it, except for what an interrupted [`refill`] has left.
fn is_empty(volume: &Path) -> bool {
    let is_stage = |entry: io::Result<fs::DirEntry>| {
        entry.is_ok_and(|entry| {
            entry.file_name() == STAGE && entry.file_type().is_ok_and(|kind| kind.is_dir())
        })
    };
    fs::read_dir(volume).is_ok_and(|mut entries| entries.all(is_stage))
}

/// Fills an empty volume from the directory `image`. Other containers may be using the volume, so nothing that they
/// write meanwhile is replaced or deleted.
fn refill(image: &Path, volume: &Path, copying: Copying) -> io::Result<()> {
    let top = File::open(volume)?;
    if fs::read_dir(image)?.next().is_some() {
        let stage_path = volume.join(STAGE);
        tolerate(libc::EEXIST, fs::create_dir(&stage_path))?;
        let stage = open_directory(&stage_path)?;
        let in_stage = PathBuf::from(fd_path(&stage));
        delete_tree::empty(&in_stage)?;
        copying.directory(image, &stage)?;
        nix::unistd::syncfs(&stage)?;
        for entry in fs::read_dir(&in_stage)? {
            let name = entry?.file_name();
            let moved = renameat_with(&stage, &name, &top, &name, RenameFlags::NOREPLACE);
            tolerate(libc::EEXIST, moved.map_err(io::Error::from))?;
        }
        delete_tree::empty(&in_stage)?;
        fs::remove_dir(stage_path)?;
        top.sync_all()?;
    }
    // Docker fills all volumes before the first container starts, so it never undoes the `chown` of an earlier step.
    if !marks::has_chosen_owner(volume, &top.metadata()?) {
        copying.attributes(&fs::metadata(image)?, &top)?;
    }
    Ok(())
}

/// Whether the directory looks empty only because its disk image is not mounted.
fn is_bare_mount_point(path: &Path) -> bool {
    let dir = SizedDir::at(path, Space::Reserved);
    dir.is_offline() || (dir.mirror_marker().exists() && !dir.is_mount_point())
}

/// Opens `subpath` in a volume, and creates it as a directory if it is missing. Symbolic links are resolved as if the
/// volume were the root directory.
pub(super) fn open_part(volume: &Path, subpath: &Path, owner: Owner) -> io::Result<File> {
    let root = ContainerRoot::open(volume)?;
    if if_found(root.open_in_mount(subpath, OFlag::O_PATH))?.is_none() {
        root.make_dirs(subpath, owner.uid)?;
    }
    root.open_in_mount(subpath, OFlag::O_PATH).map(File::from)
}
