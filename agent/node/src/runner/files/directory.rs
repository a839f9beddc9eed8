//! The files of runs in a tmpfs of the node, so that no secret reaches its disk:
//!
//! ```text
//! /run/covey-files-NODE/RUN/root/PATH     what the container has at PATH
//!                          /variables    its secret variables
//!                          /state.json   what the next agent needs to go on
//!                          /identity…    see `runner::identities`
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink},
    path::{Path, PathBuf},
    sync::Mutex,
};

use agent_core::event::{RunId, StartRun};
use host::{private_files, sync::locked};
use model::{
    ids::{JobKey, NodeId},
    job::files::{self, Content, Files, OnChange},
};
use nix::sys::{
    statfs::{TMPFS_MAGIC, statfs},
    statvfs::statvfs,
};
use oci::bundle::{BindKind, Bundle, BundleConfig};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::Rendered;

/// The candidate locations for the files. The first one that is a tmpfs is used.
const PLACES: [&str; 2] = ["/run", "/dev/shm"];
/// 1/`FREE_SHARE` of the tmpfs's bytes and inodes is kept free for the node's other programs.
const FREE_SHARE: u64 = 4;

/// The directory that holds the files of all runs. It exists only while some run has files.
pub(super) struct Root {
    /// The directory's path, or `None` if the node has no tmpfs.
    path: Option<PathBuf>,
    /// Held while the directory is created or removed.
    changing: Mutex<()>,
}

/// The directory of one run.
#[derive(Clone)]
pub(super) struct Directory(PathBuf);

/// The desired and the actual files of a run.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) job: JobKey,
    pub(super) files: Files,
    /// The variables that the run was started with, for use in templates.
    pub(super) variables: BTreeMap<String, String>,
    /// The id of the container's root on the host.
    first_id: u32,
    /// For each written path, the SHA-256 of its content, followed by its mode and owner.
    written: BTreeMap<String, String>,
    /// The notifications that the task has not yet received for the latest changes.
    pub(super) pending: BTreeSet<OnChange>,
}

impl State {
    pub(super) fn new(start: &StartRun, config: &BundleConfig) -> State {
        State {
            job: start.spec.job.clone(),
            files: start.spec.container.files.clone(),
            variables: start.env.clone(),
            first_id: config.idmap.map_or(0, |map| map.host),
            written: BTreeMap::new(),
            pending: BTreeSet::new(),
        }
    }
}

impl Root {
    pub(super) fn find(node: NodeId) -> Root {
        let places = PLACES.into_iter().filter_map(|place| Path::new(place).canonicalize().ok());
        let mut in_memory =
            places.filter(|at| statfs(at).is_ok_and(|fs| fs.filesystem_type() == TMPFS_MAGIC));
        Root {
            path: in_memory.next().map(|at| at.join(format!("covey-files-{node}"))),
            changing: Mutex::new(()),
        }
    }

    fn path(&self) -> io::Result<&Path> {
        let none = || io::Error::other(format!("neither {} is a tmpfs on this node", PLACES.join(" nor ")));
        self.path.as_deref().ok_or_else(none)
    }

    pub(super) fn tmpfs_bytes(&self) -> Option<u64> {
        let tmpfs = statvfs(self.path.as_deref()?.parent()?).ok()?;
        Some(tmpfs.blocks() * tmpfs.fragment_size())
    }

    /// Whether the directory belongs to root. This matters because any user can create files in `/dev/shm`.
    pub(super) fn is_ours(&self) -> bool {
        self.path().and_then(fs::symlink_metadata).is_ok_and(|meta| meta.is_dir() && meta.uid() == 0)
    }

    pub(super) fn of(&self, run: RunId) -> io::Result<Directory> {
        Ok(Directory(self.path()?.join(run.to_string())))
    }

    /// The directory of a run and its state, if it has files.
    pub(super) fn load(&self, run: RunId) -> Option<(Directory, State)> {
        let directory = self.of(run).ok().filter(|_| self.is_ours())?;
        let state = serde_json::from_slice(&fs::read(directory.0.join("state.json")).ok()?).ok()?;
        Some((directory, state))
    }

    /// An empty directory for the run.
    pub(super) fn create(&self, run: RunId) -> io::Result<Directory> {
        self.remove(run)?;
        let root = self.path()?;
        let directory = self.of(run)?;
        let _changing = locked(&self.changing);
        private_files::create_directory(root)?;
        if !self.is_ours() {
            return Err(io::Error::other(format!("{} belongs to another user; delete it", root.display())));
        }
        private_files::create_directory(&directory.0)?;
        Ok(directory)
    }

    pub(super) fn remove(&self, run: RunId) -> io::Result<()> {
        let _changing = locked(&self.changing);
        if self.is_ours() && self.of(run)?.0.exists() {
            fs::remove_dir_all(self.of(run)?.0)?;
            // This is expected to fail while other runs have files.
            let _ = fs::remove_dir(self.path()?);
        }
        Ok(())
    }

    /// The runs that have a directory.
    pub(super) fn runs(&self) -> Vec<RunId> {
        let entries = self.path().and_then(fs::read_dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }
}

impl Directory {
    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the host path of the file that the container sees at `path`.
    pub(super) fn file(&self, path: &str) -> PathBuf {
        self.0.join("root").join(path.trim_start_matches('/'))
    }

    /// Updates the files to match `rendered`, and adds the resulting notifications to `state.pending`.
    /// Returns the paths that have changed.
    pub(super) fn write(&self, state: &mut State, rendered: &Rendered) -> io::Result<Vec<String>> {
        let is_gone = |path: &&String| rendered.files.iter().all(|(file, _)| file.path != **path);
        let mut changed: Vec<String> = state.written.keys().rev().filter(is_gone).cloned().collect();
        for path in &changed {
            // A directory cannot be removed while a volume is mounted in it, so it stays.
            let _ = fs::remove_file(self.file(path)).or_else(|_| fs::remove_dir(self.file(path)));
            state.written.remove(path);
        }
        let mounts: BTreeSet<String> = state.files.mounts().map(|file| file.path.clone()).collect();
        for (file, bytes) in &rendered.files {
            let hash = api::hex(digest(&SHA256, bytes).as_ref());
            let new = format!("{hash} {:o} {}:{}", file.mode, file.uid, file.gid);
            match state.written.get(&file.path) {
                Some(old) if *old == new || file.on_change == OnChange::Restart => continue,
                _ => self.put(file, bytes, state.first_id, mounts.contains(&file.path))?,
            }
            state.written.insert(file.path.clone(), new);
            state.pending.insert(file.on_change.clone());
            changed.extend((file.content != Content::Directory).then(|| file.path.clone()));
        }
        Ok(changed)
    }

    /// Writes one file. A bind-mounted file is overwritten in place, because the mount refers to its inode.
    /// Other files are replaced atomically.
    fn put(&self, file: &files::File, bytes: &[u8], first_id: u32, is_mount: bool) -> io::Result<()> {
        let own = |path: &Path| {
            chown(path, Some(first_id + file.uid), Some(first_id + file.gid))?;
            fs::set_permissions(path, Permissions::from_mode(file.mode))
        };
        let path = self.file(&file.path);
        let room = statfs(&self.0)?;
        if room.blocks_available() < room.blocks() / FREE_SHARE
            || room.files_free() < room.files() / FREE_SHARE
        {
            return Err(io::Error::other(format!("the tmpfs with {} is nearly full", self.0.display())));
        }
        // An earlier version may have had a directory here instead of a file, or vice versa.
        let is_directory = file.content == Content::Directory;
        match fs::symlink_metadata(&path) {
            Ok(old) if old.is_dir() && !is_directory => fs::remove_dir_all(&path)?,
            Ok(old) if !old.is_dir() && is_directory => fs::remove_file(&path)?,
            _ => {}
        }
        if is_directory {
            return make_directories(&path, first_id).and_then(|()| own(&path));
        }
        make_directories(path.parent().unwrap_or(&self.0), first_id)?;
        let target = if is_mount { path.clone() } else { self.0.join("new") };
        let mut open = private_files::open_file(&target)?;
        // Set the owner and mode before writing, because the old mode may let more users read the file.
        own(&target)?;
        open.write_all(bytes)?;
        open.set_len(bytes.len() as u64)?;
        if is_mount { Ok(()) } else { fs::rename(target, path) }
    }

    /// Creates the mount points of volumes inside the job's directories. Those are mounted read-only, so this
    /// cannot be done later.
    pub(super) fn make_mount_points(
        &self,
        state: &State,
        start: &StartRun,
        config: &BundleConfig,
    ) -> io::Result<()> {
        let is_volume = |target: &Path| {
            start.spec.container.volumes.iter().any(|volume| target == Path::new(&volume.path))
        };
        let binds =
            config.binds.iter().filter(|bind| bind.kind != BindKind::Files || is_volume(&bind.target));
        let binds =
            binds.map(|bind| (bind.target.to_string_lossy(), bind.source.exists() && !bind.source.is_dir()));
        let volumes = start.spec.container.volumes.iter().map(|volume| (volume.path.as_str().into(), false));
        for (target, is_file) in binds.chain(volumes) {
            let path = self.file(&target);
            if path.exists() || !state.files.entries().any(|file| file.contains(&target)) {
                continue;
            }
            make_directories(path.parent().filter(|_| is_file).unwrap_or(&path), state.first_id)?;
            if is_file {
                File::create(path)?;
            }
        }
        Ok(())
    }

    /// Gives the shim the secret variables.
    pub(super) fn link_variables(&self, bundle: &Bundle, rendered: &Rendered) -> io::Result<()> {
        if rendered.variables.is_empty() {
            return Ok(());
        }
        let path = self.0.join("variables");
        fs::write(&path, &rendered.variables).and_then(|()| symlink(path, bundle.secret_variables()))
    }

    pub(super) fn save(&self, state: &State) -> io::Result<()> {
        let new = self.0.join("state.new");
        fs::write(&new, serde_json::to_vec(state)?).and_then(|()| fs::rename(new, self.0.join("state.json")))
    }
}

/// Creates a directory and its parents inside a run's directory, owned by the container's root user.
fn make_directories(path: &Path, owner: u32) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|at| !at.is_dir()).collect();
    missing.into_iter().rev().try_for_each(|at| {
        fs::create_dir(at)?;
        chown(at, Some(owner), Some(owner))?;
        fs::set_permissions(at, Permissions::from_mode(0o755))
    })
}
