//! CPU priority of production tasks over batch and free tasks of all hosts. On a real host the kernel runs preemptible
//! tasks only when nothing else wants the CPU. The hosts of a lab share one kernel, which treats their cgroups as
//! equals, so the batch tasks of one host would delay the services of another by a time slice each, many times longer
//! than a short request takes. Therefore the `spare` cgroups of all hosts are moved into one idle cgroup of the lab.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Error, Lab, Result, host};
use crate::error::output_of;

/// The cgroup of preemptible tasks, in a node's tree and in the lab's cgroup.
const SPARE: &str = "spare";
/// The `spare` cgroup itself, and the cgroups that a node creates in it.
const BANDS: [&str; 3] = ["", "batch", "free"];
/// Prefix of the name of a node's tree, in the cgroup of its agent.
const NODE_PREFIX: &str = "covey-";
/// The files that set a cgroup's CPU priority relative to its siblings; an idle cgroup has no shares.
const PRIORITY_FILES: [&str; 2] = ["cpu.idle", "cpu.shares"];

impl Lab {
    /// Makes the kernel run preemptible tasks of any host only when no other task of any host wants the CPU.
    /// All agents must have been started. Nodes use their cgroups as before: the `spare` cgroup in the CPU
    /// hierarchy is mounted from another place, where the host's own CPU limit does not apply to it.
    ///
    /// # Errors
    /// Fails if a host is powered off or has no node, or this machine has no cgroup v1 CPU hierarchy.
    pub fn production_first(&self) -> Result<()> {
        self.share_spare_cgroups().map_err(Error::context("set the CPU priority of all hosts"))
    }

    fn share_spare_cgroups(&self) -> Result<()> {
        let cpu = self.cgroups()?.cpu_only_hierarchy()?;
        let all = cpu.join(SPARE);
        fs::create_dir_all(&all).map_err(Error::file("create", &all))?;
        write(&all.join(PRIORITY_FILES[0]), "1")?;
        let state = self.state()?;
        self.hosts()?.iter().try_for_each(|name| {
            let mut mount = self.running_host(&state, name)?.namespaces.command("mount", None)?;
            let own = spare_cgroup(&cpu.join(name))?;
            let shared = all.join(name);
            mirror(&own, &shared)?;
            output_of(mount.arg("--bind").args([&shared, &own])).map(drop)
        })
    }
}

/// The `spare` cgroup of the node on a host.
fn spare_cgroup(host: &Path) -> Result<PathBuf> {
    let agent = host.join(host::AGENT_CGROUP);
    let entries = fs::read_dir(&agent).map_err(Error::file("read", &agent))?.flatten();
    let mut trees = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(NODE_PREFIX));
    let tree = trees.next().map(|tree| tree.path().join(SPARE)).filter(|spare| spare.is_dir());
    tree.ok_or_else(|| Error::Missing(format!("there is no cgroup tree of a node in {}", agent.display())))
}

/// Creates the same cgroups with the same priorities in another directory.
fn mirror(from: &Path, to: &Path) -> Result<()> {
    for (from, to) in BANDS.map(|band| (from.join(band), to.join(band))) {
        fs::create_dir_all(&to).map_err(Error::file("create", &to))?;
        for file in PRIORITY_FILES {
            let rank = fs::read_to_string(from.join(file)).map_err(Error::file("read", &from))?;
            if rank.trim() != "0" {
                write(&to.join(file), rank.trim())?;
                break;
            }
        }
    }
    Ok(())
}

fn write(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).map_err(Error::file("write", file))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn mirrored_cgroups_have_the_same_priorities() {
        let dir = tempfile::tempdir().unwrap();
        let host = dir.path().join("h1");
        let to = dir.path().join("spare/h1");
        let from = host.join("agent/covey-1/spare");
        for (band, idle, shares) in [("", "1\n", "3\n"), ("batch", "0\n", "1024\n"), ("free", "0\n", "10\n")]
        {
            fs::create_dir_all(from.join(band)).unwrap();
            fs::write(from.join(band).join("cpu.idle"), idle).unwrap();
            fs::write(from.join(band).join("cpu.shares"), shares).unwrap();
        }
        assert_eq!(spare_cgroup(&host).unwrap(), from);
        mirror(&from, &to).unwrap();
        let now = |file: &str| fs::read_to_string(to.join(file)).ok();
        assert_eq!([now("cpu.idle"), now("cpu.shares")], [Some("1".to_owned()), None]);
        assert_eq!([now("free/cpu.idle"), now("free/cpu.shares")], [None, Some("10".to_owned())]);
        assert!(spare_cgroup(&dir.path().join("h2")).is_err(), "a host without a node has none");
    }
}
