//! Volume backups, and snapshots in the store (`docs/backups.md`).
//!
//! - `volumes` turns a client's request into steps on the nodes that have the volumes.
//! - `step` performs one step on this node, in a process that `process` runs.
//! - `dump` runs a job's dump command for such a step.
//! - `filling` puts the data of one task into the volumes of another.
//! - `restoring` checks a restore, and later carries out its parts.
//! - `owned` selects the backups that a user may list and restore.
//! - `fetch` lists and streams the files of a backup.
//! - `store` obtains the store's credentials.
//! - `cell_snapshot` takes a snapshot of the cell.
//! - `snapshots` keeps the cell's snapshots in the store.
//! - `schedule` starts the backups that are due.
//! - `moving` copies volumes to another node without using the store.

pub mod cell_snapshot;
mod contents;
mod dump;
pub mod fetch;
pub mod filling;
pub mod moving;
pub mod owned;
mod process;
pub mod restoring;
pub(crate) mod schedule;
pub mod snapshots;
pub mod step;
pub mod store;
pub mod volumes;

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use agent_core::explain::documents;
use agent_member::{
    cell::{Cell, peers::AskError},
    handles::{Handles, node_handle::NodeHandle, placer_handle::PlacerHandle},
    identity::IdentityHandle,
    journal::Journal,
};
use agent_node::{runner::Containers, storage::volumes::Volumes};
use api::documents::{Coverage, List, backups::Backup};
use futures_util::future::BoxFuture;
use gossip::transport::Stream;
use host::{clock, sync::locked};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
    volume::{STAY_VOLUME, VolumeKey},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use wire::{
    backups::{BackupRequest, BackupResponse},
    peer_request::{PeerRequest, PeerResponse, VolumeList, VolumeSelector},
};

use self::moving::UserCalls;
use crate::{
    errors::{blocking, failed, no_quorum},
    survey::Surveyor,
    volumes::{LocalVolumes, find_or_remove_local},
};

/// How often long-running work sends a heartbeat. It counts as lost after `SILENCE_TIMEOUT` without one.
pub const WORKING_INTERVAL: Duration = Duration::from_secs(2);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a restore or a live copy waits for other work on the same volumes.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(300);
const CLAIM_INTERVAL: Duration = Duration::from_millis(200);

/// Backs up, restores and moves the volumes of this node, and stores snapshots of the cell.
pub struct Backups {
    cell: Cell,
    journal: Journal,
    identity: IdentityHandle,
    node: NodeHandle,
    placer: PlacerHandle,
    containers: Arc<Containers>,
    volumes: Volumes,
    surveyor: Arc<Surveyor>,
    local_volumes: LocalVolumes,
    calls: Box<dyn UserCalls>,
    /// A reference to this struct for work that outlives its request. It is set once the previous agent's leftovers
    /// have been removed.
    ready: watch::Sender<Weak<Backups>>,
    /// The repository paths that are being worked on. Each stands for the volumes of one index, or for the
    /// cell.
    busy: Arc<Mutex<BTreeSet<String>>>,
    /// Listings, user commands and scheduled backups have separate queues, so that copies requested by users
    /// delay neither of the others.
    lists: process::Turns,
    commands: process::Turns,
    scheduled: process::Turns,
    /// The queue for downloads, which take as long as their clients want.
    fetches: process::Turns,
    /// The queue for outgoing moves. Incoming moves use `arrivals`, so that two nodes never wait for each
    /// other.
    moves: process::Turns,
    arrivals: process::Turns,
    pub(crate) statuses: schedule::Statuses,
}

/// An exclusive claim on a repository path, released on drop.
struct Claim(Arc<Mutex<BTreeSet<String>>>, String);

impl Backups {
    pub(crate) fn new(
        handles: &Handles,
        containers: Arc<Containers>,
        surveyor: Arc<Surveyor>,
        calls: Box<dyn UserCalls>,
    ) -> Self {
        Backups {
            cell: handles.cell.clone(),
            journal: handles.journal.clone(),
            identity: handles.identity.clone(),
            node: handles.node.clone(),
            placer: handles.placer.clone(),
            volumes: containers.storage.volumes.clone(),
            local_volumes: LocalVolumes::new(handles, containers.clone()),
            ready: Default::default(),
            busy: Default::default(),
            lists: Default::default(),
            commands: Default::default(),
            scheduled: Default::default(),
            fetches: Default::default(),
            moves: Default::default(),
            arrivals: Default::default(),
            statuses: Default::default(),
            containers,
            surveyor,
            calls,
        }
    }

    fn claim(&self, what: &str) -> Result<Claim, Refusal> {
        if locked(&self.busy).insert(what.into()) {
            return Ok(Claim(self.busy.clone(), what.into()));
        }
        let message = "another backup, restore or move of it has not ended";
        Err(Refusal::conflict(message, "repeat the command later"))
    }

    /// Like `claim`, but waits for the work that has the claim.
    async fn wait_for_claim(&self, what: &str) -> Result<Claim, Refusal> {
        let deadline = Instant::now() + CLAIM_TIMEOUT;
        loop {
            let claim = self.claim(what);
            if claim.is_ok() || Instant::now() >= deadline {
                return claim;
            }
            sleep(CLAIM_INTERVAL).await;
        }
    }

    /// Finds volumes on this node, and deletes them with `remove`. A move would install them on another node afterwards, so they
    /// count as in use while any work has their claim.
    pub async fn find_or_remove(&self, of: &VolumeSelector, remove: bool) -> Result<VolumeList, Refusal> {
        let key = VolumeKey { job: of.job.clone(), index: of.index };
        let claim = self.claim(&step::repository(&key));
        let claim = claim.map_err(|why| Refusal { code: ErrorCode::VolumeInUse, ..why })?;
        let _claim = remove.then_some(claim);
        find_or_remove_local(&self.local_volumes, of, remove).await
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        locked(&self.0).remove(&self.1);
    }
}

/// Tells detached work that nobody waits for it any more.
struct Cancel(watch::Receiver<()>);

impl Cancel {
    /// Runs `work`, but drops it and fails if the request is cancelled first.
    async fn or<T>(&self, work: impl Future<Output = T>) -> Result<T, Refusal> {
        let mut waiter = self.0.clone();
        tokio::select! {
            biased;
            _ = waiter.changed() => Err(Refusal::new(ErrorCode::Interrupted, "it was cancelled", None)),
            done = work => Ok(done),
        }
    }
}

/// Runs `work` to completion even if this future is dropped, because it has to thaw tasks and delete
/// temporary copies.
async fn detached<T, F>(backups: &Backups, work: impl FnOnce(Arc<Backups>, Cancel) -> F) -> Result<T, Refusal>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Refusal>> + Send + 'static,
{
    let mut shared = backups.ready.subscribe();
    let shared =
        shared.wait_for(|shared| shared.strong_count() > 0).await.ok().and_then(|shared| shared.upgrade());
    let (_waits, cancel) = watch::channel(());
    tokio::spawn(work(shared.ok_or_else(|| failed("the agent is shutting down"))?, Cancel(cancel)))
        .await
        .map_err(failed)?
}

/// Runs `work` on the volumes of an index, in a thread of its own.
async fn on_disk<T: Send + 'static>(
    backups: &Backups,
    key: &VolumeKey,
    work: impl FnOnce(&Volumes, &VolumeKey) -> io::Result<T> + Send + 'static,
) -> Result<T, Refusal> {
    let volumes = backups.volumes.clone();
    let key = key.clone();
    blocking(move || work(&volumes, &key)).await
}

fn unexpected() -> Refusal {
    failed("unexpected response from a node")
}

fn document(backup: backup::Backup) -> Backup {
    let release = backup.release;
    let backup::Backup {
        id,
        time_ms,
        host,
        origin,
        is_dump,
        mut names,
        left_out,
        bytes,
        added_bytes,
        pause_ms,
        ..
    } = backup;
    // This empty volume only ties a task to its node. Its name would suggest that the node's paths are in the backup.
    names.retain(|name| name != STAY_VOLUME);
    Backup {
        id,
        time: clock::rfc3339(time_ms),
        release,
        node: host,
        origin,
        is_dump,
        names,
        left_out,
        bytes,
        added_bytes,
        pause_ms,
    }
}

/// The backups in a repository, newest first.
pub async fn list(backups: &Backups, repository: String) -> Result<List<Backup>, Refusal> {
    read_repository(backups, repository).await.map(list_document)
}

fn list_document(stored: Vec<backup::Backup>) -> List<Backup> {
    let items = stored.into_iter().map(document).collect();
    documents::list(clock::now().wall_ms, Coverage::default(), items)
}

async fn read_repository(backups: &Backups, repository: String) -> Result<Vec<backup::Backup>, Refusal> {
    let listed = detached(backups, |backups, cancel| async move {
        let store = store::open(&backups).await?;
        let request = backup::Request { store, repository, work: backup::Work::List };
        process::run(&backups, &backups.lists, request, &cancel).await
    });
    Ok(listed.await?.backups)
}

/// Sends a request to a node, which may be this one.
async fn ask(backups: &Backups, node: NodeId, request: BackupRequest) -> Result<BackupResponse, Refusal> {
    if node == backups.cell.me() {
        return handle(backups, node, request).await;
    }
    let explained = |error| match error {
        AskError::Refused { refusal, .. } => refusal,
        error => {
            let message = format!("cannot query {}: {}", backups.cell.name(node), error.without_node_name());
            Refusal::unreachable(message, "`covey node ls` shows whether it is alive, and its version")
        }
    };
    let silent = |_| AskError::Silent { node, after: SILENCE_TIMEOUT };
    let request = PeerRequest::Backup(request);
    let begun = timeout(SILENCE_TIMEOUT, backups.cell.peers.begin(node, &request)).await;
    let mut answers = begun.map_err(silent).flatten().map_err(explained)?;
    loop {
        match timeout(SILENCE_TIMEOUT, answers.next()).await.map_err(silent).flatten().map_err(explained)? {
            PeerResponse::Backup(answer) if *answer == BackupResponse::Working => {}
            PeerResponse::Backup(answer) => return Ok(*answer),
            _ => return Err(unexpected()),
        }
    }
}

/// Handles a backup request on this node. The future is boxed because it is recursive: a step can send
/// requests itself.
fn handle(
    backups: &Backups,
    from: NodeId,
    request: BackupRequest,
) -> BoxFuture<'_, Result<BackupResponse, Refusal>> {
    match request {
        BackupRequest::Store => {
            Box::pin(async { store::unseal(&backups.cell, &backups.identity).map(BackupResponse::Store) })
        }
        BackupRequest::Secrets { recipient, after, by } => {
            Box::pin(snapshots::seal(backups, from, by, recipient, after))
        }
        BackupRequest::Home { job } => Box::pin(volumes::home_here(backups, from, job)),
        BackupRequest::Holders { job, index } => {
            Box::pin(volumes::holders_here(backups, VolumeKey { job, index }))
        }
        BackupRequest::Step { job, index, step, by } => {
            Box::pin(step::run(backups, VolumeKey { job, index }, step, by))
        }
        BackupRequest::Move { job, index, to, by } => {
            Box::pin(moving::run(backups, VolumeKey { job, index }, to, by))
        }
        BackupRequest::Receive { .. } => {
            Box::pin(async { Err(failed("a node cannot move volumes to itself")) })
        }
    }
}

/// Serves a backup request from another node, with heartbeats until the response is ready.
pub async fn serve(backups: &Backups, from: NodeId, request: BackupRequest, mut stream: Stream) {
    if let BackupRequest::Receive { job, index } = request {
        return Box::pin(moving::receive(backups, from, VolumeKey { job, index }, stream)).await;
    }
    let mut work = handle(backups, from, request);
    let answer = loop {
        match timeout(WORKING_INTERVAL, &mut work).await {
            Ok(answer) => break answer,
            Err(_) if stream.write(&PeerResponse::Backup(BackupResponse::Working.into())).await.is_ok() => {}
            Err(_) => return,
        }
    };
    let answer = answer.map_or_else(PeerResponse::Refused, |answer| PeerResponse::Backup(answer.into()));
    if stream.write(&answer).await.is_ok() {
        stream.finish().await;
    }
}

/// Sends a request to the nodes that hold the cell's authority, one after another until it succeeds.
async fn ask_authority(backups: &Backups, request: BackupRequest) -> Result<BackupResponse, Refusal> {
    let cell = &backups.cell;
    let me = backups.identity.authority_key().is_ok_and(|key| key.is_some()).then(|| cell.me());
    let voters = cell.ledger.voters().into_iter().filter(|voter| cell.peers.is_alive(*voter));
    let mut answer = Err(no_quorum("no voter responds, and only voters can decrypt secrets".into()));
    for node in me.into_iter().chain(cell.placer()).chain(voters) {
        answer = ask(backups, node, request.clone()).await;
        if answer.is_ok() {
            break;
        }
    }
    answer
}
