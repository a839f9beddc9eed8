//! Cgroups of other covey nodes on this host, running or abandoned: finds them, and removes them with their
//! containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sys::pidfd::{self, Process};

use super::group::subdirectories;
use super::hierarchies::own_hierarchies;
use super::{Error, KILL_TIMEOUT, Tree, kill_in_rounds, pids_in, remove_tree};

/// Prefix of the name of each node's tree; the node's id follows, in 16 hex digits.
const TREE_PREFIX: &str = "covey-";
/// Cgroups that are nested deeper are not searched.
const MAX_DEPTH: usize = 16;
/// How often to check whether processes have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The cgroups of another node, in all hierarchies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherNode {
    /// The node's id, in hex.
    pub node: String,
    dirs: BTreeSet<PathBuf>,
}

impl Tree {
    /// Finds all other nodes with cgroups on this host, regardless of which cgroup their agents were started
    /// in.
    pub fn other_nodes(&self) -> Vec<OtherNode> {
        let own: BTreeSet<&PathBuf> = self.trees.values().chain(&self.blkio).collect();
        let mounts: BTreeSet<&PathBuf> = self.roots.values().map(|root| &root.mount).collect();
        let mut found = BTreeMap::new();
        mounts.into_iter().for_each(|mount| find(mount, MAX_DEPTH, &mut found));
        found.values_mut().for_each(|dirs| dirs.retain(|dir| !own.contains(dir)));
        found.retain(|_, dirs| !dirs.is_empty());
        found.into_iter().map(|(node, dirs)| OtherNode { node, dirs }).collect()
    }
}

fn find(dir: &Path, depth: usize, found: &mut BTreeMap<String, BTreeSet<PathBuf>>) {
    for (name, path) in subdirectories(dir) {
        match name.strip_prefix(TREE_PREFIX) {
            Some(node) if node.len() == 16 && node.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                found.entry(node.to_string()).or_default().insert(path);
            }
            _ if depth > 0 => find(&path, depth - 1, found),
            _ => {}
        }
    }
}

impl OtherNode {
    /// Finds a node's cgroups by its hex id, for use outside that node's agent.
    pub fn find(node: &str) -> Option<OtherNode> {
        let mut found = BTreeMap::new();
        own_hierarchies().values().for_each(|root| find(&root.mount, MAX_DEPTH, &mut found));
        found.remove_entry(node).map(|(node, dirs)| OtherNode { node, dirs })
    }

    /// The processes in the shims' cgroup. One of them is the agent's fork server.
    pub fn shims(&self) -> BTreeSet<i32> {
        self.dirs.iter().flat_map(|dir| pids_in(&dir.join("shims"))).collect()
    }

    /// All processes of the node's containers.
    fn processes(&self) -> BTreeSet<i32> {
        let dirs = self.dirs.iter().flat_map(|dir| subdirectories(dir));
        let bands = dirs.filter(|(name, _)| name != "shims" && name != "agent");
        bands.flat_map(|(_, dir)| pids_below(&dir)).collect()
    }

    /// Stops the node's containers with SIGTERM, followed by SIGKILL after `grace`, and removes its cgroups.
    /// Only use this if the node's agent is gone for good.
    pub fn terminate(&self, grace: Duration) -> Result<(), Error> {
        self.stop_containers(grace);
        // A process that waits for a mirror's flush dies only after the mirror process, which is among the shims.
        let killed = self.kill(OtherNode::processes);
        // Kill any remaining waiters, and the DNS responder and the mesh, which outlive their agent.
        self.kill(OtherNode::shims)?;
        killed.or_else(|_| self.kill(OtherNode::processes))?;
        self.dirs.iter().try_for_each(|dir| remove_tree(dir))
    }

    /// Sends SIGTERM to the containers, and waits up to `grace` for them to end.
    pub fn stop_containers(&self, grace: Duration) {
        let inits = self.shims().into_iter().flat_map(children);
        for init in inits.filter_map(|pid| Process::from_pid(pid)?.open_pidfd().ok()?) {
            // A process that misses the signal is killed after the grace period.
            let _ = pidfd::signal(&init, libc::SIGTERM);
        }
        let until = Instant::now() + grace;
        while Instant::now() < until && !self.processes().is_empty() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Kill the processes of this list until it is empty.
    fn kill(&self, list: fn(&OtherNode) -> BTreeSet<i32>) -> Result<(), Error> {
        let left = kill_in_rounds(|| list(self), KILL_TIMEOUT, POLL_INTERVAL..=POLL_INTERVAL, |_| {});
        let Some(&first) = left.first() else { return Ok(()) };
        Err(Error::Unkillable { path: self.dirs.first().cloned().unwrap_or_default(), pids: vec![first] })
    }
}

pub(super) fn pids_below(dir: &Path) -> BTreeSet<i32> {
    pids_in(dir).into_iter().chain(subdirectories(dir).flat_map(|(_, dir)| pids_below(&dir))).collect()
}

/// Returns the children of a process. If the kernel does not list children, the result is empty and they are
/// only killed after the grace period.
fn children(pid: i32) -> Vec<i32> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn trees_are_found_wherever_they_are() {
        let mount = tempfile::tempdir().unwrap();
        let trees = [
            "covey-00000000000000a1",
            "system.slice/a.service/covey-00000000000000a1",
            "x/covey-00000000000000b2",
        ];
        for dir in trees.into_iter().chain(["covey-lab/h1", "covey-00000000000000a1/covey-00000000000000c3"])
        {
            fs::create_dir_all(mount.path().join(dir)).unwrap();
        }
        let mut found = BTreeMap::new();
        find(mount.path(), MAX_DEPTH, &mut found);
        let found: Vec<_> =
            found.iter().flat_map(|(node, dirs)| dirs.iter().map(move |dir| (node.as_str(), dir))).collect();
        let at = |n: usize| mount.path().join(trees[n]);
        assert_eq!(
            found,
            [("00000000000000a1", &at(0)), ("00000000000000a1", &at(1)), ("00000000000000b2", &at(2))]
        );
    }
}
