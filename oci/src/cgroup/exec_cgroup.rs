//! A cgroup below a run's, for a command executed in the container (`covey exec`): it separates the command and its
//! children from the container's own processes, so that they can be killed together.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use super::{CgroupProcs, Error, KILL_TIMEOUT, Placement, UNIFIED, kill_in_rounds, pids_in, remove_tree};

/// v1 hierarchies in which a new cgroup can be joined without further settings (a cpuset needs some).
const V1_CONTROLLERS: [&str; 4] = ["pids", "freezer", "memory", "cpu"];
/// A parent has usually reaped a killed child after this time.
const REAP_TIME: Duration = Duration::from_millis(10);

/// The cgroup of an executed command. Dropping it kills its processes and removes it.
///
/// It exists in only one hierarchy. In the others, the command is in the run's own cgroup, so the run's
/// limits apply everywhere.
pub(crate) struct ExecCgroup(PathBuf);

impl Placement {
    /// Creates the cgroup `name` below the run's cgroup. The returned files let a process join it, along with
    /// the run's own cgroups in the other hierarchies.
    pub(crate) fn create_exec_cgroup(&self, name: &str) -> Result<(Option<ExecCgroup>, CgroupProcs), Error> {
        let mut dirs = self.dirs();
        let mut cgroup = None;
        if let Some(run) = [UNIFIED].iter().chain(&V1_CONTROLLERS).find_map(|key| self.dir(key)) {
            let dir = run.join(name);
            // Not `create_dir_all`: if the container has just ended, its cgroup must not be created again.
            fs::create_dir(&dir).map_err(Error::io("make", &dir))?;
            dirs.remove(&run);
            dirs.insert(dir.clone());
            cgroup = Some(ExecCgroup(dir));
        }
        Ok((cgroup, CgroupProcs::open(&dirs, "cgroup.procs")?))
    }
}

impl ExecCgroup {
    /// Kills the cgroup's processes until none is left or [`KILL_TIMEOUT`] expires.
    pub(crate) fn kill(&self) {
        let at_once = |_: &mut _| _ = fs::write(self.0.join("cgroup.kill"), "1");
        let pause = Duration::from_millis(1);
        kill_in_rounds(|| pids_in(&self.0), KILL_TIMEOUT, pause..=pause, at_once);
    }

    /// Like `kill`, but only kills a process after it has reaped its children.
    pub(crate) fn kill_children_first(&self, patience: Duration) {
        let without_parents = |pids: &mut BTreeSet<i32>| pids.retain(|pid| !has_children(*pid));
        kill_in_rounds(|| pids_in(&self.0), patience, REAP_TIME..=REAP_TIME, without_parents);
    }
}

impl Drop for ExecCgroup {
    fn drop(&mut self) {
        self.kill();
        // If this fails, the cgroup is removed together with the run's.
        let _ = remove_tree(&self.0);
    }
}

/// Whether the process has children, including zombies (proc_tid_children(5)). Always false on a kernel
/// without `CONFIG_PROC_CHILDREN`.
fn has_children(pid: i32) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.any(|thread| fs::read(thread.path().join("children")).is_ok_and(|pids| !pids.is_empty()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    #[test]
    fn a_cgroup_that_never_got_a_command_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        drop(super::ExecCgroup(dir.path().into()));
        assert!(!dir.path().exists());
    }
}
