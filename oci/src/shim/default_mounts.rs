//! The mounts that every container has, made before libcontainer runs.
//!
//! libcontainer could make them too, but its checks of each path slow down a start (see "What libcontainer
//! does" in `docs/design.md`). Here each path is opened once.

use std::path::Path;

use nix::{
    fcntl::OFlag,
    mount::{MsFlags, mount},
    sys::statvfs::{FsFlags, statvfs},
};
use oci_spec::runtime::{Mount, Spec};

use super::{
    container_root::ContainerRoot,
    mounts::{NONE, SAFE_FLAGS, SYSFS},
    start::{Step as _, failed},
};
use crate::{
    bundle::Failure,
    spec::{is_privileged, max_pseudoterminals},
    storage::rootfs::DetachedMount,
};

/// The mount point for mqueue, which only the container's first process can mount. The directory is created
/// here, because libcontainer would need another fifty system calls for that.
const MQUEUE_DIR: &str = "/dev/mqueue";

/// Performs the default mounts and removes them from the spec. Must be called in the private mount namespace,
/// with the image mounted. `base` is the host id of the container's root.
pub(super) fn make(spec: &mut Spec, container_root: &ContainerRoot, base: u32) -> Result<(), Failure> {
    if is_privileged(spec) {
        make_sysfs_writable().step("make /sys writable")?;
    }
    let safe = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    let pseudoterminals =
        format!("newinstance,ptmxmode=0666,mode=0620,gid={},max={}", base + 5, max_pseudoterminals(spec));
    let memory = |mode| format!("mode={mode},size=65536k,uid={base},gid={base}");
    let usual = [
        ("/dev", "tmpfs", "tmpfs", MsFlags::MS_NOSUID | MsFlags::MS_STRICTATIME, memory("755")),
        ("/dev/pts", "devpts", "devpts", safe, pseudoterminals),
        ("/dev/shm", "tmpfs", "tmpfs", safe | MsFlags::MS_NODEV, memory("1777")),
        // The source is mounted with the restrictions already.
        ("/sys", "bind", SYSFS, MsFlags::MS_BIND, String::new()),
    ];
    let mut left = spec.mounts_mut().take().unwrap_or_default();
    for (target, kind, source, flags, options) in usual {
        let path = Path::new(target);
        // Take only the first match. A job's own mount at the same path comes later and covers this one.
        let usual = |mount: &Mount| mount.destination() == path && mount.typ().as_deref() == Some(kind);
        let Some(index) = left.iter().position(usual) else { continue };
        left.remove(index);
        // Parts of `/sys` are masked later by their paths. By then, another mount could have redirected the link.
        if target == "/sys" && container_root.is_link(path) {
            return Err(failed("mount /sys", "it is a symbolic link in the image", "make it a directory"));
        }
        let made = container_root.make_dirs(path, base).and_then(|()| {
            let on = container_root.open_at(path, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
            let by_number = sys::os::fd_path(&on);
            Ok(mount(Some(source), by_number.as_str(), Some(kind), flags, Some(options.as_str()))?)
        });
        made.step(format_args!("mount {target}"))?;
    }
    if left.iter().any(|mount| mount.destination() == Path::new(MQUEUE_DIR)) {
        container_root
            .make_dirs(Path::new(MQUEUE_DIR), base)
            .step(format_args!("make the directory {MQUEUE_DIR}"))?;
    }
    spec.set_mounts(Some(left));
    Ok(())
}

/// Changes only this container's mount. The mounts of other containers stay read-only.
fn make_sysfs_writable() -> nix::Result<()> {
    let remount = SAFE_FLAGS | MsFlags::MS_REMOUNT;
    mount(NONE, SYSFS, NONE, remount | MsFlags::MS_BIND, NONE)?;
    // In a task's own network namespace, the file system itself was created read-only too.
    if statvfs(SYSFS)?.flags().contains(FsFlags::ST_RDONLY) {
        mount(NONE, SYSFS, NONE, remount, NONE)?;
    }
    Ok(())
}

/// Provides the files in `dir` as the container's `/etc/hosts` and so on, and removes them from the spec. This
/// is done here because the container's root may not have access to `dir`.
///
/// The container gets copies in its writable layer, where its changes count towards its disk limit. A file that
/// cannot be copied there is mounted read-only.
pub(super) fn make_files(
    spec: &mut Spec,
    dir: &Path,
    container_root: &ContainerRoot,
    base: u32,
) -> Result<(), Failure> {
    let is_file = |mount: &mut Mount| mount.source().as_ref().is_some_and(|source| source.starts_with(dir));
    for file in spec.mounts_mut().iter_mut().flat_map(|mounts| mounts.extract_if(.., is_file)) {
        let (Some(source), target) = (file.source(), file.destination()) else { continue };
        let point = container_root.make_file(target, base);
        let made = point.and_then(|point| {
            let copied = container_root.overwrite(target, &std::fs::read(source)?, base);
            copied.or_else(|_| DetachedMount::data_file(source)?.attach_to(&point))
        });
        made.step(format_args!("mount {}", target.display()))?;
    }
    Ok(())
}
