//! Copies data between a stream of parts and pipes, terminals or connections.

use std::{
    io,
    os::fd::OwnedFd,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
};

use gossip::parts::{INPUT_WINDOW_BYTES, MAX_PART_BYTES, Part, Parts};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, unix::AsyncFd},
    sync::mpsc,
};

use crate::request::connection::{Incoming, Out};

/// Number of output parts that are buffered for the client.
const MAX_BUFFERED_PARTS: usize = 4;

/// Sends parts to the client. Several tasks can use it.
pub(super) type PartSender = mpsc::Sender<Part>;

pub(super) fn output_channel() -> (PartSender, mpsc::Receiver<Part>) {
    mpsc::channel(MAX_BUFFERED_PARTS)
}

/// Sends the queued parts to the client, up to and including the last part.
pub(super) async fn send_output(mut queued: mpsc::Receiver<Part>, out: &mut Out) {
    while let Some(part) = queued.recv().await {
        let last = matches!(part, Part::End(_) | Part::Failed(_));
        if out.part(&part).await.is_err() || last {
            return;
        }
    }
}

/// The receiving end of the queue for the client's input.
pub(super) struct Input {
    receiver: mpsc::UnboundedReceiver<Option<Vec<u8>>>,
    /// Bytes that were received and not written yet. The input window limits them.
    waiting: Arc<AtomicUsize>,
}

/// The sending end of the queue for the client's input.
pub(super) struct Inlet {
    sender: mpsc::UnboundedSender<Option<Vec<u8>>>,
    waiting: Arc<AtomicUsize>,
}

pub(super) fn input() -> (Inlet, Input) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let waiting = Arc::new(AtomicUsize::new(0));
    (Inlet { sender, waiting: waiting.clone() }, Input { receiver, waiting })
}

impl Inlet {
    /// Reads the client's parts: queues the input, and passes all other parts to `other`. Returns when the
    /// client disconnects or exceeds the input window.
    pub(super) async fn read_parts(self, read: Incoming<'_>, mut other: impl FnMut(Part)) {
        let mut parts = Parts::new(read);
        while let Ok(Some(part)) = parts.next().await {
            match part {
                Part::In(bytes) => {
                    let waiting = self.waiting.fetch_add(bytes.len(), Ordering::Relaxed) + bytes.len();
                    if waiting > INPUT_WINDOW_BYTES {
                        return;
                    }
                    // If the writer has finished, further input is deliberately discarded.
                    let _ = self.sender.send(Some(bytes));
                }
                Part::InEnd => drop(self.sender.send(None)),
                part => other(part),
            }
        }
    }
}

/// The format in which input is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    Bytes,
    /// In chunks, so that the reader can distinguish the end from a broken stream.
    Chunks,
    /// To a terminal, where a control character marks the end.
    Keys,
}

/// Writes the input until its end. A closed `sink` is not a failure, because a command need not read its
/// input.
pub(super) async fn feed(mut input: Input, sink: impl AsyncWrite + Unpin, how: Framing, output: PartSender) {
    const END_OF_INPUT: u8 = 4;
    let mut sink = Some(sink);
    while let Some(bytes) = input.receiver.recv().await {
        let Some(bytes) = bytes else {
            if let Some(sink) = &mut sink {
                let last: &[u8] = match how {
                    Framing::Bytes => &[],
                    Framing::Chunks => &oci::attach::copy::END_CHUNK,
                    Framing::Keys => &[END_OF_INPUT],
                };
                // The command may already have closed its input.
                let _ = sink.write_all(last).await;
                // A sink that is already closed needs no shutdown.
                let _ = sink.shutdown().await;
            }
            if how != Framing::Keys {
                return;
            }
            continue;
        };
        if let Some(to) = &mut sink {
            let written = async {
                if how == Framing::Chunks {
                    to.write_all(&oci::attach::copy::chunk_header(bytes.len() as u32)).await?;
                }
                to.write_all(&bytes).await
            };
            if written.await.is_err() {
                sink = None;
            }
        }
        input.waiting.fetch_sub(bytes.len(), Ordering::Relaxed);
        if output.send(Part::Taken(bytes.len() as u32)).await.is_err() {
            return;
        }
    }
}

/// Sends all output of `source` to the client.
pub(super) async fn drain(mut source: impl AsyncRead + Unpin, part: fn(Vec<u8>) -> Part, output: PartSender) {
    let mut buffer = vec![0; MAX_PART_BYTES];
    // The end of a terminal is reported as a read error.
    while let Ok(read @ 1..) = source.read(&mut buffer).await {
        if output.send(part(buffer[..read].to_vec())).await.is_err() {
            return;
        }
    }
}

/// The master side of a terminal, for both directions.
#[derive(Clone)]
pub(super) struct Terminal(Arc<AsyncFd<OwnedFd>>);

impl Terminal {
    pub(super) fn new(master: OwnedFd) -> io::Result<Terminal> {
        fcntl(&master, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        // SAFETY: the registered value owns the descriptor and only gives out references to it.
        let registered = unsafe { AsyncFd::register(master) };
        Ok(Terminal(Arc::new(registered.map_err(io::Error::from)?)))
    }

    pub(super) fn resize(&self, size: oci::attach::exec::WindowSize) {
        // An error means that the terminal is closed, so its size is irrelevant.
        let _ = oci::attach::exec::resize(self.0.get_ref(), size);
    }
}

impl AsyncRead for Terminal {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.0.poll_read_ready(cx))?;
            let into = buffer.initialize_unfilled();
            let done = ready.try_io(|fd| Ok(nix::unistd::read(fd, into)?));
            if let Ok(read) = done {
                return Poll::Ready(read.map(|read| buffer.advance(read)));
            }
        }
    }
}

impl AsyncWrite for Terminal {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.0.poll_write_ready(cx))?;
            if let Ok(written) = ready.try_io(|fd| Ok(nix::unistd::write(fd, bytes)?)) {
                return Poll::Ready(written);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
