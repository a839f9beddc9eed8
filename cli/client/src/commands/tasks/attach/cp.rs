//! `covey task cp`.

use std::{
    collections::VecDeque,
    io::{self, BufWriter, Read, Write},
    path::{Path, PathBuf},
    thread,
};

use api::{
    calls,
    documents::attach::{Copied, CopyStarted},
};
use futures_util::future::OptionFuture;
use gossip::{
    client::StreamHalves,
    parts::{Part, Parts},
};
use indicatif::ProgressBar;
use model::error::Refusal;
use oci_copy::{self as copy, CopyStats, Destination};
use serde_json::{Value, json};
use tokio::{
    io::AsyncRead,
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{CHUNK_SIZE, CLOSE_TIMEOUT, PartSender, next_part};
use crate::{
    args::{
        tasks::attach::{CopyPath, Cp},
        values::names::{Target, TaskName},
    },
    commands::jobs::once::shell::with_path,
    commands::signals::Signals,
    document,
    failure::Failure,
    os::{Signal, SignalKind, signal},
    output,
    session::Session,
};

const PROGRESS: &str = "{spinner} {bytes} copied, {bytes_per_sec}";

pub(crate) async fn cp(args: Cp, session: &Session) -> Result<(), Failure> {
    let previous = args.previous;
    let refuse = |why: &str| Err(Failure::Arguments(why.into()));
    let copied = match (args.source, args.destination) {
        (CopyPath::Task(task, path), CopyPath::Local(to)) => {
            copy_out(session, task, path, previous, Some(to)).await
        }
        (CopyPath::Task(task, path), CopyPath::Stream) => {
            // Standard output is the archive, so no summary is printed.
            return copy_out(session, task, path, previous, None).await.map(drop);
        }
        (_, CopyPath::Task(..)) if previous => {
            refuse("--previous only copies from a task: nothing can be copied into a run that has ended")
        }
        (CopyPath::Local(from), CopyPath::Task(task, path)) => copy_in(session, Some(from), task, path).await,
        (CopyPath::Stream, CopyPath::Task(task, path)) => copy_in(session, None, task, path).await,
        (CopyPath::Task(..), CopyPath::Task(..)) => {
            refuse("cannot copy between two tasks: copy to a local path first")
        }
        _ => refuse("SRC or DST must be a path in a task: JOB/INDEX:PATH, for example web/0:/etc/hosts"),
    };
    session.out.print(&copied?, output::copied)
}

async fn copy_out(
    session: &Session,
    target: Target,
    path: String,
    previous: bool,
    to: Option<PathBuf>,
) -> Result<Value, Failure> {
    let task = only_task(target, session).await?;
    if previous {
        return download(session, task, path, previous, to).await;
    }
    Box::pin(with_path(task, &path, |task| download(session, task, path.clone(), false, to), session)).await
}

async fn copy_in(
    session: &Session,
    from: Option<PathBuf>,
    target: Target,
    path: String,
) -> Result<Value, Failure> {
    let task = only_task(target, session).await?;
    Box::pin(with_path(task, &path, |task| upload(session, from, task, path.clone()), session)).await
}

/// Resolves a job to its only task. Picking one of several would hide that the others do not get the files.
async fn only_task(target: Target, session: &Session) -> Result<TaskName, Failure> {
    let Target { job, index } = target;
    if let Some(index) = index {
        return Ok(TaskName { job, index });
    }
    let tasks = session.read(calls::ListTasks { job: Some(job.clone()) }).await?.items;
    if tasks.len() > 1 {
        return Err(Failure::Arguments(format!("{job} has several tasks: name one, as in {job}/0:PATH")));
    }
    Ok(TaskName { job, index: tasks.first().map_or(0, |task| task.index) })
}

fn interrupts() -> Result<Signal, Failure> {
    signal(SignalKind::interrupt()).map_err(Failure::system("handle signals"))
}

fn interrupted() -> Failure {
    Failure::Interrupted {
        goes_on: "partial files were removed".into(),
        hint: "repeat the command to copy everything".into(),
    }
}

/// Copies `path` out of a task. `to` is a local path, or `None` to write a tar archive to standard output.
async fn download(
    session: &Session,
    TaskName { job, index }: TaskName,
    path: String,
    previous: bool,
    to: Option<PathBuf>,
) -> Result<Value, Failure> {
    let task = TaskName { job: job.clone(), index };
    let (first, stream) = session.open_stream(calls::CopyOut { job, index, path, previous }).await?;
    let over = document::read::<CopyStarted>(&first)?.over;
    if over && !previous {
        say!("covey: {task} is not running on any reachable node: copying the files of its last run there");
    }
    receive(stream, to).await
}

/// Unpacks the archive in a stream of parts at `to`, or passes the stream to standard output.
pub(crate) async fn receive((from, to_node): StreamHalves, to: Option<PathBuf>) -> Result<Value, Failure> {
    // Only files need a clean-up, and a blocked standard output must not delay a signal.
    let mut signals = to.is_some().then(Signals::new).transpose()?;
    let (pieces, received) = mpsc::channel(4);
    let (done, unpacked) = oneshot::channel();
    let bar = output::bar(PROGRESS);
    let shown = bar.clone();
    thread::spawn(move || {
        let mut archive = ArchiveReader { pieces: received, current: VecDeque::new(), ended: false };
        let copied = match to {
            Some(to) => copy::unpack(archive, &Destination::Place(to), None, &mut |bytes| shown.inc(bytes)),
            None => {
                let stdout = &mut io::stdout().lock();
                let passed = io::copy(&mut archive, stdout).and_then(|_| stdout.flush());
                passed.map(|()| CopyStats::default()).map_err(copy::Error::Archive)
            }
        };
        // Sending fails only if the download has already given up.
        let _ = done.send(copied);
    });
    let mut parts = Parts::new(from);
    let ended = loop {
        let part = tokio::select! {
            part = next_part(&mut parts) => part,
            Some(_) = OptionFuture::from(signals.as_mut().map(Signals::next)) => break Err(interrupted()),
        };
        match part {
            // If unpacking has failed, `unpacked` has the error.
            Ok(Part::Out(bytes)) => {
                if pieces.send(bytes).await.is_err() {
                    break Ok(());
                }
            }
            Ok(Part::End(_)) => {
                // If unpacking has already ended, `unpacked` has its result.
                let _ = pieces.send(Vec::new()).await;
                break Ok(());
            }
            Ok(_) => {}
            Err(why) => break Err(why),
        }
    };
    // Closing the channel makes unpacking fail, unless the empty end marker was sent first.
    drop((pieces, to_node));
    let copied = unpacked.await.map_err(|_| Failure::stream_broke("the copy was interrupted"));
    bar.finish_and_clear();
    ended?;
    let CopyStats { files, bytes, skipped } = copied??;
    Ok(json!(Copied { files, bytes, skipped }))
}

/// Reads an archive from a channel. An empty piece marks the end; a closed channel before that is an error.
struct ArchiveReader {
    pieces: mpsc::Receiver<Vec<u8>>,
    /// The rest of the piece that is being read.
    current: VecDeque<u8>,
    ended: bool,
}

impl Read for ArchiveReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() && !self.ended {
            self.current = self.pieces.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?.into();
            self.ended = self.current.is_empty();
        }
        self.current.read(buffer)
    }
}

/// Copies into `path` of a task. `from` is a local path, or `None` to read a tar archive from standard input; all of it is unpacked
/// into the directory `path`.
async fn upload(
    session: &Session,
    from: Option<PathBuf>,
    TaskName { job, index }: TaskName,
    path: String,
) -> Result<Value, Failure> {
    if let Some(from) = &from {
        // Fails before the node is contacted if the file does not exist.
        let unreadable = |source| Failure::Copy(copy::Error::Io { op: "read", path: from.clone(), source });
        std::fs::metadata(from).map_err(unreadable)?;
    }
    let all = from.is_none();
    let (_, (answers, to)) = session.open_stream(calls::CopyIn { job, index, path, all }).await?;
    let sender = PartSender::new(to);
    let (done, packed) = oneshot::channel();
    let bar = output::bar(PROGRESS);
    let shown = bar.clone();
    let outlet = sender.clone();
    thread::spawn(move || drop(done.send(pack(from.as_deref(), &outlet, &shown))));
    let ended = upload_result(answers, packed, &sender).await;
    bar.finish_and_clear();
    ended
}

/// Waits for the result of an upload. Closes the stream if the upload must be aborted.
async fn upload_result(
    answers: Box<dyn AsyncRead + Send + Unpin>,
    mut packed: oneshot::Receiver<Result<(), copy::Error>>,
    sender: &PartSender,
) -> Result<Value, Failure> {
    let mut parts = Parts::new(answers);
    let mut interrupts = interrupts()?;
    let ended = loop {
        tokio::select! {
            part = next_part(&mut parts) => match part? {
                Part::Taken(bytes) => sender.window.add_permits(bytes as usize),
                Part::End(copied) => return Ok(copied),
                _ => {}
            },
            done = &mut packed, if !packed.is_terminated() => match done {
                Ok(Ok(())) => {}
                // The node stopped reading, and sends the reason.
                Ok(Err(error)) if is_broken_pipe(&error) => match timeout(CLOSE_TIMEOUT, read_refusal(&mut parts)).await {
                    Ok(Some(refusal)) => return Err(refusal.into()),
                    _ => break Failure::Copy(error),
                },
                Ok(Err(error)) => break Failure::Copy(error),
                Err(_) => break Failure::stream_broke("the copy was interrupted"),
            },
            Some(()) = interrupts.recv() => break interrupted(),
        }
    };
    sender.hang_up(&mut parts).await;
    Err(ended)
}

/// Whether the node stopped reading. `PartSender::send` is the only source of this error.
fn is_broken_pipe(error: &copy::Error) -> bool {
    let (copy::Error::Io { source, .. } | copy::Error::Archive(source)) = error else { return false };
    source.kind() == io::ErrorKind::BrokenPipe
}

/// Reads parts until the node's error.
async fn read_refusal<R: AsyncRead + Unpin>(parts: &mut Parts<R>) -> Option<Refusal> {
    loop {
        if let Part::Failed(refusal) = parts.next().await.ok()?? {
            return Some(refusal);
        }
    }
}

/// Sends the archive of `from`, or of standard input. Blocking.
fn pack(from: Option<&Path>, sender: &PartSender, bar: &ProgressBar) -> Result<(), copy::Error> {
    let mut outlet = BufWriter::with_capacity(CHUNK_SIZE, sender);
    let packed = match from {
        Some(path) => copy::pack(path, &mut outlet, &mut |bytes| bar.inc(bytes)).map(drop),
        None => io::copy(&mut io::stdin().lock(), &mut outlet).map(drop).map_err(copy::Error::Archive),
    };
    let sent = packed.and_then(|()| outlet.flush().map_err(copy::Error::Archive));
    // Discard the buffer. Dropping the writer would flush the rest of a failed archive.
    let _ = outlet.into_parts();
    sent.and_then(|()| sender.blocking_send(Part::InEnd).map_err(copy::Error::Archive))
}
