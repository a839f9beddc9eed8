//! The resources of the node that a task's container uses besides its image: volumes, files, devices and
//! privileges.

use std::{
    fs, io,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
};

use agent_core::event::StartRun;
use ledger::{
    Ledger,
    access::grants::{HOST_PATH, HOST_WRITE},
};
use model::{
    ids::Principal,
    image::folder,
    job::container::{DeviceMapping, HostNamespace, Privileges, Source, Volume},
    volume::STAY_VOLUME,
};
use oci::{
    bundle::{Bind, BindKind, BundleConfig},
    cgroup::{Device, DeviceAccess},
    spec::{self, Tmpfs},
    storage::sized_dir::{SizedDir, Space},
};
use oci_spec::runtime::Capability;

use super::{
    Containers,
    host_paths::HostPaths,
    prepare::{Failure, impossible, lasting, transient},
};
use crate::storage::volumes::{MAX_VOLUMES_PER_OWNER, anonymous};

/// The maximum number of entries below a directory of devices.
const MAX_DEVICE_ENTRIES: usize = 256;

pub(super) struct Surroundings {
    pub(super) capabilities: Vec<Capability>,
    pub(super) tmpfs: Vec<Tmpfs>,
    pub(super) binds: Vec<Bind>,
}

/// Parses the added capabilities. `ALL` means those that this node has, except for the ones named in `dropped`.
fn granted_capabilities(privileges: &Privileges, dropped: &[String]) -> Result<Vec<Capability>, Failure> {
    let is_dropped = |which: Capability| dropped.iter().any(|name| spec::capability(name) == Ok(which));
    let mut granted = Vec::new();
    for name in &privileges.capabilities {
        if name == "ALL" {
            let held = spec::host_capabilities()
                .map_err(|e| transient(format!("cannot list the node's capabilities: {e}")))?;
            granted.extend(held.into_iter().filter(|which| !is_dropped(*which)));
        } else {
            granted.push(spec::capability(name).map_err(lasting)?);
        }
    }
    Ok(granted)
}

/// Collects the mounts, devices and capabilities of a container. `data` lists the volumes that the image
/// declares.
pub(super) fn collect_surroundings(
    containers: &Containers,
    start: &StartRun,
    data: &[String],
) -> Result<Surroundings, Failure> {
    anonymous::check_declared(data).map_err(impossible)?;
    let volumes = &containers.storage.volumes;
    let owner = &start.spec.job.owner;
    let privileges = &start.spec.container.privileges;
    let capabilities = granted_capabilities(privileges, &start.spec.container.drop_capabilities)?;
    let (job, index) = start.spec.container.volume_holder(&start.spec.job, start.run.key.index);
    let mut tmpfs = Vec::new();
    let mut binds = Vec::new();
    for volume in &start.spec.container.volumes {
        let target = PathBuf::from(&volume.path);
        if let Source::Host(path) = &volume.source {
            let real = resolve_links(path);
            HostPaths::read(&containers.bundles)?.check(&real, volume.write || volume.as_root)?;
        }
        let (source, kind) = match &volume.source {
            Source::Tmpfs(bytes) => {
                tmpfs.push(Tmpfs { target, bytes: *bytes });
                continue;
            }
            // `Watched::have_shares` provides these mounts.
            Source::Nfs(_) => continue,
            Source::Name(name) if !volumes.has_room_for(&job, index, name) => {
                return Err(transient(format!(
                    "cannot create the volume {name}: {} has {MAX_VOLUMES_PER_OWNER} volumes on this node, the maximum; \
                     `covey volume rm` deletes some",
                    job.owner
                )));
            }
            Source::Name(name) => (volumes.path(&job, index, name), named_volume_kind(volume)),
            Source::Shared(name) => {
                let (alloc, _) = start.alloc.ok_or_else(|| lasting("a shared volume needs an alloc"))?;
                (containers.storage.anonymous.shared(alloc, name), BindKind::Shared)
            }
            Source::Image(image) if is_spent_seed(containers, start, image) => continue,
            Source::Image(image) if folder::is_exact(image) => {
                (in_image(containers, image, &volume.path)?, BindKind::OwnedFiles)
            }
            Source::Image(image) => (in_image(containers, image, &volume.path)?, BindKind::Files),
            Source::Host(path) if volume.no_links => exact_path(path, host_kind(volume))?,
            Source::Host(path) if volume.write || volume.as_root => {
                (writable_path(&containers.cell.state(), owner, path)?, host_kind(volume))
            }
            Source::Host(path) => (host_path(&containers.cell.state(), owner, path)?, BindKind::Host),
        };
        binds.push(Bind { source, target, kind });
    }
    // Do not tie the task to a node that lacks a host path, because another node may have it.
    let has_paths = binds.iter().all(|bind| bind.kind != BindKind::Host || bind.source.exists());
    let stays = start.spec.container.volumes.iter().any(|volume| volume.stay) && has_paths;
    if start.spec.container.kept_volumes().next().is_some() {
        let key = start.spec.container.volume_key(&start.spec.job, start.run.key.index);
        let cell = &containers.cell;
        volumes.check_start(&cell.state(), cell.me(), &key, &start.spec.container).map_err(transient)?;
        let mut marked = volumes.mark_used(&job, index, start.run.generation);
        if stays && volumes.has_room_for(&job, index, STAY_VOLUME) {
            marked = marked.and_then(|()| fs::create_dir_all(volumes.path(&job, index, STAY_VOLUME)));
        }
        // A shell must start on a full disk, because it is a way to free space there.
        let is_full =
            |e: &io::Error| matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        if start.spec.container.shell.is_some() && marked.as_ref().is_err_and(is_full) {
            marked = Ok(());
        }
        marked.map_err(|e| transient(format!("cannot record who uses the volumes of {job}/{index}: {e}")))?;
    }
    for target in anonymous::mount_points(data, &start.spec.container.volumes) {
        let source = containers.storage.anonymous.path(start.run, &target);
        binds.push(Bind { source, target, kind: BindKind::Volume });
    }
    binds.extend(containers.files.binds(start)?);
    if privileges.shares(HostNamespace::Ipc) {
        // POSIX shared memory lives in this directory, and not in the IPC namespace.
        let path = PathBuf::from("/dev/shm");
        tmpfs.retain(|mount| mount.target != path);
        if binds.iter().all(|bind| bind.target != path) {
            binds.push(Bind { source: path.clone(), target: path, kind: BindKind::HostWritable });
        }
    }
    // A mount point inside another one must be mounted later.
    binds.sort_by_key(|bind| bind.target.components().count());
    for mapping in privileges.device_mappings() {
        let path = mapping.source;
        let devices = devices_at(Path::new(path))
            .map_err(|e| lasting(format!("cannot use the devices in {path}: {e}")))?;
        for source in devices {
            let Some(target) = device_target(mapping, &source) else { continue };
            if !binds.iter().any(|bind| bind.kind == BindKind::Device && bind.target == target) {
                binds.push(Bind { source, target, kind: BindKind::Device });
            }
        }
    }
    for device in &start.devices {
        for (paths, kind) in [(&device.files, BindKind::Device), (&device.mounts, BindKind::Host)] {
            for (target, source) in paths {
                if binds.iter().all(|bind| bind.target != Path::new(target)) {
                    binds.push(Bind { source: source.into(), target: target.into(), kind: kind.clone() });
                }
            }
        }
    }
    Ok(Surroundings { capabilities, tmpfs, binds })
}

/// Returns the path of a node's device in the container, or `None` if the mapping does not include the device.
fn device_target(mapping: DeviceMapping<'_>, device: &Path) -> Option<PathBuf> {
    let below = device.strip_prefix(mapping.source).ok()?;
    Some(Path::new(mapping.target).components().chain(below.components()).collect())
}

/// Combines the permissions that the job gives to a device. A device that the node has assigned has all of them.
fn device_access(privileges: &Privileges, device: &Path) -> DeviceAccess {
    let mappings = privileges.device_mappings().filter(|mapping| device.starts_with(mapping.source));
    let letters: String = mappings.map(|mapping| mapping.permissions).collect();
    if letters.is_empty() { DeviceAccess::ALL } else { DeviceAccess::from_letters(&letters) }
}

fn host_kind(volume: &Volume) -> BindKind {
    match (volume.write, volume.as_root) {
        (true, _) => BindKind::HostWritable,
        (false, true) => BindKind::HostAsRoot,
        (false, false) => BindKind::Host,
    }
}

fn named_volume_kind(volume: &Volume) -> BindKind {
    match &volume.subpath {
        Some(subpath) => BindKind::VolumePart { subpath: subpath.into(), read_only: volume.read_only },
        // A part is never filled from the image.
        None if volume.no_copy => BindKind::VolumePart { subpath: ".".into(), read_only: volume.read_only },
        None if volume.read_only => BindKind::VolumeReadOnly,
        None => BindKind::Volume,
    }
}

/// Returns the devices below `path` if it is a directory, and otherwise `path` itself. Symbolic links to or in
/// a directory are not followed, because the owner's right may not cover their targets.
fn devices_at(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() || path.canonicalize()?.as_path() != path {
        return Ok(vec![path.to_path_buf()]);
    }
    let mut devices = Vec::new();
    let mut directories = vec![path.to_path_buf()];
    let mut entries = 0;
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            entries += 1;
            if entries > MAX_DEVICE_ENTRIES {
                let why =
                    format!("the directory has more than {MAX_DEVICE_ENTRIES} entries; name each device");
                return Err(io::Error::other(why));
            }
            let kind = entry.file_type()?;
            if kind.is_dir() {
                directories.push(entry.path());
            } else if kind.is_char_device() || kind.is_block_device() {
                devices.push(entry.path());
            }
        }
    }
    // `allow_devices` configures the run's cgroup only if there is a device.
    if devices.is_empty() {
        return Err(io::Error::other("the directory contains no device on this node"));
    }
    devices.sort();
    Ok(devices)
}

/// Whether the image would only fill a volume that is filled already. The cell deletes such an image, so
/// the task must start without it.
pub(super) fn is_spent_seed(containers: &Containers, start: &StartRun, image: &str) -> bool {
    let container = &start.spec.container;
    let Some(name) = container.seeded_volume(image) else { return false };
    let (job, index) = container.volume_holder(&start.spec.job, start.run.key.index);
    let path = containers.storage.volumes.path(&job, index, name);
    path.is_dir() && !SizedDir::at(&path, Space::Reserved).empty_marker().exists()
}

/// Locates `path` in the last layer of an image. Symbolic links are rejected, because they could point to a
/// file on the node.
fn in_image(containers: &Containers, image: &str, path: &str) -> Result<PathBuf, Failure> {
    let digest = image.rsplit('@').next().unwrap_or(image).parse().map_err(impossible)?;
    let layers = containers.storage.images.store().ensure_unpacked(&digest).map_err(lasting)?;
    layers.first().and_then(|layer| without_links(layer, path)).ok_or_else(|| {
        impossible(format!("the last layer of {image} has no {path}, or a symbolic link on the way to it"))
    })
}

fn without_links(dir: &Path, path: &str) -> Option<PathBuf> {
    let named = dir.canonicalize().ok()?.join(path.trim_start_matches('/'));
    named.canonicalize().ok().filter(|real| *real == named)
}

/// Resolves a host path that has `no_links` set. A link that appears after the check is harmless: the empty
/// ledger grants no right to follow it, and the shim follows no links.
fn exact_path(path: &str, kind: BindKind) -> Result<(PathBuf, BindKind), Failure> {
    if Path::new(path).ancestors().any(Path::is_symlink) {
        return Err(lasting(format!(
            "cannot mount {path} of the host: it has a symbolic link, and `no_links` is set"
        )));
    }
    match kind {
        BindKind::Host => Ok((path.into(), kind)),
        _ => Ok((writable_path(&Ledger::default(), "", path)?, kind)),
    }
}

/// Resolves the symbolic links in a host path.
///
/// The right to `path` itself was checked at submission. But anyone who can write below it can create a link
/// to anywhere, so the owner also needs a right to the target.
fn host_path(ledger: &Ledger, owner: &str, path: &str) -> Result<PathBuf, Failure> {
    // The shim reports a path that does not exist.
    let Ok(real) = Path::new(path).canonicalize() else { return Ok(path.into()) };
    permitted(ledger, owner, HOST_PATH, path, real)
}

/// Resolves the symbolic links in the part of a path that exists.
fn resolve_links(path: &str) -> PathBuf {
    let resolve = |above: &Path| {
        let rest = Path::new(path).strip_prefix(above).ok()?;
        Some(above.canonicalize().ok()?.components().chain(rest.components()).collect::<PathBuf>())
    };
    Path::new(path).ancestors().find_map(resolve).unwrap_or_else(|| path.into())
}

/// Like `host_path`, but for a writable mount. Creates the directory if it is missing.
fn writable_path(ledger: &Ledger, owner: &str, path: &str) -> Result<PathBuf, Failure> {
    let real = permitted(ledger, owner, HOST_WRITE, path, resolve_links(path))?;
    if !real.exists() {
        fs::create_dir_all(&real).map_err(|e| lasting(format!("cannot create {path} on this node: {e}")))?;
    }
    Ok(real)
}

/// Checks that the owner may mount `real`, which is what `path` resolves to.
fn permitted(
    ledger: &Ledger,
    owner: &str,
    kind: &str,
    path: &str,
    real: PathBuf,
) -> Result<PathBuf, Failure> {
    let right = format!("{kind}{}", real.display());
    if real == Path::new(path) || ledger.has_right(&Principal(owner.into()), &right) {
        return Ok(real);
    }
    Err(lasting(format!(
        "cannot mount {path} of the host: a symbolic link leads to {}, and `{owner}` lacks the right {right}; \
         name that path in the job",
        real.display()
    )))
}

/// Permits the devices in the run's cgroups, which were created for that purpose. A path that does not exist
/// or is not a device is skipped here, because the shim detects and reports it.
pub(super) fn allow_devices(config: &BundleConfig, privileges: &Privileges) -> Result<(), Failure> {
    if privileges.privileged {
        return config.cgroup.allow_all_devices().map_err(transient);
    }
    let wanted = config.binds.iter().filter(|bind| bind.kind == BindKind::Device);
    let rule = |path: &Path| {
        let device = Device::from_path(path).ok().flatten()?;
        Some(Device { access: device_access(privileges, path), ..device })
    };
    let devices: Vec<Device> = wanted.filter_map(|bind| rule(&bind.source)).collect();
    match devices.is_empty() {
        true => Ok(()),
        false => config.cgroup.allow_devices(&devices).map_err(transient),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_link_in_a_directory_of_devices_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("/dev/null", dir.join("link")).unwrap();
        assert!(devices_at(&dir).unwrap_err().to_string().contains("no device"));
    }

    #[test]
    fn a_symbolic_link_leads_only_to_what_the_owner_may_mount() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let link = dir.join("link");
        std::os::unix::fs::symlink("/etc", &link).unwrap();
        let mounted = |owner, path: &Path| host_path(&Ledger::default(), owner, path.to_str().unwrap()).ok();
        assert_eq!(mounted("ann", &link), None);
        assert_eq!(mounted("root", &link), Some("/etc".into()));
        let written =
            |owner, path: &Path| writable_path(&Ledger::default(), owner, path.to_str().unwrap()).ok();
        assert_eq!(written("ann", &link.join("covey-test")), None);
        assert!(written("ann", &dir.join("new/below")).unwrap().is_dir());
        let in_layer = ["/new/below", "/link", "/link/passwd"].map(|path| without_links(&dir, path));
        assert_eq!(in_layer, [Some(dir.join("new/below")), None, None]);
        let exact = |path: PathBuf| {
            [BindKind::Host, BindKind::HostWritable]
                .map(|kind| exact_path(path.to_str().unwrap(), kind).is_ok())
        };
        assert_eq!([link.join("ssl"), dir.join("new")].map(exact), [[false; 2], [true; 2]]);
        assert_eq!(mounted("ann", &dir), Some(dir));
    }
}
