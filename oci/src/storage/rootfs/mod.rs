//! Mounts a container's root file system: an overlay of the image's unpacked layers and a writable directory. Begin
//! with [`mount`].
//!
//! Must be called by a single-threaded process in a private mount namespace. With a user namespace, the layers are
//! not copied. Overlayfs uses a detached *idmapped* clone of their mount (`mount_setattr`, Linux 5.19 for overlayfs),
//! in which files of user 0 on disk are owned by the container's root.

mod nfs;
mod syscalls;
pub(crate) mod user_namespace;

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown},
    },
    path::{Path, PathBuf},
};

use libc::{MOUNT_ATTR_NODEV, MOUNT_ATTR_NOEXEC, MOUNT_ATTR_NOSUID, MOUNT_ATTR_RDONLY};
use oci_image::disk::hint;
use sys::os::{fd_path, if_found, tolerate};

use crate::{
    bundle::{IdMap, NfsMount},
    delete_tree,
};
use syscalls::FsContext;

/// The id on the host for `id` of the image. An id that is not mapped would have no valid owner in the container, so
/// it becomes the container's root.
fn on_host(id: u32, idmap: Option<&IdMap>) -> u32 {
    match idmap {
        None => id,
        Some(map) if id < map.size => map.host.saturating_add(id),
        Some(map) => map.host,
    }
}

/// A container's root file system could not be mounted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Idmapped mounts are not supported. The caller may mount without an idmap, and tell the user that the
    /// container then shares the host's ids.
    #[error(
        "layers under {} cannot be idmapped: {source}; user namespaces need Linux 5.19 and a filesystem that \
         supports idmapped mounts (ext4, xfs, btrfs …)",
        path.display()
    )]
    IdmapUnsupported { path: PathBuf, source: io::Error },
    #[error("make a user namespace for the id map {host}+{size}: {source}")]
    UserNamespace { host: u32, size: u32, source: io::Error },
    #[error("the image has no layers: nothing to mount on {}", .0.display())]
    NoLayers(PathBuf),
    #[error("{doing} {}: {source}{}", path.display(), hint(source))]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("mount an overlay of {layers} layers on {}: {doing}: {source}{log}", target.display())]
    Overlay {
        target: PathBuf,
        layers: usize,
        doing: &'static str,
        source: io::Error,
        /// The kernel's own messages, if any.
        log: String,
    },
}

impl Error {
    fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { doing, path: path.to_owned(), source }
    }
}

/// Mount an overlay of `lowers` (topmost first) on `target`; writes go to `upper`.
///
/// The directories `upper`, `work` and `target` are created if they are missing. `upper` gets the owner and mode of
/// the image's root, `work` is emptied. The mount is `nodev` (the runtime mounts its own /dev) and *volatile*: fsync
/// does not wait for the disk, since a container's files do not outlive a reboot of the machine.
///
/// No other mounts are left. The process must have left the host's mount namespace.
pub fn mount(
    lowers: &[PathBuf],
    upper: &Path,
    work: &Path,
    target: &Path,
    idmap: Option<&IdMap>,
) -> Result<(), Error> {
    let Some(top) = lowers.first() else { return Err(Error::NoLayers(target.to_owned())) };
    prepare(top, upper, work, target, idmap)?;
    let clones = idmap.map(|map| idmapped_clones(lowers, map)).transpose()?.unwrap_or_default();
    let open = |path| syscalls::open_path(syscalls::CWD, path).map_err(Error::io("open", path));
    let overlay = Overlay {
        lowers: open_layers(lowers, &clones)?,
        writable: Some((open(upper)?, open(work)?)),
        target,
    };
    overlay.mount_through(&clones, Some(work))
}

/// Like [`mount`], but mounts the files of an exited container read-only. `target` must exist.
pub(crate) fn mount_exited(
    lowers: &[PathBuf],
    upper: &Path,
    target: &Path,
    idmap: Option<&IdMap>,
) -> Result<(), Error> {
    let clones = idmap.map(|map| idmapped_clones(lowers, map)).transpose()?.unwrap_or_default();
    // The writable layer already has the host's ids.
    let mut layers = vec![syscalls::open_path(syscalls::CWD, upper).map_err(Error::io("open", upper))?];
    layers.extend(open_layers(lowers, &clones)?);
    Overlay { lowers: layers, writable: None, target }.mount_through(&clones, None)
}

/// A user namespace with this id mapping, to see files with the container's owners.
fn namespace_for(map: &IdMap) -> Result<OwnedFd, Error> {
    user_namespace::make(map).map_err(|source| Error::UserNamespace {
        host: map.host,
        size: map.size,
        source,
    })
}

fn open_layers(lowers: &[PathBuf], clones: &BTreeMap<&Path, OwnedFd>) -> Result<Vec<OwnedFd>, Error> {
    let open = |lower: &PathBuf| {
        // Open the layer through the idmapped clone, so that its owners are mapped.
        let mapped = parent_and_name(lower).and_then(|(dir, name)| Some((clones.get(dir)?.as_fd(), name)));
        let (dir, path) = mapped.unwrap_or((syscalls::CWD, lower.as_path()));
        syscalls::open_path(dir, path).map_err(Error::io("open the layer", lower))
    };
    lowers.iter().map(open).collect()
}

/// Whether layers below `dir` can be idmapped on this host. Mounts nothing, and may be called anywhere.
pub fn can_map_ids(dir: &Path) -> Result<(), Error> {
    idmapped_clones(&[dir.join("layer")], &IdMap { host: 1 << 16, size: 1 << 16 }).map(drop)
}

/// Make a mount, and all mounts below it, `nosuid,nodev` in the caller's mount namespace. Does nothing if `path` is
/// not a mount point.
pub fn restrict_mount(path: &Path) -> io::Result<()> {
    let dir = syscalls::open_path(syscalls::CWD, path)?;
    let restricted = syscalls::restrict(dir.as_fd(), MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV);
    tolerate(libc::EINVAL, restricted).map(drop)
}

/// The directories of an overlay. Descriptors avoid limits on the number of layers and the length of paths, and the
/// escaping of colons and commas.
struct Overlay<'a> {
    lowers: Vec<OwnedFd>,
    /// The upper and work directories, or `None` for a read-only overlay.
    writable: Option<(OwnedFd, OwnedFd)>,
    target: &'a Path,
}

impl Overlay<'_> {
    /// Mounts the overlay, and retries with `clones` attached if the kernel needs that. `work` is cleared
    /// before the retry.
    fn mount_through(&self, clones: &BTreeMap<&Path, OwnedFd>, work: Option<&Path>) -> Result<(), Error> {
        match self.mount() {
            // Before about Linux 6.14, overlayfs accepts layers only from attached mounts.
            Err(Error::Overlay { source, .. })
                if !clones.is_empty() && source.raw_os_error() == Some(libc::EINVAL) =>
            {
                // A failed attempt may leave the marker of a volatile overlay, which the next attempt would
                // mistake for a crash.
                if let Some(work) = work {
                    if_found(fs::remove_dir_all(work.join("work"))).map_err(Error::io("empty", work))?;
                }
                // This comes last, because a clone hides the mounts below its directory, and `work` may be on one of them.
                let _attached = attach(clones)?;
                self.mount()
            }
            other => other,
        }
    }

    fn mount(&self) -> Result<(), Error> {
        let context =
            FsContext::open(c"overlay").map_err(|source| self.error("fsopen", source, String::new()))?;
        let context = &context;
        let error = |doing| move |source| self.error(doing, source, context.log());
        for (index, lower) in self.lowers.iter().enumerate() {
            match context.set_string("lowerdir+", &fd_path(lower)) {
                // Linux before 6.5 lacks this option.
                Err(source) if index == 0 && source.raw_os_error() == Some(libc::EINVAL) => {
                    return self.mount_with_data();
                }
                other => other.map_err(error("add a layer"))?,
            }
        }
        if let Some((upper, work)) = &self.writable {
            context.set_string("upperdir", &fd_path(upper)).map_err(error("set upperdir"))?;
            context.set_string("workdir", &fd_path(work)).map_err(error("set workdir"))?;
            context.set_flag("volatile").map_err(error("set volatile"))?;
        }
        match context.create() {
            // Linux before 6.5 parses the options only now.
            Err(source) if source.raw_os_error() == Some(libc::EINVAL) && context.log().is_empty() => {
                return self.mount_with_data();
            }
            other => other.map_err(error("create"))?,
        }
        let mount = context.mount_nodev().map_err(error("fsmount"))?;
        syscalls::attach(mount.as_fd(), self.target).map_err(error("attach"))
    }

    /// Mounts with the classic mount(2) call, for older kernels. All options must fit into one page, which
    /// allows about 220 layers.
    fn mount_with_data(&self) -> Result<(), Error> {
        let lowers = self.lowers.iter().map(fd_path).collect::<Vec<_>>().join(":");
        let mut data = format!("lowerdir={lowers}");
        if let Some((upper, work)) = &self.writable {
            let upper = fd_path(upper);
            let work = fd_path(work);
            data.push_str(&format!(",upperdir={upper},workdir={work},volatile"));
        }
        let flags = nix::mount::MsFlags::MS_NODEV;
        nix::mount::mount(Some("overlay"), self.target, Some("overlay"), flags, Some(data.as_str()))
            .map_err(|errno| self.error("mount", errno.into(), String::new()))
    }

    fn error(&self, doing: &'static str, source: io::Error, log: String) -> Error {
        Error::Overlay { target: self.target.to_owned(), layers: self.lowers.len(), doing, source, log }
    }
}

fn parent_and_name(path: &Path) -> Option<(&Path, &Path)> {
    Some((path.parent()?, Path::new(path.file_name()?)))
}

fn prepare(top: &Path, upper: &Path, work: &Path, target: &Path, idmap: Option<&IdMap>) -> Result<(), Error> {
    // An earlier volatile mount leaves a marker in the work directory, and overlayfs refuses to mount while it exists.
    if_found(delete_tree::empty(work)).map_err(Error::io("empty", work))?;
    for (dir, mode) in [(upper, 0o755), (work, 0o700), (target, 0o755)] {
        let made = fs::DirBuilder::new().recursive(true).mode(mode).create(dir);
        made.map_err(Error::io("make the directory", dir))?;
    }
    // The upper directory is the root directory that the container sees.
    let root = fs::metadata(top).map_err(Error::io("stat the layer", top))?;
    let uid = on_host(root.uid(), idmap);
    let gid = on_host(root.gid(), idmap);
    chown(upper, Some(uid), Some(gid)).map_err(Error::io("set the owner of", upper))?;
    let mode = Permissions::from_mode(root.mode() & 0o7777);
    fs::set_permissions(upper, mode).map_err(Error::io("set the mode of", upper))
}

/// Detached idmapped clones of the directories with the layers. In practice there is one such directory.
fn idmapped_clones<'a>(lowers: &'a [PathBuf], idmap: &IdMap) -> Result<BTreeMap<&'a Path, OwnedFd>, Error> {
    let namespace = namespace_for(idmap)?;
    let mut clones = BTreeMap::new();
    for (parent, _) in lowers.iter().filter_map(|lower| parent_and_name(lower)) {
        if clones.contains_key(parent) {
            continue;
        }
        let unsupported = |source: io::Error| Error::IdmapUnsupported { path: parent.to_owned(), source };
        let clone = syscalls::clone_mount(parent).map_err(|source| match source.raw_os_error() {
            Some(libc::ENOSYS) => unsupported(source),
            _ => Error::io("clone the mount of", parent)(source),
        })?;
        syscalls::set_idmap(clone.as_fd(), namespace.as_fd()).map_err(unsupported)?;
        clones.insert(parent, clone);
    }
    Ok(clones)
}

/// Attaches each clone over its original directory until the returned guards are dropped.
fn attach<'a>(clones: &BTreeMap<&'a Path, OwnedFd>) -> Result<Vec<Attached<'a>>, Error> {
    let attach = |(path, clone): (&&'a Path, &OwnedFd)| {
        syscalls::attach(clone.as_fd(), path).map_err(Error::io("attach the idmapped layers on", path))?;
        Ok(Attached(path))
    };
    clones.iter().map(attach).collect()
}

struct Attached<'a>(&'a Path);

impl Drop for Attached<'_> {
    fn drop(&mut self) {
        // The overlay has its own clones. If detaching fails, the mount vanishes with the namespace.
        let _ = nix::mount::umount2(self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

// Mounts of host files and directories that are not attached anywhere yet; for the container's mount namespace.

/// A detached clone of a mount (open_tree(2)).
pub(crate) struct DetachedMount(OwnedFd);

impl DetachedMount {
    /// Makes a clone `nosuid` and `nodev`, and adds `more` attributes.
    fn restricted(part: OwnedFd, more: u64) -> io::Result<DetachedMount> {
        syscalls::restrict(part.as_fd(), MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV | more)?;
        Ok(DetachedMount(part))
    }

    /// Clone `path` with all mounts below it, read-only. Follows no symbolic links.
    pub(crate) fn read_only(path: &Path) -> io::Result<DetachedMount> {
        DetachedMount::restricted(syscalls::clone_mounts(path)?, MOUNT_ATTR_RDONLY)
    }

    /// Clones a program's file, read-only. Follows links, so `/proc/self/exe` works even if the file was deleted.
    pub(crate) fn program(path: &Path) -> io::Result<DetachedMount> {
        DetachedMount::restricted(syscalls::clone_mount(path)?, MOUNT_ATTR_RDONLY)
    }

    /// Allows executing programs from this mount.
    pub(crate) fn executable(self) -> io::Result<DetachedMount> {
        syscalls::allow_execution(self.0.as_fd()).map(|()| self)
    }

    /// Clones `path` with all mounts below it, keeping them writable. The top mount gets the id mapping if
    /// its file system supports that, which NFS does not.
    pub(crate) fn writable(path: &Path, idmap: Option<&IdMap>) -> io::Result<DetachedMount> {
        let part = syscalls::clone_mounts(path)?;
        if let Some(idmap) = idmap {
            tolerate(libc::EINVAL, syscalls::set_idmap(part.as_fd(), user_namespace::make(idmap)?.as_fd()))?;
        }
        DetachedMount::restricted(part, 0)
    }

    /// Mounts the NFS share `SERVER:/PATH`. Blocks while the server does not respond.
    pub(crate) fn nfs(source: &str, share: &NfsMount) -> io::Result<DetachedMount> {
        nfs::mount(source, share).map(DetachedMount)
    }

    /// Clone a file that the agent has written, so that it can only be read.
    pub(crate) fn data_file(path: &Path) -> io::Result<DetachedMount> {
        DetachedMount::restricted(syscalls::clone_mount(path)?, MOUNT_ATTR_RDONLY | MOUNT_ATTR_NOEXEC)
    }

    /// Forbid changes through this mount.
    pub(crate) fn make_read_only(&self) -> io::Result<()> {
        syscalls::restrict(self.0.as_fd(), MOUNT_ATTR_RDONLY)
    }

    /// Clone a directory that the container owns: files of user 0 on disk belong to the container's root.
    pub(crate) fn owned(path: &Path, idmap: Option<&IdMap>) -> Result<DetachedMount, Error> {
        let part = syscalls::clone_mount(path).map_err(Error::io("clone the mount of", path))?;
        if let Some(idmap) = idmap {
            syscalls::set_idmap(part.as_fd(), namespace_for(idmap)?.as_fd())
                .map_err(|source| Error::IdmapUnsupported { path: path.to_owned(), source })?;
        }
        DetachedMount::restricted(part, 0).map_err(Error::io("restrict the mount of", path))
    }

    /// Open the mount's root. The mount can then neither be attached nor changed any more.
    pub(crate) fn into_file(self) -> io::Result<File> {
        File::open(fd_path(&self.0))
    }

    /// Attaches the mount to a file or directory in the current mount namespace.
    pub(crate) fn attach(&self, target: &Path) -> io::Result<()> {
        syscalls::attach(self.0.as_fd(), target)
    }

    /// Attaches the mount to an open file or directory.
    pub(crate) fn attach_to(&self, target: &OwnedFd) -> io::Result<()> {
        syscalls::attach_at(self.0.as_fd(), target.as_fd(), Path::new(""))
    }
}

#[cfg(test)]
mod tests {
    //! Tests the code for older kernels, which newer ones still support.
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    const MAP: IdMap = IdMap { host: 700_000, size: 65_536 };

    fn own_mounts() {
        use nix::mount::{MsFlags, mount};
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    }

    /// Create and open the directories of an overlay of two layers; the layers by a clone if there is one.
    fn directories(dir: &Path) -> (Vec<PathBuf>, [PathBuf; 3]) {
        let lowers: Vec<_> = ["layers/a", "layers/b"].iter().map(|name| dir.join(name)).collect();
        for lower in &lowers {
            fs::create_dir_all(lower).unwrap();
            fs::write(lower.join(lower.file_name().unwrap()), "").unwrap();
        }
        let dirs = ["upper", "work", "rootfs"].map(|name| dir.join(name));
        prepare(&lowers[0], &dirs[0], &dirs[1], &dirs[2], Some(&MAP)).unwrap();
        (lowers, dirs)
    }

    fn open(path: &Path) -> OwnedFd {
        syscalls::open_path(syscalls::CWD, path).unwrap()
    }

    /// Counts the mounts, except those in the temporary directories of other tests. Even a private namespace loses
    /// such a mount when its test deletes the mount point.
    fn count_mounts(own_dir: &Path) -> usize {
        let temp_dir = std::env::temp_dir().canonicalize().unwrap();
        let own_dir = own_dir.canonicalize().unwrap();
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        let points = mounts.lines().map(|line| Path::new(line.split(' ').nth(4).unwrap()));
        points.filter(|point| point.starts_with(&own_dir) || !point.starts_with(&temp_dir)).count()
    }

    #[testing::needs(root)]
    #[test]
    fn options_in_one_page() {
        own_mounts();
        let dir = tempfile::tempdir().unwrap();
        let (lowers, [upper, work, target]) = directories(dir.path());
        let lowers = lowers.iter().map(|lower| open(lower)).collect();
        let overlay = Overlay { lowers, writable: Some((open(&upper), open(&work))), target: &target };
        overlay.mount_with_data().unwrap();
        assert!(target.join("a").exists() && target.join("b").exists());
    }

    #[testing::needs(root)]
    #[test]
    fn idmapped_layers_attached_for_a_moment() {
        own_mounts();
        let dir = tempfile::tempdir().unwrap();
        let (lowers, [upper, work, target]) = directories(dir.path());
        let mounts = || count_mounts(dir.path());
        let before = mounts();
        let clones = idmapped_clones(&lowers, &MAP).unwrap();
        let (parent, clone) = clones.first_key_value().unwrap();
        let in_clone = |name| syscalls::open_path(clone.as_fd(), Path::new(name)).unwrap();
        let lower_fds = vec![in_clone("a"), in_clone("b")];
        let overlay =
            Overlay { lowers: lower_fds, writable: Some((open(&upper), open(&work))), target: &target };
        let attached = attach(&clones).unwrap();
        assert_eq!((mounts(), fs::metadata(parent.join("a/a")).unwrap().uid()), (before + 1, MAP.host));
        overlay.mount_with_data().unwrap();
        drop(attached);
        assert_eq!((mounts(), fs::metadata(parent.join("a/a")).unwrap().uid()), (before + 1, 0));
        assert_eq!(fs::metadata(target.join("b")).unwrap().uid(), MAP.host);
    }
}
