//! This node's copies of mirrored disk images (`copies = 2`), each in `DIR/mirrors/ID`.
//!
//! Each copy has a reconciler (`reconcile`), which carries out the `steps` that `agent_core::mirrors` decides. A step
//! can wait for a flush, and a flush can wait for the ledger. So the `relay` between the mirror process and the cell
//! runs beside the reconciler, and never takes its lock.

pub(crate) mod conversion;
mod images;
mod note;
mod reconcile;
mod relay;
mod requests;
mod shutdown;
mod slot;
mod steps;
mod verification;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    ops::Deref,
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::{event::Event, mirrors::Shutdown};
use agent_images::Images;
use agent_member::{cell::Cell, handles::node_handle::NodeHandle, journal::Journal};
use host::{own_thread::in_own_thread, sync::locked, ticks::tick};
use mirror::CopyDir;
use model::mirror::{CopyReport, MirrorId};
use oci::{cgroup::Tree, storage::sized_dir::mirrored};
use sys::os::if_found;
use tokio::{sync::Notify, task::JoinSet};

pub use self::shutdown::{abort_all, stop_all};
use self::slot::Slot;
pub(crate) use self::{
    note::{Note, Stage},
    steps::{CopyGuard, was_killed},
};
use crate::{network::mesh::MeshHandle, storage::volumes::Volumes};

/// The directory of all copies in the node's data directory.
const DIRECTORY: &str = "mirrors";
/// How often a node that cannot hold copies checks again.
const OBSTACLE_INTERVAL: Duration = Duration::from_secs(30);

/// What the mirrors need from the rest of the agent.
pub struct Parts {
    /// The node's data directory.
    pub data: PathBuf,
    /// The covey binary.
    pub exe: PathBuf,
    pub bundles: PathBuf,
    pub tree: Tree,
    pub cell: Cell,
    pub mesh: MeshHandle,
    pub node: NodeHandle,
    pub journal: Journal,
    pub volumes: Volumes,
    pub images: Images,
}

/// The handle of the node's copies. Clones share their state.
#[derive(Clone)]
pub struct Mirrors {
    shared: Arc<Shared>,
}

struct Shared {
    parts: Parts,
    slots: Mutex<BTreeMap<MirrorId, Arc<Slot>>>,
    /// Notified when a copy's note or report has changed, or the obstacle.
    changed: Notify,
    obstacle: Mutex<Option<String>>,
    shutdown: Mutex<Option<Shutdown>>,
    /// The bundles of the runs that have been sent SIGKILL.
    killed: Mutex<BTreeSet<PathBuf>>,
}

impl Deref for Mirrors {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.shared.parts
    }
}

impl Mirrors {
    /// Adopts the copies, processes and mounts that an earlier agent has left, without disturbing them. Blocks.
    ///
    /// # Errors
    /// The copies cannot be listed. The node must not report then, because they would count as lost.
    pub fn open(parts: Parts) -> io::Result<Mirrors> {
        let shared = Shared {
            parts,
            slots: Mutex::default(),
            changed: Notify::new(),
            obstacle: Mutex::default(),
            shutdown: Mutex::default(),
            killed: Mutex::default(),
        };
        let mirrors = Mirrors { shared: Arc::new(shared) };
        for id in ids_in(&mirrors.data)? {
            mirrors.adopt(&mirrors.slot(id))?;
        }
        Ok(mirrors)
    }

    /// The directory of a copy, which need not exist.
    pub(crate) fn dir(&self, id: MirrorId) -> PathBuf {
        dir_in(&self.data, id)
    }

    pub(crate) fn copy_dir(&self, id: MirrorId) -> CopyDir {
        CopyDir::at(self.dir(id))
    }

    fn slot(&self, id: MirrorId) -> Arc<Slot> {
        let mut slots = locked(&self.shared.slots);
        slots.entry(id).or_insert_with(|| Arc::new(Slot::new(id, self.copy_dir(id)))).clone()
    }

    fn find(&self, id: MirrorId) -> Option<Arc<Slot>> {
        locked(&self.shared.slots).get(&id).cloned()
    }

    fn slots(&self) -> Vec<Arc<Slot>> {
        locked(&self.shared.slots).values().cloned().collect()
    }

    /// The notes of all copies, whatever their role.
    pub(crate) fn notes(&self) -> BTreeMap<MirrorId, Note> {
        self.slots().iter().filter_map(|slot| Some((slot.id, slot.note()?))).collect()
    }

    /// Maps the path of each consistent disk image to the task whose volumes it holds.
    pub fn disk_images(&self) -> BTreeMap<String, String> {
        let consistent = self.reports().into_iter().filter(|report| report.consistent);
        let slots = consistent.filter_map(|report| self.find(report.id));
        slots
            .filter_map(|slot| Some((slot.dir.image().display().to_string(), slot.key()?.to_string())))
            .collect()
    }

    /// The copies as the node reports them.
    pub fn reports(&self) -> Vec<CopyReport> {
        self.slots().iter().filter_map(|slot| slot.state().current_report()).collect()
    }

    /// Checks why this node cannot hold copies. Blocks briefly.
    pub fn obstacle(&self) -> Option<String> {
        let of_role = self.cell.peers.is_worker_here().then(|| "this node is a worker".to_owned());
        let of_mesh = || {
            let clause = self.mesh.problem().filter(|_| !self.cell.is_single_node())?;
            Some(format!("this node {clause}"))
        };
        let obstacle = of_role.or_else(of_mesh).or_else(mirror::obstacle).or_else(mirrored::obstacle);
        locked(&self.shared.obstacle).clone_from(&obstacle);
        self.shared.changed.notify_one();
        obstacle
    }

    pub(crate) fn is_mounted(&self, id: MirrorId) -> bool {
        self.find(id).is_some_and(|slot| *slot.is_mounted.borrow())
    }

    /// Why a copy does not work as it should.
    pub(crate) fn problem(&self, id: MirrorId) -> Option<String> {
        self.find(id)?.state().current_report()?.problem
    }

    /// Takes exclusive access to a copy, which need not exist yet.
    pub(crate) async fn lock(&self, id: MirrorId) -> CopyGuard {
        CopyGuard::acquire(self.clone(), self.slot(id)).await
    }

    /// Serves and reports all copies, for the lifetime of the agent.
    pub(crate) async fn run(self) {
        tokio::select! {
            () = self.serve_all() => {}
            () = self.watch_obstacle() => {}
        }
    }

    async fn serve_all(&self) {
        let mut applied = self.cell.ledger.applied_index();
        let mut tasks: JoinSet<MirrorId> = JoinSet::new();
        let mut served: BTreeSet<MirrorId> = BTreeSet::new();
        loop {
            for slot in self.needed_slots() {
                self.follow_ledger(&slot);
                if served.insert(slot.id) {
                    tasks.spawn(self.clone().serve(slot));
                }
            }
            tokio::select! {
                Ok(()) = applied.changed() => {}
                () = self.shared.changed.notified() => {
                    let obstacle = locked(&self.shared.obstacle).clone();
                    self.node.tell(Event::MirrorsChanged { copies: self.reports(), obstacle });
                }
                Some(ended) = tasks.join_next() => {
                    match ended {
                        Ok(id) => served.remove(&id),
                        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                        Err(_) => return,
                    };
                }
            }
        }
    }

    /// Returns the copies that exist or should exist, and forgets the others unless somebody still refers to them.
    fn needed_slots(&self) -> Vec<Arc<Slot>> {
        let ledger = self.cell.state();
        for (_, mirror) in ledger.volumes.mirrors().filter(|(_, mirror)| self.has_role(mirror)) {
            self.slot(mirror.id);
        }
        let mut slots = locked(&self.shared.slots);
        slots.retain(|_, slot| Arc::strong_count(slot) > 1 || self.is_needed(slot));
        slots.values().filter(|slot| self.is_needed(slot)).cloned().collect()
    }

    async fn serve(self, slot: Arc<Slot>) -> MirrorId {
        tokio::select! {
            () = self.reconcile(&slot) => {}
            () = self.relay(&slot) => {}
            () = self.allow_growth(&slot) => {}
            () = self.verify_regularly(&slot) => {}
            () = self.prefetch_images(&slot) => {}
        }
        slot.state().memory.withdraw_report();
        self.shared.changed.notify_one();
        slot.id
    }

    async fn watch_obstacle(&self) {
        loop {
            tick(OBSTACLE_INTERVAL).await;
            let has_obstacle = locked(&self.shared.obstacle).is_some();
            if has_obstacle || self.mesh.problem().is_some() {
                let mirrors = self.clone();
                // If no thread can be started, the next round tries again.
                let _ = in_own_thread(move || mirrors.obstacle()).await;
            }
        }
    }
}

fn dir_in(data: &Path, id: MirrorId) -> PathBuf {
    data.join(DIRECTORY).join(id.to_string())
}

fn ids_in(data: &Path) -> io::Result<Vec<MirrorId>> {
    let mut ids = Vec::new();
    for entry in if_found(fs::read_dir(data.join(DIRECTORY)))?.into_iter().flatten() {
        let name = entry?.file_name().to_string_lossy().into_owned();
        ids.extend(u64::from_str_radix(&name, 16).ok().map(MirrorId).filter(|id| id.to_string() == name));
    }
    Ok(ids)
}

/// Avoids Tokio's few blocking threads, which may all be waiting for the flush that this work unblocks.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    in_own_thread(work).await?
}
