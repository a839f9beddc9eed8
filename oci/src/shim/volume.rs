//! Creates a volume with the content that the image has at the mount point, as Docker does.

use std::{
    collections::HashMap,
    fs::{self, File, FileTimes, Metadata, Permissions},
    io,
    os::unix::fs::{
        DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown, lchown, symlink,
    },
    path::{Path, PathBuf},
};

use nix::{fcntl::OFlag, sys::stat::Mode};
use sys::os::{fd_path, if_found};

use super::{
    binds::Owner,
    capability,
    container_root::ContainerRoot,
    start::{Step as _, failed},
};
use crate::{
    bundle::{Bind, BindKind, Failure},
    delete_tree,
    storage::sized_dir::{SizedDir, Space},
};

/// The directories of a volume's path that can have an image: `OWNER/JOB/INDEX/NAME`.
const OWN_LEVELS: usize = 4;

/// The directory from which a new volume is filled.
pub(super) struct Seed {
    pub(super) path: PathBuf,
    /// If this is false, the copies belong to the task's user.
    pub(super) keeps_owners: bool,
}

/// Creates the volume's directory if it is missing. The directory appears atomically, after its content has
/// been flushed to disk. If `seed` is set, the content comes from that directory instead of the image.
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
    let is_filled = || volume.is_dir() && !marker.exists();
    if is_filled() {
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
        if is_filled() {
            return Ok(());
        }
        let fresh = if volume.is_dir() { volume.clone() } else { fresh.clone() };
        if volume.parent().is_some_and(is_bare_mount_point) {
            return Err(io::Error::other("its file system was unmounted"));
        }
        if !fresh.is_dir() {
            fs::create_dir(&fresh)?;
        }
        delete_tree::empty(&fresh)?;
        let to_user = seed.is_some_and(|seed| !seed.keeps_owners);
        match seed.map(|seed| seed.path.clone()).or(image.as_ref().map(|dir| fd_path(dir).into())) {
            Some(from) => Copying { owner, to_user, links: HashMap::new() }.directory(&from, &fresh)?,
            // No write access for other users.
            None => {
                chown(&fresh, Some(owner.uid), Some(owner.gid))?;
                fs::set_permissions(&fresh, Permissions::from_mode(0o755))?;
            }
        }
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

/// Copies from the mounted image, which has host ids, to a directory with container ids.
///
/// The copy runs as root on the host, and a seed may be a volume that a running container is modifying. Each
/// entry is therefore opened once, without following links, and then only accessed through its descriptor.
/// Mount points are left out.
struct Copying {
    owner: Owner,
    /// Whether to make all files owned and writable by the task's user.
    to_user: bool,
    /// The path of the first copy of each hard-linked file, by inode.
    links: HashMap<u64, PathBuf>,
}

impl Copying {
    fn directory(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let entries = fs::read_dir(from)?;
        let dir = ContainerRoot::open(from)?;
        for entry in entries {
            let name = entry?.file_name();
            match dir.open_in_mount(Path::new(&name), OFlag::O_PATH | OFlag::O_NOFOLLOW) {
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
                found => self.entry(File::from(found?), &to.join(&name))?,
            }
        }
        self.copy_attributes(&fs::metadata(from)?, to)
    }

    fn entry(&mut self, found: File, to: &Path) -> io::Result<()> {
        let meta = found.metadata()?;
        let kind = meta.file_type();
        if kind.is_dir() {
            fs::create_dir(to)?;
            return self.directory(Path::new(&fd_path(&found)), to);
        }
        if meta.nlink() > 1
            && let Some(first) = self.links.get(&meta.ino())
        {
            return fs::hard_link(first, to);
        }
        if kind.is_symlink() {
            symlink(nix::fcntl::readlinkat(&found, "")?, to)?;
            self.set_owner(&meta, to)?;
        } else if kind.is_file() {
            fs::copy(fd_path(&found), to)?;
            self.copy_attributes(&meta, to)?;
        } else if kind.is_fifo() {
            nix::unistd::mkfifo(to, Mode::from_bits_truncate(0o600))?;
            self.set_owner(&meta, to)?;
            fs::set_permissions(to, Permissions::from_mode(meta.mode() & 0o7777))?;
        } else {
            // Skip other types: a device would not work in a volume, and nothing listens on a socket from an
            // image.
            return Ok(());
        }
        if meta.nlink() > 1 {
            self.links.insert(meta.ino(), to.to_path_buf());
        }
        Ok(())
    }

    /// Copies the owner, mode and modification time. The owner comes first, because changing it clears setuid
    /// bits.
    fn copy_attributes(&self, meta: &Metadata, to: &Path) -> io::Result<()> {
        self.set_owner(meta, to)?;
        let writable = if self.to_user { 0o200 } else { 0 };
        fs::set_permissions(to, Permissions::from_mode(meta.mode() & 0o7777 | writable))?;
        File::open(to)?.set_times(FileTimes::new().set_modified(meta.modified()?))
    }

    /// Sets the owner of a copy. Ids that are not mapped in the container become the container's root.
    fn set_owner(&self, meta: &Metadata, to: &Path) -> io::Result<()> {
        if self.to_user {
            return lchown(to, Some(self.owner.uid), Some(self.owner.gid));
        }
        let base = self.owner.base();
        let size = self.owner.idmap.map_or(u32::MAX, |map| map.size);
        let in_container = |id: u32| id.checked_sub(base).filter(|id| *id < size).unwrap_or(0);
        lchown(to, Some(in_container(meta.uid())), Some(in_container(meta.gid())))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_directory_of_a_seed_that_becomes_a_link_meanwhile_leads_nowhere() {
        let around = tempfile::tempdir().unwrap();
        let [secret, seed, volume] = ["secret", "seed", "volume"].map(|name| around.path().join(name));
        let names = || (0..500).map(|name| name.to_string());
        for (dir, content) in [(&secret, "secret"), (&seed.join("d"), "own")] {
            fs::create_dir_all(dir).unwrap();
            names().for_each(|name| fs::write(dir.join(name), content).unwrap());
        }
        fs::create_dir(&volume).unwrap();
        let me = fs::metadata(&volume).unwrap();
        let owner = Owner { idmap: None, uid: me.uid(), gid: me.gid() };
        let mut copying = Copying { owner, to_user: true, links: HashMap::new() };
        std::thread::scope(|scope| {
            let copy = scope.spawn(|| copying.directory(&seed, &volume).unwrap());
            let has_begun = || fs::read_dir(volume.join("d")).is_ok_and(|mut files| files.next().is_some());
            while !copy.is_finished() && !has_begun() {}
            fs::rename(seed.join("d"), around.path().join("old")).unwrap();
            symlink(&secret, seed.join("d")).unwrap();
        });
        names().for_each(|name| assert_eq!(fs::read_to_string(volume.join("d").join(name)).unwrap(), "own"));
    }
}
