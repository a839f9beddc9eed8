//! Cgroups of other covey nodes on this host, running or abandoned: finds them, and removes them with their
//! containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::hierarchies::own_hierarchies;
use super::{Error, Tree, pids_in, remove_tree};
use crate::pidfd::{self, Process};

/// Prefix of the name of each node's tree; the node's id follows, in 16 hex digits.
const TREE_PREFIX: &str = "covey-";
/// Cgroups that are nested deeper are not searched.
const MAX_DEPTH: usize = 16;
/// How often to check whether processes have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long killed processes may take to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The cgroups of another node, in all hierarchies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherNode {
    /// The node's id, in hex.
    pub node: String,
    dirs: BTreeSet<PathBuf>,
}

impl Tree {
    /// All other nodes with cgroups on this host, in whatever cgroup their agents were started.
    pub fn other_nodes(&self) -> Vec<OtherNode> {
        let own: BTreeSet<&PathBuf> = self.trees.values().chain(&self.blkio).collect();
        let mounts: BTreeSet<&PathBuf> = self.roots.values().map(|root| &root.mount).collect();
        let mut found = BTreeMap::new();
        mounts.into_iter().for_each(|mount| find(mount, MAX_DEPTH, &mut found));
        let mut others = Vec::new();
        for (node, mut dirs) in found {
            dirs.retain(|dir| !own.contains(dir));
            if !dirs.is_empty() {
                others.push(OtherNode { node, dirs });
            }
        }
        others
    }
}

fn find(dir: &Path, depth: usize, found: &mut BTreeMap<String, BTreeSet<PathBuf>>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        let name = entry.file_name().to_string_lossy().into_owned();
        match name.strip_prefix(TREE_PREFIX) {
            Some(node) if node.len() == 16 && node.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                found.entry(node.to_string()).or_default().insert(entry.path());
            }
            _ if depth > 0 => find(&entry.path(), depth - 1, found),
            _ => {}
        }
    }
}

impl OtherNode {
    /// The cgroups of the node with this id, in hex. For a process that is not its agent.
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
        let mut pids = BTreeSet::new();
        let bands = |dir: &PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in self.dirs.iter().flat_map(bands) {
            if entry.file_type().is_ok_and(|kind| kind.is_dir())
                && !["shims", "agent"].iter().any(|other| entry.file_name() == *other)
            {
                pids_below(&entry.path(), &mut pids);
            }
        }
        pids
    }

    /// End the node's containers (SIGTERM, after `grace` SIGKILL) and remove its cgroups. Only for a node whose agent
    /// is gone for good.
    pub fn terminate(&self, grace: Duration) -> Result<(), Error> {
        let inits = self.shims().into_iter().flat_map(children);
        for init in inits.filter_map(|pid| Process::from_pid(pid)?.open_pidfd().ok()?) {
            let _ = pidfd::signal(&init, libc::SIGTERM);
        }
        let until = Instant::now() + grace;
        while Instant::now() < until && !self.processes().is_empty() {
            std::thread::sleep(POLL_INTERVAL);
        }
        self.kill(OtherNode::processes)?;
        // Waiters that have not ended yet, and the DNS responder, which outlives its agent.
        self.kill(OtherNode::shims)?;
        self.dirs.iter().try_for_each(|dir| remove_tree(dir))
    }

    /// Kill the processes of this list until it is empty.
    fn kill(&self, list: fn(&OtherNode) -> BTreeSet<i32>) -> Result<(), Error> {
        let until = Instant::now() + KILL_TIMEOUT;
        loop {
            let left = list(self);
            let Some(first) = left.first() else { return Ok(()) };
            if Instant::now() > until {
                let path = self.dirs.first().cloned().unwrap_or_default();
                return Err(Error::Unkillable { path, pids: vec![*first] });
            }
            let held: Vec<_> = left.iter().filter_map(|&pid| Some((pid, pidfd::open(pid).ok()?))).collect();
            // Listed again after the pidfd is open: this excludes another process that has reused the pid.
            let still = list(self);
            for (_, fd) in held.iter().filter(|(pid, _)| still.contains(pid)) {
                let _ = pidfd::signal(fd, libc::SIGKILL);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn pids_below(dir: &Path, pids: &mut BTreeSet<i32>) {
    pids.extend(pids_in(dir));
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            pids_below(&entry.path(), pids);
        }
    }
}

/// Empty if the kernel does not list children: then they are killed after the grace period.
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
