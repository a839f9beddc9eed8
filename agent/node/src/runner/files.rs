//! The files and secrets of runs. They are written before the start, and again when their job, a secret or a
//! node label changes (PROTOCOL fresh-secrets). `render` produces their content, `directory` keeps them in
//! memory, and `follow` updates them.

mod directory;
mod follow;
mod render;

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::event::{RunEvent, RunId, StartRun};
use agent_member::{
    cell::Cell, handles::node_handle::NodeHandle, identity::IdentityHandle, journal::Journal,
    secrets::SecretCache,
};
use host::{sync::locked, ticks::tick};
use ledger::SecretKey;
use model::{
    error::Refusal,
    job::files::{Files, Piece},
    node::NodeInfo,
};
use oci::bundle::{Bind, BindKind, Bundle, BundleConfig};
use sys::os::Context as _;
use tokio::{sync::watch, time::sleep};

use self::{
    directory::{Root, State},
    follow::Followed,
    render::{Inputs, render},
};
use super::{
    Containers,
    prepare::{Failure, transient},
    watch::Watched,
};

pub(super) use self::render::Rendered;

/// The initial and the maximum retry delay for a run's files. The delay doubles each time, and a change in
/// the ledger cuts it short.
const RETRY_INTERVALS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(30)];
/// Interval at which the node forgets the secrets of tasks that have left it.
const FORGET_INTERVAL: Duration = Duration::from_secs(4);

/// The files of all runs on a node.
pub struct TaskFiles {
    root: Root,
    cell: Cell,
    pub(super) journal: Journal,
    secrets: SecretCache,
    /// The node's own labels, excluding those set in the ledger.
    labels: BTreeMap<String, String>,
    /// Signals each change to the secrets or to this node's labels in the ledger.
    changed: watch::Sender<()>,
    followed: Mutex<BTreeMap<RunId, Arc<Followed>>>,
}

/// How new the value of a secret must be.
#[derive(Clone, Copy)]
enum Age {
    Newest,
    AsInOwnLedger,
}

impl TaskFiles {
    pub fn new(cell: Cell, who: IdentityHandle, journal: Journal, node: &NodeInfo) -> TaskFiles {
        TaskFiles {
            root: Root::find(node.id),
            secrets: SecretCache::new(cell.clone(), who),
            cell,
            journal,
            labels: node.labels.clone(),
            changed: watch::Sender::new(()),
            followed: Mutex::default(),
        }
    }

    /// Deletes the files of all runs of a node whose agent does not run.
    pub fn remove_all(node: model::ids::NodeId) -> io::Result<()> {
        let root = Root::find(node);
        root.runs().into_iter().try_for_each(|run| root.remove(run))
    }

    /// The size of the tmpfs that holds the files. One that has no size is taken to have 1 GiB.
    pub(super) fn tmpfs_bytes(&self) -> u64 {
        self.root.tmpfs_bytes().filter(|bytes| *bytes > 0).unwrap_or(1 << 30)
    }

    /// The mounts of a run.
    pub(super) fn binds(&self, start: &StartRun) -> Result<Vec<Bind>, Failure> {
        let bind = |path: &String| {
            let source = self.root.of(start.run).map_err(transient)?.file(path);
            Ok(Bind { source, target: path.into(), kind: BindKind::Files })
        };
        start.spec.container.files.mounts().map(|file| bind(&file.path)).collect()
    }

    /// Writes the files of a run that is about to start. Blocking.
    pub(super) fn create(
        &self,
        start: &StartRun,
        bundle: &Bundle,
        config: &BundleConfig,
        rendered: &Rendered,
    ) -> Result<(), Failure> {
        if start.spec.container.files.is_empty() {
            return Ok(());
        }
        let create = || {
            let directory = self.root.create(start.run)?;
            let mut state = State::new(start, config);
            directory.write(&mut state, rendered)?;
            directory.make_mount_points(&state, start, config)?;
            directory.link_variables(bundle, rendered)?;
            state.pending.clear();
            directory.save(&state)
        };
        create().map_err(|error| transient(format_args!("cannot write its files and secrets: {error}")))
    }

    /// The directory of a run, which only root can enter. It is deleted with the run's files.
    pub(super) fn directory(&self, run: RunId) -> io::Result<PathBuf> {
        self.root.of(run).map(|directory| directory.path().into())
    }

    /// Returns the directory of a run if it exists.
    pub(super) fn find_directory(&self, run: RunId) -> Option<PathBuf> {
        self.directory(run).ok().filter(|path| self.root.is_ours() && path.is_dir())
    }

    /// Creates the directory of a run, unless `create` has already done so. Blocking.
    pub(super) fn ensure_directory(&self, start: &StartRun) -> io::Result<PathBuf> {
        if start.spec.container.files.is_empty() {
            self.root.create(start.run)?;
        }
        self.directory(start.run)
    }

    /// Deletes the files of a run, if it has any. Blocking.
    pub(super) fn remove(&self, run: RunId) -> io::Result<()> {
        if let Some(followed) = locked(&self.followed).remove(&run) {
            followed.end();
        }
        self.root.remove(run).context("cannot delete its files and secrets")
    }

    /// Deletes the files of every run for which `stays` returns false.
    pub(super) fn remove_others(&self, stays: impl Fn(&RunId) -> bool) {
        for run in self.root.runs().into_iter().filter(|run| !stays(run)) {
            if let Err(error) = self.remove(run) {
                tracing::warn!("{run}: {error}");
            }
        }
    }

    /// The values that these files need.
    async fn inputs(&self, run: RunId, owner: &str, files: &Files, age: Age) -> Result<Inputs, Refusal> {
        let mut inputs = Inputs::default();
        for name in files.secret_names() {
            let key = SecretKey { owner: owner.into(), name: name.into() };
            let value = match age {
                Age::Newest => self.secrets.newest(run.key, &key).await,
                Age::AsInOwnLedger => self.secrets.current(run.key, &key).await,
            };

            inputs.secrets.insert(key.name, value.map_err(Refusal::with_inline_hint)?);
        }
        if files.entries().flat_map(|file| file.pieces()).any(|piece| matches!(piece, Piece::Label(_))) {
            inputs.labels = self.labels.clone();
            inputs.labels.extend(self.labels_in_ledger());
        }
        Ok(inputs)
    }

    fn labels_in_ledger(&self) -> BTreeMap<String, String> {
        self.cell.state().roster.get(&self.cell.me()).map(|me| me.labels.clone()).unwrap_or_default()
    }
}

impl Rendered {
    /// Estimates how much of the tmpfs a run takes, including its stored state. Each directory counts as a page,
    /// so that a limit of bytes also limits inodes.
    pub(super) fn tmpfs_bytes(&self, files: &Files, variables: &BTreeMap<String, String>) -> u64 {
        const PAGE: usize = 4096;
        if files.is_empty() {
            return 0;
        }
        let state = serde_json::to_vec(&(files, variables)).map_or(0, |json| json.len());
        let mut pages = state.div_ceil(PAGE) + self.variables.len().div_ceil(PAGE);
        for (file, content) in &self.files {
            pages += content.len().div_ceil(PAGE) + file.path.matches('/').count();
        }
        (pages * PAGE) as u64
    }
}

impl Containers {
    /// Tells the runs of changes in the ledger, and forgets the secrets that no task needs any more.
    pub async fn watch_secrets(self: Arc<Self>, node: NodeHandle) {
        let files = &self.files;
        let mut applied = self.cell.ledger.applied_index();
        let mut known = None;
        let announce = async {
            loop {
                let now = {
                    let ledger = self.cell.state();
                    Some((ledger.cell_generation(), ledger.secrets.clone(), files.labels_in_ledger()))
                };
                // Replace `known` even if it is equal, because only maps that share storage can be compared
                // cheaply.
                if std::mem::replace(&mut known, now) != known {
                    files.changed.send_replace(());
                }
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        let forget = async {
            loop {
                tick(FORGET_INTERVAL).await;
                if !files.secrets.is_empty()
                    && let Some(copies) = node.read(|core| core.live_copies()).await
                {
                    files.secrets.keep_for(&copies.iter().map(|copy| copy.key).collect());
                }
            }
        };
        tokio::select! {
            () = announce => {}
            () = forget => {}
        }
    }
}

impl Watched {
    /// Waits until the node has everything that the run's files need, and shows users what is missing.
    pub(super) async fn have_files(&self, start: &StartRun) -> Result<Rendered, Failure> {
        let shared = &self.containers.files;
        let files = &start.spec.container.files;
        let mut changed = shared.changed.subscribe();
        let mut pause = RETRY_INTERVALS[0];
        loop {
            let inputs = shared.inputs(start.run, &start.spec.job.owner, files, Age::Newest).await;
            match inputs.and_then(|inputs| render(&start.spec.job, files, &inputs, &start.env)) {
                Ok(rendered) => return Ok(rendered),
                Err(why) => self.tell(RunEvent::Phase(why.message)),
            }
            tokio::select! {
                // This cannot fail, because `TaskFiles` keeps the sender alive.
                _ = changed.changed() => {}
                () = sleep(pause) => pause = (pause * 2).min(RETRY_INTERVALS[1]),
            }
        }
    }
}
