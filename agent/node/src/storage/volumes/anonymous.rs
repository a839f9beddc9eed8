//! Anonymous volumes, which back an image's `VOLUME` entries that the job has no volume for.
//!
//! Each is a directory outside the writable layer, initialized with the image's files. It survives a restart
//! in place, even after an eviction, and is deleted with the copy. Services get named volumes instead, except
//! for paths such as `/tmp`.
//!
//! ```text
//! DIR/anonymous/KEY-GENERATION/PATH     PATH is encoded: %2fvar%2flib%2fdata
//! ```
//! For a tenant, `KEY-GENERATION` is a link into their pool.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::symlink,
    path::{Component, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use agent_core::{event::RunId, record::CopyId};
use agent_member::handles::node_handle::NodeHandle;
use host::{private_files, sweeps::Sweeps};
use model::{
    error::Refusal,
    job::container::{Source, Volume},
};
use oci::container;
use sys::os::{if_found, tolerate};
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{encode_component, mounted_sources};

/// The maximum interval between cleanups. `MIN_CHECK_INTERVAL` delays each one, because a run's record
/// briefly outlives the run.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of `VOLUME` entries in an image. Each costs a mount and a flush, and enlarges the bundle, which
/// is outside the owner's pool.
const MAX_DECLARED: usize = 100;

/// Access to the directory with all anonymous volumes.
#[derive(Debug, Clone)]
pub struct AnonymousVolumes {
    root: PathBuf,
    ended: Arc<Notify>,
}

impl AnonymousVolumes {
    /// Manages the volumes under `root`, which is created on demand.
    pub fn new(root: PathBuf) -> AnonymousVolumes {
        AnonymousVolumes { root, ended: Arc::default() }
    }

    /// The directory with all anonymous volumes of a run's copy.
    pub fn copy_dir(&self, run: RunId) -> PathBuf {
        resolve(&self.root.join(name_of(run.copy())))
    }

    /// Keeps the volumes of a copy below `dir`, unless the copy has volumes already.
    pub(crate) fn redirect(&self, copy: CopyId, dir: &Path) -> io::Result<()> {
        let name = name_of(copy);
        private_files::create_directory(&self.root)?;
        tolerate(libc::EEXIST, symlink(dir.join(&name), self.root.join(&name))).map(drop)
    }

    /// The directory for the container's path `target`.
    pub fn path(&self, run: RunId, target: &Path) -> PathBuf {
        self.copy_dir(run).join(encode_component(&target.to_string_lossy()))
    }

    /// The directory that the tasks of an alloc share under this name. It is deleted with the alloc's copy.
    pub fn shared(&self, alloc: CopyId, name: &str) -> PathBuf {
        self.path(RunId { key: alloc.key, generation: alloc.generation, run: 0 }, Path::new(name))
    }

    /// Requests a cleanup, because a run has ended and its copy may have ended too.
    pub fn run_ended(&self) {
        self.ended.notify_one();
    }

    fn copies(&self) -> Vec<(CopyId, PathBuf)> {
        let copy = |name: &str| format!("{name}-0").parse::<RunId>().ok().map(|run| run.copy());
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((copy(entry.file_name().to_str()?)?, entry.path()))).collect()
    }
}

fn name_of(copy: CopyId) -> String {
    format!("{}-{}", copy.key, copy.generation)
}

/// Follows the entry of a copy if it is a link.
fn resolve(entry: &Path) -> PathBuf {
    fs::read_link(entry).unwrap_or_else(|_| entry.to_owned())
}

/// Deletes the volumes of copies that have ended. Runs for the lifetime of the agent.
pub async fn remove_unused(anonymous: AnonymousVolumes, bundles: PathBuf, node: NodeHandle) {
    let sweeps = Sweeps::default();
    loop {
        sleep(MIN_CHECK_INTERVAL).await;
        // List the volumes before the live copies. A copy's volumes are created after its record, so a live
        // copy is never mistaken for one that has ended.
        let there = anonymous.copies();
        if !there.is_empty() {
            let Some(live) = node.read(|core| core.live_copies()).await else { return };
            let bundles = bundles.clone();
            let sweeps = sweeps.clone();
            let round = spawn_blocking(move || {
                sweeps.run(unused(there, &live, &mounted_sources(&bundles)), Duration::ZERO, delete);
            });
            // `delete` logs its own errors, and the next round tries again.
            drop(round.await);
        }
        // Both a notification and a timeout lead to the next round.
        let _ = timeout(MAX_CHECK_INTERVAL, anonymous.ended.notified()).await;
    }
}

/// Returns the entries of ended copies, grouped by the directory that holds their volumes. Each tenant has a separate one.
fn unused(
    there: Vec<(CopyId, PathBuf)>,
    live: &BTreeSet<CopyId>,
    mounted: &BTreeSet<PathBuf>,
) -> BTreeMap<PathBuf, Vec<PathBuf>> {
    let mut groups: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
    for (copy, entry) in there {
        let mut dir = resolve(&entry);
        if live.contains(&copy) || mounted.iter().any(|source| source.starts_with(&dir)) {
            continue;
        }
        dir.pop();
        groups.entry(dir).or_default().push(entry);
    }
    groups
}

fn delete(entries: Vec<PathBuf>) {
    for entry in entries {
        let dir = resolve(&entry);
        if let Err(error) = container::delete_tree(&dir).and_then(|()| if_found(fs::remove_file(&entry))) {
            tracing::warn!(
                "cannot remove the anonymous volumes of an ended task, {}: {error}",
                dir.display()
            );
        }
    }
}

/// Refuses an image that declares too many volumes.
pub(crate) fn check_declared(entries: &[String]) -> Result<(), Refusal> {
    if entries.len() > MAX_DECLARED {
        let count = entries.len();
        let message = format!("its image declares {count} volumes, but at most {MAX_DECLARED} are allowed");
        return Err(Refusal::invalid(message));
    }
    Ok(())
}

/// Returns the container paths that need anonymous volumes: the image's entries, except those covered by the
/// job's own volumes. Invalid entries (the root, or a path with `..`) and parents of a tmpfs stay in the
/// writable layer.
pub fn mount_points(entries: &[String], own: &[Volume]) -> BTreeSet<PathBuf> {
    let tmpfs = |volume: &&Volume| matches!(volume.source, Source::Tmpfs(_));
    let is_free = |target: &PathBuf| {
        let hides = own.iter().filter(tmpfs).any(|volume| Path::new(&volume.path).starts_with(target));
        !hides && !own.iter().any(|volume| Path::new(&volume.path) == target)
    };
    entries.iter().filter_map(|entry| normalize_path(entry)).filter(is_free).collect()
}

fn normalize_path(entry: &str) -> Option<PathBuf> {
    let mut place = PathBuf::from("/");
    for part in Path::new(entry.strip_prefix('/')?).components() {
        match part {
            Component::Normal(name) => place.push(name),
            Component::CurDir => {}
            _ => return None,
        }
    }
    let kernels = ["/proc", "/sys", "/dev"].iter().any(|dir| place.starts_with(dir));
    (place != Path::new("/") && !kernels && !entry.contains('\0')).then_some(place)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_jobs_own_volumes_take_the_place_of_the_images() {
        let entries = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        let of = |list: &[&str], own: &[Volume]| -> Vec<String> {
            mount_points(&entries(list), own).iter().map(|target| target.display().to_string()).collect()
        };
        let own = |path: &str, source| Volume {
            path: path.into(),
            source,
            write: false,
            stay: false,
            as_root: false,
            no_links: false,
            no_copy: false,
            read_only: false,
            of_stack: false,
            per_task: false,
            subpath: None,
            size: None,
            mirrored: false,
            on_node_loss: Default::default(),
        };
        assert_eq!(of(&["/data/", "/data", "/var//log"], &[]), ["/data", "/var/log"]);
        assert_eq!(of(&["data", "/", "", "/a/../b", "/proc/x", "/dev", "/nul\0"], &[]), [""; 0]);
        let data = own("/data", Source::Name("data".into()));
        assert_eq!(of(&["/data", "/data/deep", "/more"], &[data]), ["/data/deep", "/more"]);
        assert_eq!(of(&["/data", "/more"], &[own("/data/run", Source::Tmpfs(1))]), ["/more"]);
        assert_eq!(of(&["/data"], &[own("/data/in", Source::Name("x".into()))]), ["/data"]);
    }

    #[test]
    fn an_image_with_too_many_volumes_is_refused() {
        let entries: Vec<String> = (0..=MAX_DECLARED).map(|number| format!("/{number}")).collect();
        assert!(check_declared(&entries[1..]).is_ok());
        assert!(check_declared(&entries).unwrap_err().message.contains("101 volumes"));
    }

    #[test]
    fn they_go_with_their_copy() {
        let dir = tempfile::tempdir().unwrap();
        let anonymous = AnonymousVolumes::new(dir.path().join("anonymous"));
        assert_eq!(anonymous.copies(), []);
        let runs: Vec<RunId> =
            ["1.7.0-1.2.3-4", "1.7.0-1.2.5-0", "1.8.0-1.2.3-0"].map(|run| run.parse().unwrap()).into();
        for run in &runs {
            fs::create_dir_all(anonymous.path(*run, Path::new("/var/lib/x"))).unwrap();
        }
        let copies = |runs: &[RunId]| runs.iter().map(RunId::copy).collect::<BTreeSet<_>>();
        let there = || anonymous.copies().into_iter().map(|(copy, _)| copy).collect::<BTreeSet<_>>();
        assert_eq!(there(), copies(&runs));
        let mounted = BTreeSet::from([anonymous.path(runs[2], Path::new("/var/lib/x"))]);
        unused(anonymous.copies(), &copies(&runs[1..2]), &mounted).into_values().for_each(delete);
        assert_eq!(there(), copies(&runs[1..]));
        unused(anonymous.copies(), &copies(&[]), &BTreeSet::new()).into_values().for_each(delete);
        assert_eq!(there(), copies(&[]));
    }
}
