//! Groups of runs that share a CPU quota: `BAND/group-NAME/RUN`. A run in a group has a weight and no quota of its own, so it can use
//! what the others leave. All other limits are still its own. A group exists while it has runs.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Band, Error, Placement, Tree, UNIFIED, apply, tree::enable_controllers};

const PREFIX: &str = "group-";

pub(super) fn subdirectories(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    dirs.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

/// The names of the runs in a band's directory, in groups or not.
pub(super) fn runs_in(band: &Path) -> Vec<String> {
    let (groups, runs): (Vec<_>, _) = subdirectories(band).partition(|(name, _)| name.starts_with(PREFIX));
    groups.iter().flat_map(|(_, dir)| subdirectories(dir)).chain(runs).map(|(run, _)| run).collect()
}

impl Tree {
    /// Reads the groups that an earlier agent has left, and removes the empty ones.
    pub(super) fn find_groups(&self) {
        let dirs = self.band_dirs().into_iter().flat_map(|(_, dir)| subdirectories(&dir));
        for (group, dir) in dirs.filter(|(name, _)| name.starts_with(PREFIX)) {
            self.groups.lock().extend(subdirectories(&dir).map(|(run, _)| (run, group.clone())));
            // This fails for groups that still have runs, which must stay.
            let _ = fs::remove_dir(dir);
        }
    }

    /// The path of a run below its band.
    pub fn path_of(&self, run: &str) -> String {
        // Groups do not nest. Skipping the lookup also avoids a deadlock, because `leave_group` holds the
        // lock while it resolves a group's path.
        let group = (!run.starts_with(PREFIX)).then(|| self.groups.lock().get(run).cloned());
        group.flatten().map_or_else(|| run.into(), |group| format!("{group}/{run}"))
    }

    /// Assigns the run to a group for all future placements. No cgroup is created yet.
    pub fn join_group(&self, run: &str, group: &str) {
        self.groups.lock().insert(run.into(), format!("{PREFIX}{group}"));
    }

    /// Forgets a run that was removed. Removes its group, if it was the last one there.
    pub fn leave_group(&self, run: &str) -> Result<(), Error> {
        let mut groups = self.groups.lock();
        if let Some(group) = groups.get(run)
            && groups.values().filter(|other| *other == group).count() == 1
        {
            self.remove(group)?;
        }
        groups.remove(run);
        Ok(())
    }

    /// Sets the quota of a group, in thousandths of a CPU. Nothing happens if the group does not exist.
    pub fn limit_group(&self, band: Band, group: &str, cpu_milli: u64) -> Result<(), Error> {
        let group = self.placement(band, &format!("{PREFIX}{group}"));
        if !group.exists() {
            return Ok(());
        }
        if let Some(path) = group.dir(UNIFIED) {
            enable_controllers(&path).map_err(Error::io("enable controllers in", &path))?;
        }
        // The protection of a run is limited by that of its parent.
        if let Some(memory) = group.controller_dir("memory").filter(|_| band.is_prod()) {
            apply::set_memory_low(&memory, None)?;
        }
        let Some(cpu) = group.controller_dir("cpu") else { return Ok(()) };
        apply::set_cpu_priority(&cpu, Some(cpu_milli), false)?;
        apply::set_cpu_quota(&cpu, Some(cpu_milli)).or_else(|_| {
            // v1 refuses a quota below that of a child, which has one if it was throttled.
            for (_, run) in group.dirs().iter().flat_map(|dir| subdirectories(dir)) {
                // If a child keeps its quota, the retry below reports the error.
                let _ = apply::write(&run.join("cpu.cfs_quota_us"), "-1");
            }
            apply::set_cpu_quota(&cpu, Some(cpu_milli))
        })
    }
}

impl Placement {
    pub(super) fn is_in_group(&self) -> bool {
        self.run.contains('/')
    }
}
