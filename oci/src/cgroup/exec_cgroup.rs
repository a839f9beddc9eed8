//! A cgroup below a run's, for a command executed in the container (`covey exec`): it separates the command and its
//! children from the container's own processes, so that they can be killed together.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{CgroupProcs, Error, Placement, UNIFIED, pids_in, remove_tree};
use crate::pidfd;

/// v1 hierarchies in which a new cgroup can be joined without further settings (a cpuset needs some).
const V1_CONTROLLERS: [&str; 4] = ["pids", "freezer", "memory", "cpu"];
/// A parent has usually reaped a killed child after this time.
const REAP_TIME: Duration = Duration::from_millis(10);

/// It exists in one hierarchy only. In the others the command is in the run's own cgroup, and everywhere under the
/// run's limits.
pub(crate) struct ExecCgroup(PathBuf);

impl Placement {
    /// Create a cgroup `name` below the run's. The returned files lead to it, and in the other hierarchies to the
    /// run's own cgroups.
    pub(crate) fn create_exec_cgroup(&self, name: &str) -> Result<(ExecCgroup, CgroupProcs), Error> {
        let tree = [UNIFIED].iter().chain(&V1_CONTROLLERS).find_map(|key| self.trees.get(*key));
        let mut dirs: BTreeSet<PathBuf> = self.dirs();
        let cgroup = match tree {
            Some(tree) => {
                let run = self.in_tree(tree);
                let dir = run.join(name);
                // Not `create_dir_all`: if the container has just ended, its cgroup must not be created again.
                fs::create_dir(&dir).map_err(|source| Error::Io { op: "make", path: dir.clone(), source })?;
                dirs.remove(&run);
                dirs.insert(dir.clone());
                ExecCgroup(dir)
            }
            None => ExecCgroup(PathBuf::new()),
        };
        match CgroupProcs::open(&dirs, "cgroup.procs") {
            Ok(procs) => Ok((cgroup, procs)),
            Err(error) => {
                let _ = cgroup.remove();
                Err(error)
            }
        }
    }
}

impl ExecCgroup {
    /// Kill all processes in it, until none is left or `patience` is over.
    pub(crate) fn kill(&self, patience: Duration) {
        self.kill_in_rounds(patience, Duration::from_millis(1), |_| {
            drop(fs::write(self.0.join("cgroup.kill"), "1"))
        });
    }

    /// The same, but a process is killed only after it has reaped its children.
    pub(crate) fn kill_children_first(&self, patience: Duration) {
        self.kill_in_rounds(patience, REAP_TIME, |pids| pids.retain(|pid| !has_children(*pid)));
    }

    /// `prepare` begins each round, and may leave processes for a later one.
    fn kill_in_rounds(&self, patience: Duration, pause: Duration, prepare: impl Fn(&mut Vec<i32>)) {
        if self.0 == Path::new("") {
            return;
        }
        let deadline = Instant::now() + patience;
        loop {
            let mut left = pids_in(&self.0);
            if left.is_empty() || Instant::now() > deadline {
                return;
            }
            prepare(&mut left);
            let held: Vec<_> = left.iter().filter_map(|&pid| Some((pid, pidfd::open(pid).ok()?))).collect();
            // Listed again after the pidfd is open: this excludes another process that has reused the pid.
            let still = pids_in(&self.0);
            for (_, fd) in held.iter().filter(|(pid, _)| still.contains(pid)) {
                let _ = pidfd::signal(fd, libc::SIGKILL);
            }
            std::thread::sleep(pause);
        }
    }

    /// Remove it; it must be empty. If that fails, it is removed together with the run.
    pub(crate) fn remove(&self) -> Result<(), Error> {
        if self.0 == Path::new("") { Ok(()) } else { remove_tree(&self.0) }
    }
}

/// Zombies count (proc_tid_children(5)). False on a kernel without `CONFIG_PROC_CHILDREN`.
fn has_children(pid: i32) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.any(|thread| fs::read(thread.path().join("children")).is_ok_and(|pids| !pids.is_empty()))
}
