//! A subtree in every cgroup hierarchy of this machine, v1 or v2. An agent takes the cgroup that it was started in as
//! its root, so everything that it starts is inside the subtree and can be limited, counted and killed here.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{Error, Result, wait};

/// Where the hierarchies are mounted.
const MOUNTINFO: &str = "/proc/self/mountinfo";
/// How long killed processes may take to end on a busy machine.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// A process that waits for a frozen FUSE server never freezes. It cannot return to user space either, so it is safe
/// to stop waiting for it.
const FREEZE_TIMEOUT: Duration = Duration::from_millis(200);
/// The kernel's default period for CPU quotas, in microseconds.
const PERIOD_US: u64 = 100_000;

/// One directory in each hierarchy.
#[derive(Clone, Debug)]
pub struct Cgroups {
    roots: Vec<PathBuf>,
}

impl Cgroups {
    /// Creates `name` at the top of every hierarchy, or opens the existing one.
    pub(crate) fn create(name: &str) -> Result<Self> {
        Self { roots: mounts()? }.child(name)
    }

    /// Finds `name` at the top of every hierarchy that has it.
    pub(crate) fn find(name: &str) -> Result<Self> {
        Ok(Self { roots: mounts()? }.existing_child(name))
    }

    /// Creates `name` as a child in every hierarchy, or opens the existing one.
    pub(crate) fn child(&self, name: &str) -> Result<Self> {
        let mut made = Self { roots: Vec::new() };
        for parent in &self.roots {
            // systemd enables these controllers on v2; without systemd they may still be disabled. v1 has no such file.
            let _ = fs::write(parent.join("cgroup.subtree_control"), "+cpu +memory +pids");
            let root = parent.join(name);
            match fs::create_dir(&root) {
                Err(why) if why.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(Error::file("create", &root)(why));
                }
                _ => made.roots.push(root.clone()),
            }
            // A new v1 cpuset has no CPUs and no memory nodes, and accepts no process until it has both.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                let from = parent.join(file);
                let to = root.join(file);
                if from.exists() && fs::read_to_string(&to).is_ok_and(|now| now.trim().is_empty()) {
                    fs::copy(&from, &to).map_err(Error::file("copy", &from))?;
                }
            }
        }
        Ok(made)
    }

    /// The existing children called `name`.
    pub(crate) fn existing_child(&self, name: &str) -> Self {
        Self { roots: self.roots.iter().map(|root| root.join(name)).filter(|root| root.is_dir()).collect() }
    }

    /// The directory in the hierarchy that has the CPU controller but not the memory controller, as on cgroup v1.
    pub(crate) fn cpu_only_hierarchy(&self) -> Result<PathBuf> {
        let mut alone = self.roots.iter().filter(|root| root.join("cpu.idle").exists());
        let alone = alone.find(|root| root.join("cpu.shares").exists());
        alone
            .cloned()
            .ok_or_else(|| Error::Missing("there is no cgroup v1 CPU hierarchy with `cpu.idle`".to_owned()))
    }

    /// Whether the subtree exists in any hierarchy.
    pub(crate) fn exists(&self) -> bool {
        !self.roots.is_empty()
    }

    /// Removes the directories that are empty.
    pub(crate) fn remove_if_empty(&self) {
        self.roots.iter().for_each(|root| drop(fs::remove_dir(root)));
    }

    /// Limits what all processes in the subtree use together: thousandths of a CPU, and bytes of memory
    /// without swap.
    ///
    /// # Errors
    /// Fails if the kernel refuses the limit or the controller is missing.
    pub fn limit(&self, cpu_milli: u64, memory_bytes: u64) -> Result<()> {
        let quota = cpu_milli * PERIOD_US / 1000;
        let mut cpu = false;
        let mut memory = false;
        for root in &self.roots {
            cpu |= write_if_there(&root.join("cpu.cfs_quota_us"), &quota.to_string())?;
            cpu |= write_if_there(&root.join("cpu.max"), &format!("{quota} {PERIOD_US}"))?;
            for file in ["memory.limit_in_bytes", "memory.max"] {
                memory |= write_if_there(&root.join(file), &memory_bytes.to_string())?;
            }
            write_if_there(&root.join("memory.memsw.limit_in_bytes"), &memory_bytes.to_string())?;
            write_if_there(&root.join("memory.swap.max"), "0")?;
        }
        match (cpu, memory) {
            (true, true) => Ok(()),
            (false, _) => Err(no_controller("cpu")),
            (true, false) => Err(no_controller("memory")),
        }
    }

    /// Sets the CPU weight of the whole subtree to that of `processes` single processes; it matters when CPUs
    /// are contended.
    ///
    /// # Errors
    /// Fails if the kernel refuses the weight.
    pub fn set_cpu_weight(&self, processes: u64) -> Result<()> {
        for root in &self.roots {
            // The default weight: a single process has it, and so has a cgroup of any size.
            write_if_there(&root.join("cpu.shares"), &(1024 * processes).to_string())?;
            write_if_there(&root.join("cpu.weight"), &(100 * processes).to_string())?;
        }
        Ok(())
    }

    /// The open `cgroup.procs` files; a process joins the cgroups by writing `0` to each.
    pub(crate) fn open_procs(&self) -> Result<Vec<File>> {
        let open = |root: &PathBuf| {
            let procs = root.join("cgroup.procs");
            File::options().write(true).open(&procs).map_err(Error::file("open", &procs))
        };
        self.roots.iter().map(open).collect()
    }

    /// A command that runs `program` in these cgroups.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut shell = Command::new("/bin/sh");
        let script = r#"program=$1; shift
            while [ "$1" != -- ]; do echo $$ > "$1/cgroup.procs" || exit 125; shift; done
            shift; exec "$program" "$@""#;
        shell.arg("-c").arg(script).arg("sh").arg(program).args(&self.roots).arg("--");
        shell
    }

    /// All cgroups in the subtree except the roots.
    pub fn descendants(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for root in &self.roots {
            walk(root, &mut found);
        }
        found.sort();
        found
    }

    /// All processes in the subtree.
    pub fn processes(&self) -> Vec<i32> {
        processes_in(self.descendants().into_iter().chain(self.roots.clone()))
    }

    /// Kills all processes in the subtree and waits until they are gone. They are killed simultaneously where the
    /// kernel can do that (`cgroup.kill` on v2, the freezer on v1), so that no process reacts to the death of another.
    pub(crate) fn kill(&self) -> Result<()> {
        let at_once = self.roots.iter().any(|root| fs::write(root.join("cgroup.kill"), "1").is_ok());
        let freezers: Vec<PathBuf> = self
            .roots
            .iter()
            .map(|root| root.join("freezer.state"))
            .filter(|file| !at_once && file.exists())
            .collect();
        let until = Instant::now() + KILL_TIMEOUT;
        for state in &freezers {
            fs::write(state, "FROZEN").map_err(Error::file("write", state))?;
            let is_frozen = || fs::read_to_string(state).is_ok_and(|now| now.trim() == "FROZEN");
            wait::within(FREEZE_TIMEOUT, wait::KERNEL_POLL_INTERVAL, is_frozen);
        }
        let mut left = self.processes();
        while !left.is_empty() {
            if Instant::now() > until {
                return Err(Error::Missing(format!(
                    "processes do not end after SIGKILL: {left:?}; they are blocked in the kernel (see /proc/PID/stack)"
                )));
            }
            for pid in left {
                // The process may have exited already. The loop checks again for survivors.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            // Frozen processes handle SIGKILL only after they are thawed.
            for state in &freezers {
                fs::write(state, "THAWED").map_err(Error::file("write", state))?;
            }
            sleep(Duration::from_millis(1));
            left = self.processes();
        }
        Ok(())
    }

    /// Kills all processes in the subtree and removes its directories.
    ///
    /// # Errors
    /// Fails if a process does not end or a directory cannot be removed.
    pub(crate) fn kill_and_remove(&self) -> Result<()> {
        self.kill()?;
        let until = Instant::now() + KILL_TIMEOUT;
        // Parents sort before their children, but children must be removed first.
        for directory in self.descendants().iter().rev().chain(&self.roots) {
            // A process can still occupy its cgroup for a moment after it has disappeared from `cgroup.procs`.
            while let Err(why) = fs::remove_dir(directory) {
                if why.kind() == io::ErrorKind::NotFound {
                    break;
                }
                if why.raw_os_error() != Some(libc::EBUSY) || Instant::now() > until {
                    return Err(Error::file("remove", directory)(why));
                }
                sleep(Duration::from_millis(1));
            }
        }
        Ok(())
    }
}

/// The processes that are directly in these cgroups, sorted.
pub fn processes_in(directories: impl Iterator<Item = PathBuf>) -> Vec<i32> {
    let lists: String =
        directories.filter_map(|it| fs::read_to_string(it.join("cgroup.procs")).ok()).collect();
    // The kernel shows 0 for a process outside of our PID namespace.
    let pids = lists.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0);
    BTreeSet::from_iter(pids).into_iter().collect()
}

fn mounts() -> Result<Vec<PathBuf>> {
    let mounts = fs::read_to_string(MOUNTINFO).map_err(Error::file("read", MOUNTINFO))?;
    Ok(mounts.lines().filter_map(cgroup_mount).collect())
}

/// The mount point of a cgroup hierarchy, from a line of mountinfo (proc_pid_mountinfo(5)).
fn cgroup_mount(line: &str) -> Option<PathBuf> {
    let (place, kind) = line.split_once(" - ")?;
    matches!(kind.split(' ').next(), Some("cgroup" | "cgroup2")).then_some(())?;
    place.split(' ').nth(4).map(PathBuf::from)
}

/// Writes the file if it exists; returns whether it does.
fn write_if_there(file: &Path, text: &str) -> Result<bool> {
    if !file.exists() {
        return Ok(false);
    }
    fs::write(file, text).map_err(Error::file("write", file)).map(|()| true)
}

fn no_controller(name: &str) -> Error {
    Error::Missing(format!(
        "the cgroup controller `{name}` is not available: mount it, or boot without `cgroup_disable`"
    ))
}

fn walk(directory: &Path, found: &mut Vec<PathBuf>) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        found.push(entry.path());
        walk(&entry.path(), found);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn finds_the_hierarchies() {
        let v1 = "33 28 0:27 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory";
        let v2 = "42 28 0:36 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";
        assert_eq!(cgroup_mount(v1), Some(PathBuf::from("/sys/fs/cgroup/memory")));
        assert_eq!(cgroup_mount(v2), Some(PathBuf::from("/sys/fs/cgroup")));
        assert_eq!(cgroup_mount("28 1 0:25 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755"), None);
    }

    #[testing::needs(root)]
    #[test]
    fn processes_are_listed_and_killed() {
        let name = format!("covey-test-{}", std::process::id());
        let cgroups = Cgroups::create(&name).unwrap();
        fs::create_dir(cgroups.roots[0].join("below")).unwrap();
        let mut child = cgroups.command(Path::new("/bin/sleep")).arg("1000").spawn().unwrap();
        // The shell executes `sleep` only after it has joined all cgroups.
        while fs::read_to_string(format!("/proc/{}/comm", child.id())).unwrap() != "sleep\n" {
            std::thread::yield_now();
        }
        assert_eq!(cgroups.processes(), [child.id().cast_signed()]);
        assert_eq!(cgroups.descendants().len(), 1);
        let waiter = std::thread::spawn(move || child.wait());
        cgroups.kill_and_remove().unwrap();
        waiter.join().unwrap().unwrap();
        assert!(cgroups.roots.iter().all(|root| !root.exists()));
    }
}
