//! Privileged containers, which may do whatever root may do on the host.

use std::{
    collections::HashSet,
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use caps::CapSet;
use oci_spec::runtime::{Capability, LinuxDevice, LinuxDeviceType, Spec};
use sys::os::if_found;

use super::capability;

/// The parts of the host's `/dev` that a container does not get, mostly because it has its own.
const SKIPPED: [&str; 6] =
    ["/dev/console", "/dev/hugepages", "/dev/mqueue", "/dev/ptmx", "/dev/pts", "/dev/shm"];

/// The capabilities and devices that this host can give to a privileged container.
#[derive(Clone, Debug)]
pub struct HostPrivileges {
    capabilities: HashSet<Capability>,
    devices: Vec<LinuxDevice>,
}

/// Reads the capabilities of the calling process, which cannot pass on any others.
pub fn host_capabilities() -> io::Result<HashSet<Capability>> {
    let permitted = caps::read(None, CapSet::Permitted).map_err(io::Error::other)?;
    Ok(permitted.iter().filter_map(|held| capability(&held.to_string()).ok()).collect())
}

impl HostPrivileges {
    /// Reads the capabilities of the calling process, and lists `/dev`.
    pub fn detect() -> io::Result<HostPrivileges> {
        Ok(HostPrivileges { capabilities: host_capabilities()?, devices: host_devices()? })
    }

    /// Lifts the restrictions of a spec. The shim makes `/sys` and the v1 cgroups writable.
    pub(super) fn apply(&self, spec: &mut Spec) {
        if let Some(process) = spec.process_mut()
            && let Some(mut sets) = process.capabilities().clone()
        {
            // As in Docker, the ambient set is unchanged, so only root starts with these capabilities.
            sets.set_bounding(Some(self.capabilities.clone()));
            sets.set_effective(Some(self.capabilities.clone()));
            sets.set_permitted(Some(self.capabilities.clone()));
            process.set_capabilities(Some(sets));
        }
        let mut devices = self.devices.clone();
        for mount in spec.mounts_mut().iter_mut().flatten() {
            if mount.typ().as_deref() == Some("cgroup2") {
                let mut options = mount.options().clone().unwrap_or_default();
                options.retain(|option| option != "ro");
                mount.set_options(Some(options));
            }
            // Devices are created after the mounts, and must neither collide with a mount nor end up in a volume.
            if mount.destination() != Path::new("/dev") {
                devices.retain(|device| !device.path().starts_with(mount.destination()));
            }
        }
        if let Some(linux) = spec.linux_mut() {
            linux.set_seccomp(None).set_masked_paths(None).set_readonly_paths(None);
            linux.set_devices(Some(devices));
        }
    }
}

/// Lists the devices below `/dev`, without following links. Devices may be unplugged meanwhile.
fn host_devices() -> io::Result<Vec<LinuxDevice>> {
    let mut devices = Vec::new();
    let mut directories = vec![PathBuf::from("/dev")];
    while let Some(directory) = directories.pop() {
        let Some(entries) = if_found(fs::read_dir(directory))? else { continue };
        for entry in entries {
            let path = entry?.path();
            if path.to_str().is_none_or(|text| SKIPPED.contains(&text)) {
                continue;
            }
            let Some(metadata) = if_found(fs::symlink_metadata(&path))? else { continue };
            if metadata.is_dir() {
                directories.push(path);
            } else {
                devices.extend(device(path, &metadata));
            }
        }
    }
    Ok(devices)
}

fn device(path: PathBuf, metadata: &Metadata) -> Option<LinuxDevice> {
    let kind = match metadata.file_type() {
        kind if kind.is_char_device() => LinuxDeviceType::C,
        kind if kind.is_block_device() => LinuxDeviceType::B,
        _ => return None,
    };
    let mut device = LinuxDevice::default();
    device.set_path(path);
    device.set_typ(kind);
    device.set_major(i64::from(libc::major(metadata.rdev())));
    device.set_minor(i64::from(libc::minor(metadata.rdev())));
    device.set_file_mode(Some(metadata.mode() & 0o777));
    device.set_uid(Some(metadata.uid()));
    device.set_gid(Some(metadata.gid()));
    Some(device)
}
