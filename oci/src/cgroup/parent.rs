//! A node's tree in another systemd unit than that of the agent.
//!
//! When systemd starts a unit, it puts the new process into the unit's own cgroup, unless it is new enough for
//! `DelegateSubgroup=`. On v2 that fails while containers with limits are below it. So containers belong to a second unit,
//! which is never restarted (`packaging/covey-tasks.service`).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::hierarchies::HierarchyMount;
use super::{UNIFIED, Warning, pids_in};

/// On v2: the cgroup below the parent for the unit's own process.
const LEAF: &str = "main";

/// Makes `parent` the place of the tree in each hierarchy that has it. A warning if none has it.
pub(super) fn enter(roots: &mut BTreeMap<String, HierarchyMount>, parent: &Path) -> Option<Warning> {
    let mut exists = false;
    for (key, root) in roots {
        let Some(dir) = below(&root.mount, parent) else { continue };
        if key == UNIFIED {
            // A cgroup with processes cannot enable controllers for its children. If this fails, the tree reports that.
            for pid in pids_in(&dir) {
                let _ = fs::create_dir_all(dir.join(LEAF));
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
fn below(mount: &Path, cgroup: &Path) -> Option<PathBuf> {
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
