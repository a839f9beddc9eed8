//! Keeps the writable layer of each task's latest ended run for a while, so that `covey task cp` can read it. A layer
//! that is *kept* is also meant for the task's next run, and is exempt from all limits while the node's core needs it.
//!
//! ```text
//! DIR/left/RUN/upper: the writable layer; a tenant's stays in their pool, and `layer` links to it
//! DIR/left/RUN/bundle.json: the layers below it, and its user IDs
//! DIR/left/RUN/tenant: the name of the owner, if that is a tenant
//! DIR/left/RUN/kept: exists if the layer is kept
//! DIR/left/RUN/rootfs: where all layers are mounted for reading
//! ```

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use agent_core::{event::RunId, fair};
use agent_member::{
    dir::{DirError, io_error},
    handles::node_handle::NodeHandle,
};
use host::{lanes::PerKey, private_files, sync::locked, ticks::tick};
use model::ids::TaskKey;
use oci::{
    bundle::{Bundle, BundleConfig, bundles_in},
    container,
    storage::quota::project::retire,
};
use sys::os::if_found;
use tokio::task::spawn_blocking;

use crate::storage::logs;

/// The maximum number of runs whose files are kept on a node.
const MAX_RUNS: usize = 20;
/// The file in the bundle of a tenant's run that contains the owner's name.
pub(crate) const TENANT: &str = "tenant";
/// The file that marks the layer of a bundle as kept.
const KEPT: &str = "kept";
/// How often the node looks for kept layers that no task needs any more.
const RELEASE_INTERVAL: Duration = Duration::from_secs(10);

/// Whether the layer of a bundle is meant for the task's next run.
pub(crate) fn is_kept(bundle: &Bundle) -> bool {
    bundle.dir().join(KEPT).exists()
}

/// Adds or removes the mark. A failure must not hold up the run's removal: the next run then gets fresh files.
pub(crate) fn set_kept(bundle: &Bundle, is_kept: bool) {
    let mark = bundle.dir().join(KEPT);
    let changed = if is_kept { fs::write(&mark, "") } else { fs::remove_file(&mark) };
    if let Err(error) = if_found(changed) {
        tracing::warn!("cannot change {}: {error}", mark.display());
    }
}

/// Access to the directory with the retained files.
#[derive(Debug, Clone)]
pub struct RetainedFiles {
    root: PathBuf,
    /// Held while a run's files are deleted: runs that end at the same time would delete the same files.
    deleting: Arc<PerKey<Mutex<()>>>,
    /// Held while a layer moves between a bundle and this directory, so that a search finds it in one of them.
    moving: Arc<Mutex<()>>,
}

impl RetainedFiles {
    /// Creates a handle for the files below `root`, which is created when needed.
    pub fn new(root: PathBuf) -> RetainedFiles {
        RetainedFiles { root, deleting: Arc::default(), moving: Arc::default() }
    }

    /// Retains the files of a run that has started, and deletes those beyond the limits.
    pub fn retain(&self, run: RunId, bundle: &Bundle) -> Result<(), DirError> {
        let upper = bundle.upper();
        // Keep even a run that wrote nothing, because `covey task cp` can still read its image's files.
        let has_started = || bundle.state().is_ok_and(|state| state.is_some());
        if !fs::read_dir(&upper).is_ok_and(|mut entries| entries.next().is_some() || has_started()) {
            return Ok(());
        }
        let dir = self.root.join(run.to_string());
        let aside = || {
            container::delete_tree(&dir)?;
            private_files::create_directory(&dir)?;
            fs::copy(bundle.dir().join("bundle.json"), dir.join("bundle.json"))?;
            if_found(fs::copy(bundle.dir().join(TENANT), dir.join(TENANT)))?;
            if_found(fs::copy(bundle.dir().join(KEPT), dir.join(KEPT)))?;
            let _moving = locked(&self.moving);
            // Move the layer last, because its presence marks the entry as complete.
            match bundle.layer_link().is_symlink() {
                true => fs::rename(bundle.layer_link(), Bundle::at(&dir).layer_link()),
                false => fs::rename(&upper, Bundle::at(&dir).upper()),
            }
        };
        aside().map_err(io_error("move the files in", &upper))?;
        let mut runs = self.runs()?;
        runs.sort_by_key(|(_, ended)| std::cmp::Reverse(*ended));
        let mut kept: Vec<RunId> = runs.into_iter().map(|(run, _)| run).collect();
        kept.retain(|old| !self.is_kept(*old) || old.copy() == run.copy() && *old != run);
        let mut over: Vec<RunId> = kept.extract_if(.., |old| old.key == run.key && *old != run).collect();
        let tenant = |run: &RunId| fs::read(self.root.join(run.to_string()).join(TENANT)).ok();
        over.extend(fair::remove_excess(&mut kept, MAX_RUNS, tenant));
        over.into_iter().try_for_each(|old| self.delete(old))
    }

    /// Deletes the files of runs that ended longer ago than `after`.
    pub fn delete_older_than(&self, after: Duration) -> Result<(), DirError> {
        logs::older_than(self.runs()?, after)
            .filter(|old| !self.is_kept(*old))
            .try_for_each(|old| self.delete(old))
    }

    /// Whether the files of an ended run are here, and are meant for the task's next run.
    pub(crate) fn is_kept(&self, run: RunId) -> bool {
        self.bundle(run).is_some_and(|bundle| is_kept(&bundle))
    }

    fn kept_runs(&self) -> Vec<RunId> {
        let runs = self.runs().unwrap_or_default().into_iter().map(|(run, _)| run);
        runs.filter(|run| self.is_kept(*run)).collect()
    }

    /// Finds the earlier run whose kept layer suits `next`, and gives `config` the quota project of that layer's files.
    pub(crate) fn kept_for(&self, next: RunId, config: &mut BundleConfig, is_pooled: bool) -> Option<RunId> {
        let run = self.kept_runs().into_iter().filter(|run| run.copy() == next.copy()).max()?;
        let bundle = self.bundle(run)?;
        let earlier = bundle.config().ok()?;
        let is_suitable = earlier.idmap == config.idmap
            && earlier.project.is_some() == config.project.is_some()
            && bundle.layer_link().is_symlink() == is_pooled;
        if !is_suitable {
            return None;
        }
        config.project = earlier.project;
        Some(run)
    }

    /// Moves the kept layer of `run` into a new bundle. Returns false if the layer is gone.
    pub(crate) fn hand_over(&self, run: RunId, next: &Bundle) -> io::Result<bool> {
        let moving = locked(&self.moving);
        let Some(earlier) = self.bundle(run).filter(is_kept) else { return Ok(false) };
        // If the start fails, the layer is kept again.
        set_kept(next, true);
        fs::remove_dir(next.upper())?;
        // A tenant's layer stays where it is, because a directory with a project of its own cannot be renamed.
        match earlier.layer_link().is_symlink() {
            true => fs::rename(earlier.layer_link(), next.layer_link())?,
            false => fs::rename(earlier.upper(), next.upper())?,
        }
        drop(moving);
        self.delete(run).map_err(io::Error::other)?;
        Ok(true)
    }

    /// Returns whether a layer in a pool may be deleted, because no run links to it. If `is_urgent`, the links of
    /// ended runs are removed.
    pub(crate) fn give_up_layer(&self, layer: &Path, bundles: &Path, is_urgent: bool) -> io::Result<bool> {
        let _moving = locked(&self.moving);
        if let Some(ended) = bundles_in(&self.root).find(|bundle| bundle.layer() == layer) {
            if is_urgent {
                if_found(fs::remove_file(ended.layer_link()))?;
            }
            return Ok(is_urgent);
        }
        // A listing that fails must not make the layer of a running container look unused.
        for entry in fs::read_dir(bundles)? {
            if Bundle::at(entry?.path()).layer() == layer {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes a kept layer subject to the limits, like that of any other ended run.
    fn release(&self, run: RunId) {
        let _moving = locked(&self.moving);
        let Some(bundle) = self.bundle(run) else { return };
        set_kept(&bundle, false);
        if let Err(error) = retire(&bundle.layer()) {
            tracing::warn!("{run}: cannot return its unused disk space to its pool: {error}");
        }
    }

    /// Releases the kept layers that no task needs any more. Runs for the lifetime of the agent.
    pub(crate) async fn release_unneeded(self, node: NodeHandle) {
        loop {
            tick(RELEASE_INTERVAL).await;
            // List the layers first. The core decides before a layer is marked, so a needed one is never released.
            let files = self.clone();
            let mut runs = spawn_blocking(move || files.kept_runs()).await.unwrap_or_default();
            if runs.is_empty() {
                continue;
            }
            let Some(needed) = node.read(|core| core.copies_with_kept_files()).await else { return };
            runs.retain(|run| !needed.contains(&run.copy()));
            let files = self.clone();
            // The next round repeats one that was interrupted.
            drop(spawn_blocking(move || runs.into_iter().for_each(|run| files.release(run))).await);
        }
    }

    /// The newest run of a task with retained files.
    pub fn newest(&self, task: TaskKey) -> Option<RunId> {
        let runs = self.runs().unwrap_or_default().into_iter().map(|(run, _)| run);
        runs.filter(|run| run.key == task && self.bundle(*run).is_some()).max()
    }

    /// The retained files of a run, as a bundle without a container.
    pub fn bundle(&self, run: RunId) -> Option<Bundle> {
        let bundle = Bundle::at(self.root.join(run.to_string()));
        bundle.upper().is_dir().then_some(bundle)
    }

    fn runs(&self) -> Result<Vec<(RunId, SystemTime)>, DirError> {
        logs::list_runs(&self.root).map_err(io_error("list the files in", &self.root))
    }

    /// A tenant's layer only loses its link here. The maintenance of their pool then deletes it, so that no other
    /// owner waits for that.
    pub(crate) fn delete(&self, run: RunId) -> Result<(), DirError> {
        let dir = self.root.join(run.to_string());
        let lock = self.deleting.get(&run.to_string(), Mutex::default);
        let _alone = locked(&lock);
        container::delete_tree(&dir).map_err(io_error("delete the files in", &dir))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::thread;

    use super::*;

    #[test]
    fn the_newest_of_a_task_is_kept_and_all_are_bounded() {
        let temp = tempfile::tempdir().unwrap();
        let left = RetainedFiles::new(temp.path().join("left"));
        let run = |task: &str, number: u32| format!("{task}-1.2.3-{number}").parse::<RunId>().unwrap();
        let ended = |run: RunId, wrote: bool| {
            let bundle = Bundle::at(temp.path().join("bundle"));
            fs::create_dir_all(bundle.upper()).unwrap();
            fs::write(bundle.dir().join("bundle.json"), "{}").unwrap();
            if wrote {
                fs::write(bundle.upper().join("file"), run.to_string()).unwrap();
            }
            left.retain(run, &bundle).unwrap();
            fs::remove_dir_all(bundle.dir()).unwrap();
        };
        let task = "1.7.0".parse().unwrap();
        assert_eq!(left.newest(task), None);
        ended(run("1.7.0", 0), true);
        ended(run("1.7.0", 1), true);
        ended(run("1.7.0", 2), false);
        assert_eq!(left.newest(task), Some(run("1.7.0", 1)));
        assert_eq!(left.bundle(run("1.7.0", 0)).map(|bundle| bundle.upper()), None);
        let kept = left.bundle(run("1.7.0", 1)).unwrap();
        assert_eq!(fs::read_to_string(kept.upper().join("file")).unwrap(), "1.7.0-1.2.3-1");
        for index in 0..MAX_RUNS + 3 {
            ended(run(&format!("1.8.{index}"), 0), true);
        }
        // Runs that end at the same time delete the same files.
        for number in 0..20 {
            let old = run("1.7.0", number);
            let files = left.root.join(old.to_string()).join("upper");
            (0..50).for_each(|file| fs::create_dir_all(files.join(file.to_string())).unwrap());
            thread::scope(|scope| {
                for _ in 0..8 {
                    scope.spawn(|| left.delete(old).unwrap());
                }
            });
        }
        assert_eq!(left.runs().unwrap().len(), MAX_RUNS);
        left.delete_older_than(Duration::from_secs(3600)).unwrap();
        assert_eq!(left.runs().unwrap().len(), MAX_RUNS);
        left.delete_older_than(Duration::ZERO).unwrap();
        assert_eq!(left.runs().unwrap().len(), 0);
    }

    #[test]
    fn a_tenants_layer_is_left_to_the_maintenance_of_their_pool() {
        let temp = tempfile::tempdir().unwrap();
        let left = RetainedFiles::new(temp.path().join("left"));
        let bundle = Bundle::at(temp.path().join("bundle"));
        fs::create_dir_all(bundle.upper()).unwrap();
        fs::write(bundle.dir().join("bundle.json"), "{}").unwrap();
        bundle.place_layer(&temp.path().join("pool/layer"), || ()).unwrap();
        assert_eq!(bundle.layer_parent(), temp.path().join("pool"));
        let file = bundle.upper().join("file");
        fs::write(&file, "").unwrap();
        let run: RunId = "1.7.0-1.2.3-0".parse().unwrap();
        left.retain(run, &bundle).unwrap();
        assert!(left.bundle(run).is_some());
        left.delete(run).unwrap();
        assert!(left.bundle(run).is_none());
        assert!(file.exists());
    }

    #[test]
    fn a_kept_layer_is_exempt_from_the_limits_until_it_is_released() {
        let temp = tempfile::tempdir().unwrap();
        let left = RetainedFiles::new(temp.path().join("left"));
        let runs: [RunId; 2] = ["1.7.0-1.2.3-0", "1.7.0-1.2.3-1"].map(|run| run.parse().unwrap());
        let bundles = runs.map(|run| Bundle::at(temp.path().join(run.to_string())));
        for bundle in &bundles {
            fs::create_dir_all(bundle.upper()).unwrap();
            fs::write(bundle.dir().join("bundle.json"), "{}").unwrap();
        }
        fs::write(bundles[0].upper().join("once"), "").unwrap();
        set_kept(&bundles[0], true);
        left.retain(runs[0], &bundles[0]).unwrap();
        left.delete_older_than(Duration::ZERO).unwrap();
        assert!(left.hand_over(runs[0], &bundles[1]).unwrap());
        assert!(bundles[1].upper().join("once").exists());
        left.retain(runs[1], &bundles[1]).unwrap();
        assert_eq!(left.kept_runs(), [runs[1]]);
        left.release(runs[1]);
        left.delete_older_than(Duration::ZERO).unwrap();
        assert_eq!(left.runs().unwrap().len(), 0);
    }

    #[test]
    fn a_tenant_pushes_out_only_their_own_files() {
        let temp = tempfile::tempdir().unwrap();
        let left = RetainedFiles::new(temp.path().join("left"));
        for index in 0..2 * MAX_RUNS {
            let bundle = Bundle::at(temp.path().join("bundle"));
            fs::create_dir_all(bundle.upper().join("written")).unwrap();
            fs::write(bundle.dir().join("bundle.json"), "{}").unwrap();
            fs::write(bundle.dir().join(TENANT), if index == 0 { "bob" } else { "ann" }).unwrap();
            left.retain(format!("1.7.{index}-1.2.3-0").parse().unwrap(), &bundle).unwrap();
        }
        assert_eq!(left.runs().unwrap().len(), MAX_RUNS);
        assert!(left.newest("1.7.0".parse().unwrap()).is_some());
    }
}
