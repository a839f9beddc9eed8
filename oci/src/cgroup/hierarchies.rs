//! Finds the host's cgroup hierarchies: where they are mounted, and in which cgroup this process is.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use sys::os::unescaped;

use super::UNIFIED;

/// The v1 controllers in use here. Others (cpuset, freezer …) are ignored: their cgroups would have to be created,
/// joined and removed for nothing.
const CONTROLLERS: [&str; 6] = ["cpu", "cpuacct", "memory", "pids", "devices", "blkio"];

/// One mounted hierarchy, as this process sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HierarchyMount {
    /// The mount point: the topmost visible cgroup.
    pub(super) mount: PathBuf,
    /// The cgroup of this process: `mount`, or below it.
    pub(super) own: PathBuf,
}

/// The hierarchies of this process.
pub(super) fn own_hierarchies() -> BTreeMap<String, HierarchyMount> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    hierarchies(&read("/proc/self/mountinfo"), &read("/proc/self/cgroup"))
}

/// Hierarchies by v1 controller, or [`UNIFIED`]. A pure function of the two files, so that other hosts can be tested.
pub(super) fn hierarchies(mountinfo: &str, proc_cgroup: &str) -> BTreeMap<String, HierarchyMount> {
    let mut found = BTreeMap::new();
    for line in mountinfo.lines() {
        let Some((left, right)) = line.split_once(" - ") else { continue };
        let left: Vec<&str> = left.split(' ').collect();
        let right: Vec<&str> = right.split(' ').collect();
        let (&[_, _, _, root, mount, ..], &[kind, _, options]) = (&left[..], &right[..]) else { continue };
        let keys: Vec<&str> = match kind {
            "cgroup2" => vec![UNIFIED],
            "cgroup" => options.split(',').filter(|option| CONTROLLERS.contains(option)).collect(),
            _ => continue,
        };
        for key in keys {
            let Some(cgroup) = own_cgroup(proc_cgroup, key) else { continue };
            // Inside a container only a part of the hierarchy may be mounted, and this process may be outside of it.
            let Ok(below) = Path::new(cgroup).strip_prefix(root) else { continue };
            let mount = unescaped(mount);
            let own = if below.as_os_str().is_empty() { mount.clone() } else { mount.join(below) };
            found.entry(key.to_string()).or_insert(HierarchyMount { mount, own });
        }
    }
    found
}

/// The path in the line of a controller in `/proc/PID/cgroup`.
fn own_cgroup<'a>(proc_cgroup: &'a str, key: &str) -> Option<&'a str> {
    proc_cgroup.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':');
        let id = fields.next()?;
        let controllers = fields.next()?;
        let path = fields.next()?;
        let ours = if key == UNIFIED { id == "0" } else { controllers.split(',').any(|c| c == key) };
        ours.then_some(path)
    })
}
