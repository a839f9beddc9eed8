//! Places a node's cgroup tree in a different systemd unit from the agent.
//!
//! systemd starts a unit's process in the unit's own cgroup, unless it is new enough to support
//! `DelegateSubgroup=`. On v2, this fails while containers with limits exist below that cgroup. Containers
//! therefore belong to a second unit that is never restarted (`packaging/covey-tasks.service`).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::hierarchies::HierarchyMount;
use super::{UNIFIED, Warning, pids_in};

/// The child cgroup that holds the unit's own process on v2.
const LEAF: &str = "main";

/// Roots the tree at `parent` in every hierarchy where that cgroup exists. Returns a warning if it exists in
/// none.
pub(super) fn enter(roots: &mut BTreeMap<String, HierarchyMount>, parent: &Path) -> Option<Warning> {
    let mut exists = false;
    for (key, root) in roots {
        let Some(dir) = existing_cgroup_dir(&root.mount, parent) else { continue };
        if key == UNIFIED {
            // Move the processes to a leaf, because a cgroup with processes cannot enable controllers for its
            // children.
            for pid in pids_in(&dir) {
                // If this fails, so does the move below.
                let _ = fs::create_dir_all(dir.join(LEAF));
                // If a process stays behind, the tree warns when it cannot enable controllers.
                let _ = fs::write(dir.join(LEAF).join("cgroup.procs"), pid.to_string());
            }
        }
        root.own = dir;
        exists = true;
    }
    (!exists).then(|| Warning {
        problem: format!("the cgroup {} does not exist", parent.display()),
        effect: "containers run below the agent's own cgroup, which can prevent a restart of its unit".into(),
        hint: "Start the unit of that name, or correct --cgroup".into(),
    })
}

/// The directory of a cgroup, if it exists and is not the root.
fn existing_cgroup_dir(mount: &Path, cgroup: &Path) -> Option<PathBuf> {
    Some(mount.join(cgroup.strip_prefix("/").unwrap_or(cgroup))).filter(|dir| dir != mount && dir.is_dir())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_tree_moves_to_the_parent_where_that_exists() {
        let temp = tempfile::tempdir().unwrap();
        let at = |path: &str| temp.path().join(path);
        let root =
            |key: &str| (key.to_owned(), HierarchyMount { mount: at(key), own: at(key).join("agent") });
        let mut roots = BTreeMap::from([root(UNIFIED), root("cpu")]);
        assert!(enter(&mut roots, Path::new("/tasks")).is_some());

        fs::create_dir_all(at("unified/tasks")).unwrap();
        fs::write(at("unified/tasks/cgroup.procs"), "7\n").unwrap();
        assert_eq!(enter(&mut roots, Path::new("/tasks")), None);
        assert_eq!((&roots[UNIFIED].own, &roots["cpu"].own), (&at("unified/tasks"), &at("cpu/agent")));
        assert_eq!(pids_in(&at("unified/tasks/main")), [7].into());
    }
}
