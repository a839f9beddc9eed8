//! Reuses the directories of removed runs.
//!
//! Creating files is slow on some file systems after many deletions: ext4 without a journal searches all inodes that
//! were freed in the last half minute, for each new one. A run needs ten inodes, and a busy node starts many runs per
//! second. So most of a bundle is reused: its directory, its documents and overlayfs's work directory, but never what
//! a container could write to.
//!
//! Pooled directories are kept apart from the runs. An interrupted operation therefore never leaves an incomplete
//! run, and the next agent deletes the whole pool.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use oci_spec::runtime::Spec;
use parking_lot::Mutex;

use crate::bundle::{self, Bundle, BundleConfig};
use crate::delete_tree;

/// More than are started or removed at the same time. Each takes some tens of kilobytes of disk.
const MAX_POOLED: usize = 16;

/// A directory of reusable bundle directories.
#[derive(Debug)]
pub struct BundlePool {
    root: PathBuf,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    /// Directories that are ready for reuse.
    ready: Vec<PathBuf>,
    /// The name of the next directory.
    next: u64,
}

impl BundlePool {
    /// An empty pool in `root`, which must be on the file system of the bundles. Deletes the pool of an earlier
    /// agent.
    pub fn open(root: PathBuf) -> io::Result<BundlePool> {
        delete_tree::delete(&root)?;
        fs::DirBuilder::new().mode(0o700).create(&root)?;
        Ok(BundlePool { root, state: Mutex::default() })
    }

    /// As [`Bundle::create`], with a reused directory if there is one.
    pub fn create(&self, dir: PathBuf, config: &BundleConfig, spec: &Spec) -> Result<Bundle, bundle::Error> {
        let ready = self.state.lock().ready.pop();
        if let Some(used) = ready {
            let bundle = Bundle::at(&used);
            let made = bundle.write_documents(config, spec).is_ok() && !dir.exists();
            if made && fs::rename(&used, &dir).is_ok() {
                return Ok(Bundle::at(dir));
            }
            // Discard it; a new directory may work.
            let _ = delete_tree::delete(&used);
        }
        Bundle::create(dir, config, spec)
    }

    /// Take over the directory of a run that was stopped, or delete it if the pool is full.
    pub(super) fn recycle(&self, bundle: &Bundle) -> io::Result<()> {
        let place = {
            let mut shelf = self.state.lock();
            shelf.next += 1;
            (shelf.ready.len() < MAX_POOLED).then(|| self.root.join(shelf.next.to_string()))
        };
        match place {
            Some(place) if fs::rename(bundle.dir(), &place).is_ok() => match reset(&place) {
                Ok(()) => self.state.lock().ready.push(place),
                Err(_) => delete_tree::delete(&place)?,
            },
            // The directory may have been removed before.
            _ => delete_tree::delete(bundle.dir())?,
        }
        Ok(())
    }
}

/// Delete everything but documents that will be overwritten before they are read.
fn reset(dir: &Path) -> io::Result<()> {
    let mut ended = false;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        match entry.file_name().as_encoded_bytes() {
            b"config.json" | b"bundle.json" | b"exit.json.tmp" => {}
            b"exit.json" => ended = true,
            b"work" => delete_tree::empty(&path)?,
            // This includes the writable layer's directory, whose attributes a container can change, and the lock,
            // since it indicates a shim.
            _ if entry.file_type()?.is_dir() => delete_tree::delete(&path)?,
            _ => fs::remove_file(path)?,
        }
    }
    // It has the reserved space for the next run's record.
    if ended { fs::rename(dir.join("exit.json"), dir.join("exit.json.tmp")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::bundle::tests::{config, exit, state};
    use std::os::unix::fs::MetadataExt as _;

    fn listed(dir: &Path) -> Vec<String> {
        let entries =
            fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = entries.collect();
        names.sort();
        names
    }

    /// Simulates a run from start to end, with the files it leaves.
    fn lived(bundle: &Bundle) {
        bundle.reserve_exit_record().unwrap();
        let lock = fs::File::options().create(true).truncate(false).write(true).open(bundle.lock()).unwrap();
        bundle.write_state(&lock, &state()).unwrap();
        bundle.write_exit_record(&exit()).unwrap();
        for dir in ["work/work/incompat/volatile", "upper/deep/down", "log", "etc"] {
            fs::create_dir_all(bundle.dir().join(dir)).unwrap();
        }
        fs::write(bundle.dir().join("etc/hosts"), "127.0.0.1 localhost").unwrap();
    }

    #[test]
    fn a_reused_bundle_has_no_traces_of_the_last_run() {
        let temp = tempfile::tempdir().unwrap();
        let pool = BundlePool::open(temp.path().join("stock")).unwrap();
        let fresh = pool.create(temp.path().join("fresh"), &config(), &Spec::default()).unwrap();
        let first = pool.create(temp.path().join("first"), &config(), &Spec::default()).unwrap();
        let inode = fs::metadata(first.dir()).unwrap().ino();
        lived(&first);
        pool.recycle(&first).unwrap();
        assert!(!first.dir().exists());

        let mut other = config();
        (other.run, other.layers) = ("a".into(), Vec::new());
        let second = pool.create(temp.path().join("second"), &other, &Spec::default()).unwrap();
        assert_eq!(fs::metadata(second.dir()).unwrap().ino(), inode);
        assert_eq!(second.config().unwrap(), other);
        assert_eq!(second.spec().unwrap(), Spec::default());
        assert!(second.state().unwrap().is_none() && second.exit_record().unwrap().is_none());
        assert!(listed(&second.upper()).is_empty() && listed(&second.dir().join("work")).is_empty());
        // Besides the files of a new bundle: those that are overwritten before they are read.
        let mut expected = listed(fresh.dir());
        expected.extend(["exit.json.tmp", "work"].map(String::from));
        expected.sort();
        assert_eq!(listed(second.dir()), expected);
        let mode = |bundle: &Bundle| fs::metadata(bundle.dir()).unwrap().mode();
        assert_eq!(mode(&second), mode(&fresh));

        lived(&second);
        assert_eq!(second.exit_record().unwrap(), Some(exit()));
        assert_eq!(second.state().unwrap(), Some(state()));
    }

    #[test]
    fn unusable_directories_are_deleted() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("stock");
        let pool = BundlePool::open(root.clone()).unwrap();
        let bundles: Vec<_> = (0..MAX_POOLED + 2)
            .map(|n| pool.create(temp.path().join(format!("run-{n}")), &config(), &Spec::default()).unwrap())
            .collect();
        bundles.iter().for_each(|bundle| pool.recycle(bundle).unwrap());
        // Once more, as after an interruption.
        pool.recycle(&bundles[0]).unwrap();
        assert!(bundles.iter().all(|bundle| !bundle.dir().exists()));
        assert_eq!(listed(&root).len(), MAX_POOLED);

        // A directory that cannot be reused.
        let newest = pool.state.lock().ready.last().unwrap().clone();
        fs::remove_file(newest.join("config.json")).unwrap();
        fs::create_dir(newest.join("config.json")).unwrap();
        let bundle = pool.create(temp.path().join("again"), &config(), &Spec::default()).unwrap();
        assert_eq!(bundle.config().unwrap(), config());
        // An existing bundle is never replaced.
        assert!(pool.create(temp.path().join("again"), &config(), &Spec::default()).is_err());

        // The pool of another agent.
        BundlePool::open(root.clone()).unwrap();
        assert!(listed(&root).is_empty());
    }
}
