//! Connects the two processes of `backup::transfer` through a stream from the source to the target
//! (PROTOCOL volume-move).

use std::{future::pending, path::Path, sync::Arc, time::Duration};

use agent_core::moves;
use agent_images::own_manifest;
use agent_member::cell::Cell;
use agent_node::storage::volumes::Hold;
use api::backups::Upload;
use backup::transfer::{COPY_DIR, Flushed, Pass, RECEIVE_SUBCOMMAND, SEND_SUBCOMMAND};
use gossip::{frame, transport::Stream};
use model::{
    error::Refusal,
    ids::{Generation, NodeId},
    volume::VolumeKey,
};
use oci::{cgroup::Placement, container::delete_tree};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout},
    sync::mpsc,
    time::{sleep, timeout},
};
use wire::{
    backups::{BackupRequest, BackupResponse, CopySummary},
    peer_request::{PeerRequest, PeerResponse},
};

use crate::{
    backups::{
        Backups, Cancel, SILENCE_TIMEOUT, WORKING_INTERVAL, detached, on_disk, process,
        step::{self, empty_dir, is_in_use},
        unexpected,
    },
    errors::{blocking, failed},
    turns::Turn,
};

const CHUNK_BYTES: usize = 256 << 10;
const MAX_ERROR_BYTES: u64 = 16 << 10;
const MAX_LINE_BYTES: u64 = 1 << 20;
const LIVENESS_INTERVAL: Duration = Duration::from_millis(100);

/// A process of `backup::transfer`.
struct Copier {
    child: Child,
    cgroup: Placement,
}

/// The pipes of a [`Copier`].
struct Pipes {
    input: ChildStdin,
    output: ChildStdout,
}

impl Copier {
    async fn start(
        backups: &Backups,
        subcommand: &str,
        dir: &Path,
        volume_key: &VolumeKey,
    ) -> Result<(Copier, Pipes), Refusal> {
        let mut child = process::spawn(process::command(backups, subcommand).arg(dir))?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(failed("the copy process has no pipes"));
        };
        let cgroup = process::join_cgroup(backups, &child, &step::repository(volume_key)).await;
        Ok((Copier { child, cgroup }, Pipes { input, output }))
    }

    /// Determines why the process has closed its output.
    async fn failure(&mut self, cell: &Cell) -> Refusal {
        let mut text = String::new();
        if let Some(errors) = self.child.stderr.take() {
            // Without an error text, the exit status is reported instead.
            let _ = errors.take(MAX_ERROR_BYTES).read_to_string(&mut text).await;
        }
        if text.trim().is_empty() {
            let status =
                self.child.wait().await.map_or_else(|why| why.to_string(), |status| status.to_string());
            text = format!("the copy process exited: {status}");
        }
        failed(format_args!("on {}: {}", cell.own_name(), text.trim()))
    }

    async fn end(mut self) {
        // The process may already have exited.
        let _ = self.child.kill().await;
        // A leftover cgroup is removed at the agent's next start.
        let _ = blocking(move || self.cgroup.remove().map_err(std::io::Error::other)).await;
    }
}

/// Completes when the membership reports that a node is gone, which is much sooner than its connection would
/// time out.
pub(super) async fn wait_until_gone(cell: &Cell, node: NodeId) -> Refusal {
    while cell.peers.is_alive(node) {
        sleep(LIVENESS_INTERVAL).await;
    }
    connection_lost(cell, node, "it is gone")
}

fn connection_lost(cell: &Cell, node: NodeId, why: impl std::fmt::Display) -> Refusal {
    let message = format!("the connection to {} was lost during the copy: {why}", cell.name(node));
    Refusal::unreachable(message, "repeat the command when `covey node ls` shows that the node is alive")
}

/// The source's side of a transfer. It must be ended with [`Transfer::end`].
pub(super) struct Transfer<'a> {
    backups: &'a Backups,
    to: NodeId,
    stream: Stream,
    sender: Copier,
    pipes: Pipes,
    _turn: Option<Turn>,
    _hold: Hold,
}

impl<'a> Transfer<'a> {
    /// Starts a transfer, and waits until the target has the tasks' images and is ready for the files.
    pub(super) async fn begin(
        backups: &'a Backups,
        volume_key: &VolumeKey,
        to: NodeId,
    ) -> Result<Transfer<'a>, Refusal> {
        let turn = backups.moves.take(&step::repository(volume_key)).await;
        let VolumeKey { job, index } = volume_key;
        let request = PeerRequest::Backup(BackupRequest::Receive { job: job.clone(), index: *index });
        let begun = timeout(SILENCE_TIMEOUT, backups.cell.peers.begin(to, &request)).await;
        let begun = begun.map_err(|_| connection_lost(&backups.cell, to, "it does not answer"))?;
        let mut stream =
            begun.map_err(|why| connection_lost(&backups.cell, to, why.without_node_name()))?.stream;
        if response(&backups.cell, to, &mut stream.incoming).await? != BackupResponse::Ready {
            return Err(unexpected());
        }
        let hold = step::hold_contents(backups, volume_key).await?;
        let source = backups.volumes.index_dir(job, *index);
        let (sender, pipes) = Copier::start(backups, SEND_SUBCOMMAND, &source, volume_key).await?;
        Ok(Transfer { backups, to, stream, sender, pipes, _turn: turn, _hold: hold })
    }

    /// Copies one pass, and waits until the target has flushed it to disk.
    pub(super) async fn pass(&mut self, pass: Pass) -> Result<CopySummary, Refusal> {
        let Transfer { backups, to, stream, sender, pipes, .. } = self;
        if pass == Pass::Last {
            process::set_weight(&sender.cgroup, true);
            // A broken stream is reported when the response is read.
            let _ = stream.write(&Upload::Hurry).await;
        }
        let line = serde_json::to_string(&pass).map_err(failed)? + "\n";
        // If the process has exited, reading its output detects that.
        let _ = pipes.input.write_all(line.as_bytes()).await;
        let forward = async {
            let mut chunk = vec![0; CHUNK_BYTES];
            while let Ok(length @ 1..) = pipes.output.read(&mut chunk).await {
                let is_sent =
                    frame::write(&mut stream.outgoing, &Upload::Data { bytes: length as u32 }).await.is_ok()
                        && stream.outgoing.write_all(&chunk[..length]).await.is_ok();
                if !is_sent {
                    // The target's response says why it has stopped reading.
                    return pending().await;
                }
            }
            sender.failure(&backups.cell).await
        };
        // The target responds only after it has got everything, so `forward` is not cancelled in the middle of a chunk.
        tokio::select! {
            why = forward => Err(why),
            response = response(&backups.cell, *to, &mut stream.incoming) => match response? {
                BackupResponse::Flushed(summary) => Ok(summary),
                _ => Err(unexpected()),
            },
        }
    }

    /// Tells the target to install its copy as the volumes of the index. After an error, it is unknown
    /// whether it has done so.
    pub(super) async fn install(&mut self, generation: Generation) -> Result<(), Refusal> {
        // A broken stream is reported when the response is read.
        let _ = self.stream.write(&Upload::Install { generation }).await;
        match response(&self.backups.cell, self.to, &mut self.stream.incoming).await? {
            BackupResponse::Installed => Ok(()),
            _ => Err(unexpected()),
        }
    }

    /// Closes the stream. The target then deletes a copy that it has not installed.
    pub(super) async fn end(self) {
        drop(self.stream);
        self.sender.end().await;
    }
}

/// Reads the target's next response, skipping heartbeats.
async fn response(
    cell: &Cell,
    target: NodeId,
    incoming: &mut (impl AsyncRead + Unpin),
) -> Result<BackupResponse, Refusal> {
    let read = async {
        loop {
            match timeout(SILENCE_TIMEOUT, frame::read(incoming)).await {
                Ok(Ok(Some(PeerResponse::Backup(response)))) if *response == BackupResponse::Working => {}
                Ok(Ok(Some(PeerResponse::Backup(response)))) => return Ok(*response),
                Ok(Ok(Some(PeerResponse::Refused(refusal)))) => return Err(refusal),
                Ok(Ok(Some(_))) => return Err(unexpected()),
                Ok(Ok(None)) => return Err(connection_lost(cell, target, "it has closed the stream")),
                Ok(Err(why)) => return Err(connection_lost(cell, target, why)),
                Err(_) => return Err(connection_lost(cell, target, "it does not answer")),
            }
        }
    };
    tokio::select! {
        response = read => response,
        why = wait_until_gone(cell, target) => Err(why),
    }
}

/// The target's side of a transfer.
pub(crate) async fn receive(backups: &Backups, source: NodeId, volume_key: VolumeKey, stream: Stream) {
    let Stream { mut outgoing, incoming, .. } = stream;
    let (responses, mut queued) = mpsc::channel(1);
    let mut work = std::pin::pin!(detached(backups, |backups, cancel| async move {
        Arrival { backups, source, volume_key, responses }.run(incoming, cancel).await
    }));
    let last = loop {
        let response = tokio::select! {
            biased;
            Some(response) = queued.recv() => response,
            done = &mut work => break done,
            () = sleep(WORKING_INTERVAL) => BackupResponse::Working,
        };
        if frame::write(&mut outgoing, &PeerResponse::Backup(response.into())).await.is_err() {
            return;
        }
    };
    let last =
        last.map_or_else(PeerResponse::Refused, |()| PeerResponse::Backup(BackupResponse::Installed.into()));
    if frame::write(&mut outgoing, &last).await.is_ok() && outgoing.finish().is_ok() {
        // This only waits for the response to be delivered. There is nothing left to do if it is not.
        let _ = outgoing.stopped().await;
    }
}

/// Volumes that are moving to this node.
struct Arrival {
    backups: Arc<Backups>,
    source: NodeId,
    volume_key: VolumeKey,
    responses: mpsc::Sender<BackupResponse>,
}

impl Arrival {
    async fn run(&self, mut incoming: impl AsyncRead + Unpin, cancel: Cancel) -> Result<(), Refusal> {
        let backups = &*self.backups;
        let repository = step::repository(&self.volume_key);
        let claim = backups.claim(&repository)?;
        let _turn = cancel.or(backups.arrivals.take(&repository)).await?;
        cancel.or(self.fetch_images()).await??;
        let hold = step::hold_for_arrival(backups, &self.volume_key).await?;
        let work = backups.volumes.arrival_dir(&self.volume_key.job, &repository);
        empty_dir(&work).await?;
        let (mut receiver, pipes) =
            Copier::start(backups, RECEIVE_SUBCOMMAND, &work, &self.volume_key).await?;
        let copied = tokio::select! {
            copied = cancel.or(self.copy(&mut incoming, &mut receiver, pipes)) => copied.flatten(),
            why = wait_until_gone(&backups.cell, self.source) => Err(why),
        };
        let installed = match copied {
            Ok(generation) => self.install(&work.join(COPY_DIR), generation).await,
            Err(why) => Err(why),
        };
        // The source's tasks may be waiting for the response, and deleting a large copy takes long.
        tokio::spawn(async move {
            receiver.end().await;
            // The error is logged, and leftovers are deleted at the agent's next start.
            let _ = blocking(move || delete_tree(&work)).await.inspect_err(|why| tracing::warn!("{why}"));
            drop(hold);
            drop(claim);
        });
        installed
    }

    /// Fetches and unpacks the images of the tasks while they still run on the source.
    async fn fetch_images(&self) -> Result<(), Refusal> {
        let backups = &*self.backups;
        backups.cell.catch_up().await;
        for task in moves::tasks(&backups.cell.state(), &self.volume_key) {
            let Ok(spec) = task.job.task_spec(task.index, &task.key, &task.record.images, 0) else {
                continue;
            };
            let mut images = vec![(&*spec.image, own_manifest(&spec.image, spec.pinned())?)];
            images.extend(
                spec.container.images().filter_map(|(name, digest)| Some((name, digest.parse().ok()?))),
            );
            // The volume arrives filled.
            images.retain(|(name, _)| !model::image::folder::is_seed(name));
            let tenant = backups.cell.state().ceilings_of(&task.key.owner).map(|_| task.key.owner.as_str());
            for (name, digest) in images {
                let images = backups.containers.storage.images.charged_to(tenant);
                let fetched = images.prefetch(name, digest).await;
                fetched.map_err(|why| {
                    failed(format_args!("{} cannot get the image {name}: {why}", backups.cell.own_name()))
                })?;
            }
        }
        Ok(())
    }

    /// Receives files until the source asks to install the complete copy. Returns the generation to install
    /// it with.
    async fn copy(
        &self,
        incoming: &mut (impl AsyncRead + Unpin),
        receiver: &mut Copier,
        Pipes { mut input, output }: Pipes,
    ) -> Result<Generation, Refusal> {
        let backups = &*self.backups;
        let cgroup = receiver.cgroup.clone();
        // If the receiver is gone, this transfer is being cancelled.
        let _ = self.responses.send(BackupResponse::Ready).await;
        let feed = async {
            let mut chunk = vec![0; CHUNK_BYTES];
            loop {
                match frame::read(incoming).await.map_err(|why| self.lost(why))? {
                    Some(Upload::Data { bytes }) => {
                        let chunk = chunk.get_mut(..bytes as usize).ok_or_else(unexpected)?;
                        incoming.read_exact(chunk).await.map_err(|why| self.lost(why))?;
                        if input.write_all(chunk).await.is_err() {
                            // `report` finds out why the process has ended.
                            return pending().await;
                        }
                    }
                    Some(Upload::Hurry) => process::set_weight(&cgroup, true),
                    Some(Upload::Install { generation }) => return Ok(generation),
                    None => return Err(self.lost("it aborted the move")),
                }
            }
        };
        let mut is_complete = false;
        let report = async {
            let mut output = BufReader::new(output);
            loop {
                let mut line = String::new();
                // After a read error, the line fails to parse below.
                let _ = (&mut output).take(MAX_LINE_BYTES).read_line(&mut line).await;
                let Ok(Flushed { pass, names, bytes, sent_bytes }) = serde_json::from_str(&line) else {
                    return receiver.failure(&backups.cell).await;
                };
                is_complete = pass == Pass::Last;
                // If the receiver is gone, this transfer is being cancelled.
                let _ = self
                    .responses
                    .send(BackupResponse::Flushed(CopySummary { names, bytes, sent_bytes }))
                    .await;
            }
        };
        let generation = tokio::select! {
            generation = feed => generation?,
            why = report => return Err(why),
        };
        if is_complete { Ok(generation) } else { Err(failed("the copy is not complete")) }
    }

    fn lost(&self, why: impl std::fmt::Display) -> Refusal {
        connection_lost(&self.backups.cell, self.source, why)
    }

    async fn install(&self, copy: &Path, generation: Generation) -> Result<(), Refusal> {
        let backups = &*self.backups;
        let key = &self.volume_key;
        let node = backups.cell.own_name();
        let _quiet = backups.volumes.block_starts(&key.job.owner).await;
        if is_in_use(backups, key).await? {
            return Err(failed(format_args!("a task on {node} uses volumes of {key}")));
        }
        let copy = copy.to_owned();
        on_disk(backups, key, move |volumes, key| {
            volumes.install_moved(&key.job, key.index, &copy, generation)
        })
        .await
        .map_err(|why| failed(format_args!("{node} cannot install the volumes: {why}")))
    }
}
