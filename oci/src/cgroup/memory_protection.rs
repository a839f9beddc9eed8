//! Protects production memory from reclaim on cgroup v2. v1 has no equivalent.
//!
//! `memory.low`, which is set to a production run's request, makes the kernel reclaim elsewhere first. Once
//! nothing is left there, the kernel reclaims from production anyway, which then stalls while its programs
//! are paged back in. `memory.min` prevents this: the kernel has to kill instead, and the OOM scores make it
//! pick a preemptible task.
//!
//! A machine that cannot reclaim any page hangs. A run is therefore only protected up to its reservation, and
//! part of the node always stays unprotected.
//!
//! The value must be set on the run and on each ancestor up to the node's tree, because protection is capped
//! by the parent's and is not inherited without a mount option.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::apply::{self, write};
use super::{Band, Error, Hierarchy, Tree, UNIFIED};

/// Memory protected for the agent, and separately for the shims, because production depends on both.
const AGENT_PROTECTED_BYTES: u64 = 64 << 20;
/// At most this many fifths of the node's memory are protected.
const MAX_FIFTHS: u64 = 4;
/// The granularity of the values.
const STEP_BYTES: u64 = 1 << 20;

/// Sets `memory.min` for production.
#[derive(Debug)]
pub struct MemoryProtection {
    tree: PathBuf,
    /// The values in force, by directory.
    now: BTreeMap<PathBuf, u64>,
}

/// Protect a new tree: the agent and the shims by `memory.min`, production by `memory.low`.
pub(super) fn protect_tree(tree: &Path) -> Result<(), Error> {
    for dir in [tree.into(), Band::Monitoring.dir(tree), Band::Production.dir(tree)] {
        apply::set_memory_low(&Hierarchy::V2(dir), None)?;
    }
    let protect =
        |dir: &Path, bytes: u64| apply::write_if_exists(&dir.join("memory.min"), &bytes.to_string());
    protect(tree, 2 * AGENT_PROTECTED_BYTES)?;
    ["shims", "agent"].iter().try_for_each(|name| protect(&tree.join(name), AGENT_PROTECTED_BYTES))
}

impl Tree {
    /// The protection of production; `None` on v1.
    pub fn memory_protection(&self) -> Option<MemoryProtection> {
        let tree = self.hierarchy_tree(UNIFIED).filter(|tree| tree.join("memory.min").exists())?;
        Some(MemoryProtection { tree, now: BTreeMap::new() })
    }
}

impl MemoryProtection {
    /// Protects the given number of bytes for each production run. `capacity` is the memory that the node may
    /// use.
    pub fn set(&mut self, runs: &[(Band, String, u64)], capacity: u64) -> Result<(), Error> {
        let wanted = protected_bytes(&self.tree, runs, capacity);
        self.now.retain(|dir, _| wanted.contains_key(dir));
        for (dir, bytes) in wanted {
            if self.now.get(&dir) == Some(&bytes) {
                continue;
            }
            match write(&dir.join("memory.min"), &bytes.to_string()) {
                // The run has ended.
                Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => continue,
                done => done?,
            }
            self.now.insert(dir, bytes);
        }
        Ok(())
    }
}

/// `memory.min` by directory, rounded down to [`STEP_BYTES`] and scaled so that the sum stays within the maximum
/// share of `capacity`.
fn protected_bytes(tree: &Path, runs: &[(Band, String, u64)], capacity: u64) -> BTreeMap<PathBuf, u64> {
    let most = (capacity / 5 * MAX_FIFTHS).saturating_sub(2 * AGENT_PROTECTED_BYTES);
    let sum = runs.iter().map(|(.., bytes)| bytes).sum::<u64>().max(1);
    let mut protected: BTreeMap<PathBuf, u64> =
        [Band::Monitoring, Band::Production].map(|band| (band.dir(tree), 0)).into();
    let mut all = 2 * AGENT_PROTECTED_BYTES;
    for (band, run, bytes) in runs.iter().filter(|(band, ..)| band.is_prod()) {
        let share = u128::from(*bytes) * u128::from(most.min(sum)) / u128::from(sum);
        let bytes = u64::try_from(share).unwrap_or(0) & !(STEP_BYTES - 1);
        *protected.entry(band.dir(tree)).or_default() += bytes;
        if let Some((group, _)) = run.split_once('/') {
            *protected.entry(band.dir(tree).join(group)).or_default() += bytes;
        }
        protected.insert(band.dir(tree).join(run), bytes);
        all += bytes;
    }
    protected.insert(tree.to_path_buf(), all);
    protected
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn run(band: Band, name: &str, mib: u64) -> (Band, String, u64) {
        (band, name.to_string(), mib * MIB)
    }

    #[test]
    fn no_more_than_four_fifths_of_the_node_are_kept() {
        let tree = Path::new("/t");
        let at = |protected: &BTreeMap<PathBuf, u64>, dir: &str| protected[&tree.join(dir)] / MIB;
        let runs = [
            run(Band::Production, "a", 300),
            run(Band::Production, "b", 100),
            run(Band::Monitoring, "c", 40),
        ];
        let protected = protected_bytes(tree, &runs, 1000 * MIB);
        let seen =
            ["production/a", "production/b", "production", "monitoring"].map(|dir| at(&protected, dir));
        assert_eq!(seen, [300, 100, 400, 40]);
        assert_eq!(protected[tree] / MIB, 440 + 128);
        // Scaled down in proportion.
        let protected = protected_bytes(tree, &runs, 435 * MIB);
        assert_eq!(
            ["production/a", "production/b", "monitoring/c"].map(|dir| at(&protected, dir)),
            [150, 50, 20]
        );
        assert!(protected[tree] <= 435 * MIB / 5 * 4);
        // A node that is too small for its own agent protects nothing else.
        assert_eq!(at(&protected_bytes(tree, &runs, 100 * MIB), "production"), 0);
        assert_eq!(at(&protected_bytes(tree, &[run(Band::Batch, "x", 5)], 1000 * MIB), "production"), 0);
    }

    #[test]
    fn only_changes_are_written_and_exited_runs_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path().to_path_buf();
        for name in ["", "production", "production/a", "monitoring"] {
            fs::create_dir_all(tree.join(name)).unwrap();
            fs::write(tree.join(name).join("memory.min"), "").unwrap();
        }
        let says = |name: &str| fs::read_to_string(tree.join(name).join("memory.min")).unwrap();
        let mut protection = MemoryProtection { tree: tree.clone(), now: BTreeMap::new() };
        let a = run(Band::Production, "a", 3);
        protection.set(&[a.clone(), run(Band::Production, "gone", 5)], 1000 * MIB).unwrap();
        assert_eq!(
            (says("production/a"), says("production")),
            ((3 * MIB).to_string(), (8 * MIB).to_string())
        );
        fs::write(tree.join("production/a/memory.min"), "").unwrap();
        protection.set(std::slice::from_ref(&a), 1000 * MIB).unwrap();
        assert_eq!((says("production/a").as_str(), says("production")), ("", (3 * MIB).to_string()));
    }
}
