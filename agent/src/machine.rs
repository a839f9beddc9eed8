//! The machine under an agent: its capacity and its disk, read again and again, since both change while an agent runs.

use std::path::Path;

use agent_core::eviction::disk_pressure::DiskSpace;
use oci::cgroup::{self, Tree};
use placement::{
    job::Band,
    obstacle::{format_amount, resource_name},
    resources::{CPU, DISK, MEMORY, Resources},
};

/// The node's capacity: the least of the machine, of the agent's own cgroup, and of `limit`, the operator's setting.
/// Resources that cannot be detected have the amount that the operator declares.
pub(crate) fn capacity(tree: &Tree, data: &Path, limit: &Resources) -> Resources {
    let detected = tree.capacity();
    let mut capacity = Resources::new(detected.cpu_milli, detected.memory_bytes);
    capacity.0.extend(oci::disk::size(data).map(|size| (DISK.to_string(), size)));
    for (name, amount) in &limit.0 {
        let least = match name.as_str() {
            CPU | MEMORY | DISK => capacity.get(name).min(*amount),
            _ => *amount,
        };
        capacity.set(name, least);
    }
    capacity
}

/// Warnings about the amounts in `limit`, the operator's setting, that are above the node's `capacity`.
pub(crate) fn capacity_warnings(capacity: &Resources, limit: &Resources) -> Vec<String> {
    let warning = |(name, amount): (&String, &u64)| {
        let set = format_amount(name, *amount);
        let has = format_amount(name, capacity.get(name));
        let name = resource_name(name);
        format!("--capacity says {name}={set}, but this machine has only {has}; the lower amount counts")
    };
    limit.0.iter().filter(|(name, amount)| **amount > capacity.get(name)).map(warning).collect()
}

/// The file system of a directory; none if it does not answer.
pub(crate) fn disk(path: &Path) -> Option<DiskSpace> {
    Some(DiskSpace { free: oci::disk::usable(path)?, size: oci::disk::size(path)? })
}

/// Whether the file system of a directory has less free than the agent keeps free.
pub(crate) fn is_disk_short(path: &Path) -> bool {
    disk(path).is_some_and(|disk| disk.is_short())
}

/// Whether the file system of a directory has too little free for the files of one more container.
pub(crate) fn is_disk_full(path: &Path) -> bool {
    oci::disk::usable(path).is_some_and(|free| free < 1 << 20)
}

/// Whether block IO on the disk of a directory is shared by weight; none if its disk cannot be told.
pub(crate) fn has_io_weights(tree: &Tree, path: &Path) -> Option<bool> {
    Some(tree.has_io_weights(cgroup::Disk::containing(path)?))
}

/// The cgroup that holds the tasks of a band.
pub(crate) fn cgroup_band(band: Band) -> cgroup::Band {
    match band {
        Band::Free => cgroup::Band::Free,
        Band::Batch => cgroup::Band::Batch,
        Band::Production => cgroup::Band::Production,
        Band::Monitoring => cgroup::Band::Monitoring,
    }
}
