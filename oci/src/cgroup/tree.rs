//! A node's cgroups, below the agent's own cgroup in every hierarchy: `covey-NODEID/{agent, shims, monitoring/RUN,
//! production/RUN, spare/{batch/RUN, free/RUN}}`. The preemptible bands share one parent, so that one write limits
//! both ([`super::PreemptibleLimit`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::block_io::BLKIO;
use super::hierarchies::{HierarchyMount, own_hierarchies};
use super::{
    Band, DEVICES, Error, IoLimits, Limits, PREEMPTIBLE, Placement, UNIFIED, apply, create, devices, group,
    join, memory_protection, parent, read_keyed, read_number, remove_tree, weights,
};

/// The controllers that limits need, and the name of that limit for messages.
const REQUIRED_CONTROLLERS: [(&str, &str); 3] = [("cpu", "CPU"), ("memory", "memory"), ("pids", "process")];

/// The controllers enabled for child cgroups: the required ones, plus `io` for tasks that request IO limits.
const USED_CONTROLLERS: [&str; 4] = ["cpu", "memory", "pids", "io"];

/// The directory in a v1 hierarchy for runs that are granted extra devices.
const DEVICE_RUNS_DIR: &str = "granted";

/// A feature that does not work on this host.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}: {effect}. {hint}")]
pub struct Warning {
    /// What is missing or refused.
    pub problem: String,
    /// The consequence: what is not enforced.
    pub effect: String,
    /// What the user can do.
    pub hint: String,
}

/// The resources of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Thousandths of a CPU.
    pub cpu_milli: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
}

/// The node's cgroups.
#[derive(Clone, Debug)]
pub struct Tree {
    pub(super) trees: BTreeMap<String, PathBuf>,
    /// v1's block IO controller: used only for preemptible runs and runs with IO limits, unless a disk supports weights.
    pub(super) blkio: Option<PathBuf>,
    weighs_all_runs: bool,
    pub(super) roots: BTreeMap<String, HierarchyMount>,
    /// The group of each run that is in one. Clones share it.
    pub(super) groups: Arc<Mutex<BTreeMap<String, String>>>,
}

impl Tree {
    /// Create or find the tree below the cgroups of the calling process. A missing controller or permission is a
    /// warning, not an error: the other limits are enforced.
    pub fn open(node_id: &str) -> (Tree, Vec<Warning>) {
        Tree::open_below(node_id, None)
    }

    /// Like `open`, but places the tree below `parent`, a cgroup delegated to covey such as
    /// `/system.slice/covey-tasks.service`.
    pub fn open_below(node_id: &str, parent: Option<&Path>) -> (Tree, Vec<Warning>) {
        let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
        let mut roots = own_hierarchies();
        let name = format!("covey-{node_id}");
        let mut warnings = Vec::from_iter(parent.and_then(|parent| parent::enter(&mut roots, parent)));
        let mut trees = BTreeMap::new();
        for (key, root) in &mut roots {
            // After a restart in place the agent is already in its own leaf.
            if root.own.ends_with("agent") && root.own.parent().is_some_and(|p| p.ends_with(&name)) {
                root.own = root.own.ancestors().nth(2).unwrap_or(&root.mount).to_path_buf();
            } else if let Some(above) =
                root.own.parent().filter(|above| is_delegated(above)).map(Path::to_path_buf)
            {
                // systemd starts the agent in a leaf (`DelegateSubgroup=`), since a cgroup whose children have
                // controllers cannot have processes. The delegated cgroup is the parent.
                let leaf = above.join(&name).join("agent");
                // On failure, the agent stays in the leaf that systemd created, which does not affect
                // containers.
                let _ = create(&leaf).and_then(|()| join(&leaf));
                root.own = above;
            }
            let made = if key == UNIFIED {
                create_unified(root, &name, &mut warnings)
            } else {
                create_v1(key, root, &name)
            };
            match made {
                Ok(tree) => _ = trees.insert(key.clone(), tree),
                // The unified hierarchy of a hybrid host is optional.
                Err(_) if key == UNIFIED && read(root.mount.join("cgroup.controllers")).trim().is_empty() => {
                }
                Err(error) => warnings.push(Warning {
                    problem: error.to_string(),
                    effect: format!("limits that need the {key} cgroups are not enforced"),
                    hint: "Run the agent as root, with cgroups mounted writable".into(),
                }),
            }
        }
        let blkio = trees.remove(BLKIO);
        let weighs_all_runs = blkio.is_some() && weights::any_disk_has_weights();
        let tree = Tree { trees, blkio, weighs_all_runs, roots, groups: Arc::default() };
        tree.find_groups();
        if let Err(error) = tree.restrict_devices() {
            warnings.push(Warning {
                problem: error.to_string(),
                effect: "containers are kept from devices only by dropped capabilities and `nodev` mounts"
                    .into(),
                hint: "Use a kernel with CONFIG_CGROUP_BPF or the v1 devices controller".into(),
            });
        }
        warnings.extend(tree.limit_preemptible_processes().err().map(|error| Warning {
            problem: error.to_string(),
            effect: "batch and free tasks can take all processes of the node".into(),
            hint: "Run the agent as root, with cgroups mounted writable".into(),
        }));
        for (controller, limit) in REQUIRED_CONTROLLERS {
            if !tree.enforces(controller) {
                warnings.push(Warning {
                    problem: format!("there is no usable {controller} cgroup controller"),
                    effect: format!("{limit} limits are not enforced"),
                    hint: "Mount it, or boot without cgroup_disable; under systemd, set Delegate=yes".into(),
                });
            }
        }
        (tree, warnings)
    }

    fn restrict_devices(&self) -> Result<(), Error> {
        devices::by_any_mechanism(|hierarchy, restrict| {
            let tree = self.trees.get(hierarchy)?;
            Some(Band::ALL.iter().try_for_each(|band| restrict(&band.dir(tree), &[])))
        })
    }

    /// Whether limits of `controller` ("cpu", "memory", "pids", "io") are enforced on this host.
    pub fn enforces(&self, controller: &str) -> bool {
        self.trees.contains_key(controller)
            || (controller == "io" && self.blkio.is_some())
            || self.trees.get(UNIFIED).is_some_and(|tree| {
                let enabled = fs::read_to_string(tree.join("cgroup.subtree_control")).unwrap_or_default();
                enabled.split_whitespace().any(|c| c == controller)
            })
    }

    /// The paths of a run's cgroups. Nothing is created yet.
    pub fn placement(&self, band: Band, run: &str) -> Placement {
        let trees = self.trees.iter().map(|(key, tree)| (key.clone(), above_band(tree, band))).collect();
        Placement { trees, band, run: self.path_of(run) }
    }

    /// Like `placement`, but for a run that is granted devices. On v1 a cgroup cannot allow more devices than
    /// its parent, so the run's `devices` cgroup is outside the bands. See [`Placement::allow_devices`].
    pub fn placement_with_devices(&self, band: Band, run: &str) -> Placement {
        let mut placement = self.placement(band, run);
        if let Some(tree) = self.trees.get(DEVICES) {
            placement.trees.insert(DEVICES.to_string(), tree.join(DEVICE_RUNS_DIR));
        }
        placement
    }

    /// Adds the separate v1 block IO cgroup to a placement if the run needs it for limits or weights. A preemptible
    /// run always does, because the node may slow it at any time.
    pub fn with_io(&self, placement: Placement, limits: &Limits) -> Placement {
        let is_needed = !placement.band.is_prod() || !limits.io.is_unlimited() || self.weighs_all_runs;
        if is_needed { self.with_blkio(placement) } else { placement }
    }

    /// Changes the block IO limits of a run. On v1 this fails unless [`Tree::with_io`] has given the run a cgroup for them.
    pub fn limit_io(&self, band: Band, run: &str, limits: &IoLimits) -> Result<(), Error> {
        self.with_blkio(self.placement(band, run)).limit_io(limits)
    }

    fn with_blkio(&self, mut placement: Placement) -> Placement {
        let tree = self.blkio.iter().map(|tree| above_band(tree, placement.band));
        placement.trees.extend(tree.map(|tree| (BLKIO.to_string(), tree)));
        placement
    }

    /// Whether buffered writes escape the block IO limits: v1 does not charge them to a cgroup.
    pub fn ignores_buffered_writes(&self) -> bool {
        self.blkio.is_some()
    }

    /// The places where a run of this band may have cgroups.
    fn placements(&self, band: Band, run: &str) -> [Placement; 2] {
        [self.with_blkio(self.placement(band, run)), self.placement_with_devices(band, run)]
    }

    /// The cgroups of the node's shims, one in each hierarchy.
    pub fn shim_cgroups(&self) -> Vec<PathBuf> {
        let dirs: BTreeSet<PathBuf> = self.trees.values().map(|tree| tree.join("shims")).collect();
        dirs.into_iter().collect()
    }

    /// The cgroups that count the CPU time of the bands that are not preemptible.
    pub fn production_cpu_cgroups(&self) -> Vec<PathBuf> {
        let Some(tree) = self.trees.get("cpuacct").or(self.trees.get(UNIFIED)) else { return Vec::new() };
        Band::ALL.iter().filter(|band| band.is_prod()).map(|band| band.dir(tree)).collect()
    }

    /// The resources of the machine, or less if the agent's cgroup or one above it has a limit.
    pub fn capacity(&self) -> Capacity {
        // SAFETY: sysconf has no preconditions.
        let cpus = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) }.max(1) as u64;
        let memory = read_keyed(Path::new("/proc/meminfo"), "MemTotal:").unwrap_or(0) * 1024;
        let above = |controller| [self.cgroups_above(controller), self.cgroups_above(UNIFIED)].concat();
        Capacity {
            cpu_milli: above("cpu").iter().filter_map(|dir| cpu_limit(dir)).fold(cpus * 1000, u64::min),
            memory_bytes: above("memory").iter().filter_map(|dir| memory_limit(dir)).fold(memory, u64::min),
        }
    }

    /// The directory of the tree in a hierarchy, such as [`UNIFIED`].
    pub fn hierarchy_tree(&self, hierarchy: &str) -> Option<PathBuf> {
        self.trees.get(hierarchy).cloned()
    }

    /// The parent cgroup of the tree in a hierarchy, and all above it.
    pub(super) fn cgroups_above(&self, hierarchy: &str) -> Vec<PathBuf> {
        let Some(root) = self.roots.get(hierarchy) else { return Vec::new() };
        root.own.ancestors().take_while(|dir| dir.starts_with(&root.mount)).map(Path::to_path_buf).collect()
    }

    /// All runs that have a cgroup here, whether the agent knows them or not.
    pub fn list(&self) -> Vec<(Band, String)> {
        let mut runs = BTreeSet::new();
        for (band, dir) in self.band_dirs() {
            runs.extend(group::runs_in(&dir).into_iter().map(|run| (band, run)));
        }
        runs.into_iter().collect()
    }

    /// All directories that may contain runs.
    pub(super) fn band_dirs(&self) -> Vec<(Band, PathBuf)> {
        let mut all = Vec::new();
        let granted = self.trees.get(DEVICES).map(|tree| tree.join(DEVICE_RUNS_DIR));
        let trees = self.trees.values().chain(&granted).chain(&self.blkio);
        for (tree, band) in trees.flat_map(|tree| Band::ALL.map(|band| (tree, band))) {
            all.push((band, band.dir(tree)));
        }
        all
    }

    /// Kills all processes of a run, whichever band it is in. An unknown run is not an error.
    pub fn kill(&self, run: &str) -> Result<(), Error> {
        Band::ALL
            .iter()
            .flat_map(|band| self.placements(*band, run))
            .try_for_each(|placement| placement.kill())
    }

    /// Removes a run's cgroups, whichever band it is in. They must be empty. An unknown run is not an error.
    pub fn remove(&self, run: &str) -> Result<(), Error> {
        Band::ALL
            .iter()
            .flat_map(|band| self.placements(*band, run))
            .try_for_each(|placement| placement.remove())
    }

    /// Kills all runs and removes the whole tree when a node leaves the cell. The calling agent moves to the
    /// tree's parent cgroup.
    pub fn clear(&self) -> Result<(), Error> {
        for (band, run) in self.list() {
            for placement in self.placements(band, &run) {
                placement.kill()?;
                placement.remove()?;
            }
        }
        for (key, tree) in &self.trees {
            if let Some(root) = self.roots.get(key).filter(|_| tree.join("agent").exists()) {
                // On v2 a cgroup with controllers enabled for its children cannot have processes.
                disable_controllers_in(tree);
                disable_controllers(&root.own);
                join(&root.own)?;
            }
            remove_tree(tree)?;
        }
        self.blkio.iter().try_for_each(|tree| remove_tree(tree))
    }
}

/// Whether the service manager has delegated a cgroup: systemd marks it by an extended attribute.
fn is_delegated(dir: &Path) -> bool {
    ["user.delegate", "trusted.delegate"].into_iter().any(|name| {
        let mut value = [0_u8; 2];
        rustix::fs::getxattr(dir, name, &mut value) == Ok(1) && value[0] == b'1'
    })
}

fn memory_limit(dir: &Path) -> Option<u64> {
    read_number(&dir.join("memory.max")).or_else(|| read_number(&dir.join("memory.limit_in_bytes")))
}

fn cpu_limit(dir: &Path) -> Option<u64> {
    if let Ok(text) = fs::read_to_string(dir.join("cpu.max")) {
        let (quota, period) = text.trim().split_once(' ')?;
        return Some(quota.parse::<u64>().ok()? * 1000 / period.parse::<u64>().ok()?.max(1));
    }
    let quota = read_number(&dir.join("cpu.cfs_quota_us"))?;
    let period = read_number(&dir.join("cpu.cfs_period_us"))?;
    Some(quota * 1000 / period.max(1))
}

fn create_v1(controller: &str, root: &HierarchyMount, name: &str) -> Result<PathBuf, Error> {
    let tree = root.own.join(name);
    create_bands(&tree)?;
    match controller {
        "cpu" => weights::set_cpu_weights(false, &tree)?,
        "memory" => Band::ALL.iter().try_for_each(|band| apply::disable_swap(&band.dir(&tree)))?,
        BLKIO => weights::set_io_weights(&tree),
        _ => {}
    }
    Ok(tree)
}

/// The directory that contains the cgroup of a band.
fn above_band(tree: &Path, band: Band) -> PathBuf {
    if band.is_prod() { tree.to_path_buf() } else { tree.join(PREEMPTIBLE) }
}

fn create_bands(tree: &Path) -> Result<(), Error> {
    Band::ALL.iter().map(|band| band.dir(tree)).chain([tree.join("shims")]).try_for_each(|dir| create(&dir))
}

/// On v2 a cgroup can enable controllers for its children only if it has no processes itself. So the agent moves to a
/// leaf. If other processes share its cgroup (a login session), the tree is created in the nearest ancestor that can
/// enable controllers.
fn create_unified(
    root: &mut HierarchyMount,
    name: &str,
    warnings: &mut Vec<Warning>,
) -> Result<PathBuf, Error> {
    let own = root.own.clone();
    let above: Vec<&Path> = own.ancestors().skip(1).take_while(|dir| dir.starts_with(&root.mount)).collect();
    // A controller has to be enabled in every ancestor.
    for dir in above.iter().rev() {
        // If an ancestor refuses, the missing controller is reported later.
        let _ = enable_controllers(dir);
    }
    let mut place = own.clone();
    if let Err(error) = enable_controllers(&own) {
        let leaf = own.join(name).join("agent");
        let stepped = fs::create_dir_all(&leaf).is_ok() && join(&leaf).is_ok();
        if !stepped || enable_controllers(&own).is_err() {
            if stepped {
                // Undo the move. If this fails, the agent just stays in the leaf.
                let _ = join(&own);
                // A leftover cgroup does no harm.
                let _ = remove_tree(&own.join(name));
            }
            if let Some(dir) = above.into_iter().find(|dir| enable_controllers(dir).is_ok()) {
                place = dir.to_path_buf();
            }
            let limits = if place == own {
                "limits are not enforced"
            } else {
                "limits of the agent's own cgroup do not apply to them"
            };
            warnings.push(Warning {
                problem: format!("other processes share the agent's cgroup {} ({error})", own.display()),
                effect: format!("the cgroups of containers are below {}; {limits}", place.display()),
                hint: "Run the agent in a cgroup of its own: a systemd unit with Delegate=yes".into(),
            });
        }
    }
    let tree = place.join(name);
    create_bands(&tree)?;
    root.own = place;
    // On a hybrid host this hierarchy has no controllers: there is nothing to enable.
    if enable_controllers(&tree).is_ok() && enable_controllers(&tree.join(PREEMPTIBLE)).is_ok() {
        let inside = Band::ALL.map(|band| enable_controllers(&band.dir(&tree)));
        if inside.iter().all(Result::is_ok) && tree.join("shims").join("cpu.weight").exists() {
            weights::set_cpu_weights(true, &tree)?;
        }
        weights::set_io_weights(&tree);
        if tree.join("memory.low").exists() {
            memory_protection::protect_tree(&tree)?;
        }
    }
    Ok(tree)
}

/// Disables controllers from the leaves up, because a cgroup cannot disable a controller that a child has
/// enabled.
fn disable_controllers_in(tree: &Path) {
    group::subdirectories(tree).for_each(|(_, dir)| disable_controllers_in(&dir));
    disable_controllers(tree);
}

/// Disables covey's controllers for the children of a cgroup.
fn disable_controllers(dir: &Path) {
    for controller in USED_CONTROLLERS {
        // The controller may not exist on this host.
        let _ = fs::write(dir.join("cgroup.subtree_control"), format!("-{controller}"));
    }
}

/// Enables the available controllers from [`USED_CONTROLLERS`] for the children of a cgroup. Fails if the
/// kernel refuses any of them.
pub(super) fn enable_controllers(dir: &Path) -> io::Result<()> {
    let there = fs::read_to_string(dir.join("cgroup.controllers"))?;
    let on = fs::read_to_string(dir.join("cgroup.subtree_control"))?;
    let has = |list: &str, controller: &str| list.split_whitespace().any(|c| c == controller);
    let missing: Vec<String> =
        USED_CONTROLLERS.iter().filter(|c| has(&there, c) && !has(&on, c)).map(|c| format!("+{c}")).collect();
    if missing.is_empty() {
        return Ok(());
    }
    // Enable them in a single write. Written one at a time, some controllers are accepted in a cgroup that
    // has processes and turn it into the root of a threaded subtree. Its processes could then no longer move
    // to a child cgroup.
    fs::write(dir.join("cgroup.subtree_control"), missing.join(" "))
}
