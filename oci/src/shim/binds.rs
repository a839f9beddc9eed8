//! Mounts files, volumes and devices of the host into a container.
//!
//! libcontainer mounts as the container's root, which may have no access to the parent directories (such as the
//! agent's) and may not create devices. So everything is prepared beforehand, below [`mounts::BINDS`].

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::stat::{Mode, SFlag, mknod},
};
use sys::os::{fd_path, unescaped};

use super::{
    container_root::ContainerRoot,
    mounts,
    start::{Step as _, failed},
    volume,
};
use crate::{
    bundle::{Bind, BindKind, Failure, IdMap, bind_source},
    storage::rootfs::DetachedMount,
};

/// The container directory for volume seeds. A new volume is initialized from whatever is mounted here under
/// its name.
const FILL: &str = "/.covey/fill";

/// The binds of one container, with their sources on the host opened.
pub(super) struct Binds<'a>(Vec<(&'a Bind, BindSource)>);

enum BindSource {
    Volume,
    Host { part: DetachedMount, directory: bool },
    Device { kind: SFlag, mode: u32, number: u64 },
}

/// The owner of a container's new files.
#[derive(Clone, Copy)]
pub(super) struct Owner {
    pub(super) idmap: Option<IdMap>,
    /// The task's user and group, as ids in the container.
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Owner {
    /// The id of the container's root on the host.
    pub(super) fn base(self) -> u32 {
        self.idmap.map_or(0, |map| map.host)
    }
}

impl Binds<'_> {
    /// Opens the sources of the binds. Must be called in the host's mount namespace, because some of its
    /// mounts are hidden later.
    pub(super) fn open(binds: &[Bind], idmap: Option<IdMap>) -> Result<Binds<'_>, Failure> {
        binds.iter().map(|bind| Ok((bind, find(bind, idmap)?))).collect::<Result<_, _>>().map(Binds)
    }

    /// Mount everything where the spec expects it. Must be called in the private mount namespace, with the image
    /// mounted.
    pub(super) fn attach(&self, container_root: &ContainerRoot, owner: Owner) -> Result<(), Failure> {
        if self.0.is_empty() {
            return Ok(());
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        mount(Some("covey"), mounts::BINDS, Some("tmpfs"), flags, Some("mode=0755"))
            .step("mount a tmpfs for volumes")?;
        // Mount volumes last, because they may be initialized from another bind. Parts follow whole volumes,
        // because a part would create its volume empty.
        let mut all: Vec<_> = self.0.iter().enumerate().collect();
        all.sort_by_key(|(_, (bind, found))| {
            (matches!(found, BindSource::Volume), matches!(bind.kind, BindKind::VolumePart { .. }))
        });
        for (n, (bind, found)) in all {
            let target = bind_source(n);
            match found {
                BindSource::Volume => {
                    let from = Path::new(FILL).join(bind.source.file_name().unwrap_or_default());
                    let seed =
                        self.0.iter().position(|(other, _)| other.target == from).map(|at| volume::Seed {
                            path: bind_source(at),
                            keeps_owners: self.0[at].0.kind == BindKind::OwnedFiles,
                        });
                    volume::fill(container_root, bind, owner, seed.as_ref())?;
                    attach_volume(bind, owner, &target).step(describe_step(bind))?;
                }
                BindSource::Host { part, directory } => {
                    let made =
                        if *directory { fs::create_dir(&target) } else { File::create(&target).map(drop) };
                    made.and_then(|()| part.attach(&target)).step(describe_step(bind))?;
                    hide_cgroups(&target).step(describe_step(bind))?;
                }
                BindSource::Device { kind, mode, number } => {
                    make_device(&target, *kind, *mode, *number, owner).step(describe_step(bind))?;
                }
            }
        }
        Ok(())
    }
}

fn attach_volume(bind: &Bind, owner: Owner, target: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let mut is_directory = true;
    let part = match &bind.kind {
        BindKind::VolumePart { subpath, .. } => {
            // The mount is made from the descriptor, because another container may replace the path meanwhile.
            let found = volume::open_part(&bind.source, subpath, owner)?;
            is_directory = found.metadata()?.is_dir();
            DetachedMount::owned(Path::new(&fd_path(&found)), owner.idmap.as_ref())?
        }
        _ => DetachedMount::owned(&bind.source, owner.idmap.as_ref())?,
    };
    if matches!(bind.kind, BindKind::VolumeReadOnly | BindKind::VolumePart { read_only: true, .. }) {
        part.make_read_only()?;
    }
    if is_directory {
        fs::create_dir(target)?;
    } else {
        File::create(target)?;
    }
    Ok(part.attach(target)?)
}

fn describe_step(bind: &Bind) -> String {
    match bind.kind {
        BindKind::Volume | BindKind::VolumeReadOnly | BindKind::VolumePart { .. } | BindKind::Shared => {
            format!("mount the volume {}", bind.target.display())
        }
        BindKind::Host | BindKind::HostWritable | BindKind::HostAsRoot => {
            format!("mount {} of the host", bind.source.display())
        }
        BindKind::Nfs(_) => format!("mount the NFS share {}", bind.source.display()),
        BindKind::Files | BindKind::OwnedFiles => format!("mount {} of the job", bind.target.display()),
        BindKind::Device => format!("create the device {}", bind.source.display()),
    }
}

fn find(bind: &Bind, idmap: Option<IdMap>) -> Result<BindSource, Failure> {
    if matches!(
        bind.kind,
        BindKind::Volume | BindKind::VolumeReadOnly | BindKind::VolumePart { .. } | BindKind::Shared
    ) {
        return Ok(BindSource::Volume);
    }
    if let BindKind::Nfs(share) = &bind.kind {
        let part = DetachedMount::nfs(&bind.source.to_string_lossy(), share).step(describe_step(bind))?;
        return Ok(BindSource::Host { part, directory: true });
    }
    let missing = |e: io::Error| match e.kind() {
        io::ErrorKind::NotFound => failed(
            describe_step(bind),
            "it does not exist on this node",
            "create it on every node that may run the task, or `require` a label of those nodes",
        ),
        _ => failed(describe_step(bind), e, ""),
    };
    let meta = fs::metadata(&bind.source).map_err(missing)?;
    if bind.kind == BindKind::OwnedFiles {
        let part = DetachedMount::owned(&bind.source, idmap.as_ref()).step(describe_step(bind))?;
        let part = part.make_read_only().and_then(|()| part.executable()).step(describe_step(bind))?;
        return Ok(BindSource::Host { part, directory: meta.is_dir() });
    }
    let part = match bind.kind {
        BindKind::Files => DetachedMount::read_only(&bind.source).and_then(DetachedMount::executable),
        BindKind::Host => DetachedMount::read_only(&bind.source),
        BindKind::HostWritable => DetachedMount::writable(&bind.source, idmap.as_ref()),
        BindKind::HostAsRoot => DetachedMount::writable(&bind.source, idmap.as_ref())
            .and_then(|part| part.make_read_only().map(|()| part)),
        _ => return device(bind, &meta),
    };
    Ok(BindSource::Host { part: part.map_err(missing)?, directory: meta.is_dir() })
}

fn device(bind: &Bind, meta: &fs::Metadata) -> Result<BindSource, Failure> {
    let kind = match meta.file_type() {
        kind if kind.is_char_device() => SFlag::S_IFCHR,
        kind if kind.is_block_device() => SFlag::S_IFBLK,
        _ => {
            return Err(failed(
                describe_step(bind),
                "it is not a device",
                "name a character or block device",
            ));
        }
    };
    Ok(BindSource::Device { kind, mode: meta.mode() & 0o777, number: meta.rdev() })
}

/// Unmounts any cgroup file systems below a path, because libcontainer would use them. See [`mounts`].
fn hide_cgroups(below: &Path) -> io::Result<()> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let cgroups = mounts.lines().filter_map(|line| {
        let (mount, more) = line.split_once(" - ")?;
        let path = unescaped(mount.split(' ').nth(4)?);
        (more.starts_with("cgroup") && path.starts_with(below)).then_some(path)
    });
    for path in cgroups.collect::<Vec<_>>().iter().rev() {
        umount2(path, MntFlags::MNT_DETACH)?;
    }
    Ok(())
}

/// Creates a new device node. The host's node is not bind-mounted, because its owner may not be mapped in the
/// container.
fn make_device(path: &Path, kind: SFlag, mode: u32, number: u64, owner: Owner) -> io::Result<()> {
    mknod(path, kind, Mode::from_bits_truncate(0o600), number)?;
    let base = owner.base();
    chown(path, Some(base + owner.uid), Some(base + owner.gid))?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode | 0o600))
}
