//! Verbs that open a stream to a task: exec, cp, port-forward. Here is what they share.

mod cp;
mod exec;
mod forward;
pub(super) mod terminal;

use std::{io, sync::Arc, time::Duration};

use gossip::parts::{self, INPUT_WINDOW_BYTES, Part, Parts};
use placement::{error::ErrorCode, task::State};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    runtime::Handle,
    sync::{Semaphore, mpsc},
    task::AbortHandle,
    time::timeout,
};
use wire::calls;

use crate::{
    failure::Failure,
    names::{Target, TaskName},
    session::Session,
};

pub(super) use self::{
    cp::cp,
    exec::exec,
    forward::{listen, port_forward},
};

/// Bytes of input that are sent in one part.
const CHUNK_SIZE: usize = 32 << 10;

/// Parts that may wait to be sent.
const MAX_QUEUED_PARTS: usize = 4;

/// How long the node has to kill a command or remove a partial copy, or to send its error.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends parts to the node. When all clones are dropped it closes this direction of the stream, which tells the node that the client
/// is done.
#[derive(Clone)]
struct PartSender {
    queue: mpsc::Sender<Part>,
    /// Flow control: the bytes of input that may be sent before the node acknowledges more.
    window: Arc<Semaphore>,
    sending: AbortHandle,
    runtime: Handle,
}

impl PartSender {
    fn new(mut to: Box<dyn AsyncWrite + Send + Unpin>) -> Self {
        let (queue, mut parts) = mpsc::channel::<Part>(MAX_QUEUED_PARTS);
        let sending = tokio::spawn(async move {
            while let Some(part) = parts.recv().await {
                // A node that stops reading sends the reason in its own parts.
                if parts::write(&mut to, &part).await.is_err() {
                    break;
                }
            }
            let _ = to.shutdown().await;
        });
        let window = Arc::new(Semaphore::new(INPUT_WINDOW_BYTES));
        PartSender { queue, window, sending: sending.abort_handle(), runtime: Handle::current() }
    }

    /// Input waits for room in the window. Fails with `BrokenPipe` if the node has stopped reading.
    async fn send(&self, part: Part) -> io::Result<()> {
        if let Part::In(bytes) = &part {
            self.window.acquire_many(bytes.len() as u32).await.map_err(io::Error::other)?.forget();
        }
        self.queue.send(part).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn blocking_send(&self, part: Part) -> io::Result<()> {
        self.runtime.block_on(self.send(part))
    }

    /// Closes the stream, although the thread that reads the input may keep its clone for ever. Waits for the node to do the same.
    async fn hang_up(&self, parts: &mut Parts<impl AsyncRead + Unpin>) {
        self.sending.abort();
        self.queue.closed().await;
        let _ = timeout(CLOSE_TIMEOUT, async { while let Ok(Some(_)) = parts.next().await {} }).await;
    }
}

/// Sends input. Blocking.
impl io::Write for &PartSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_SIZE);
        self.blocking_send(Part::In(bytes[..length].to_vec())).map(|()| length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The next part from the node. Its refusal and the end of the stream are errors.
async fn next_part(parts: &mut Parts<impl AsyncRead + Unpin>) -> Result<Part, Failure> {
    match parts.next().await.map_err(Failure::stream_broke)? {
        Some(Part::Failed(refusal)) => Err(refusal.into()),
        part => part.ok_or_else(|| Failure::stream_broke("it closed the connection")),
    }
}

/// The task that `target` names; of a job its first task that runs. If there are others, a message says which one it is.
async fn running_task(target: Target, session: &Session) -> Result<TaskName, Failure> {
    let Target { job, index } = target.clone();
    if let Some(index) = index {
        return Ok(TaskName { job, index });
    }
    let tasks = session.read(calls::ListTasks { job: Some(job.clone()) }).await?.items;
    let mut running = tasks.iter().filter(|task| task.state.is(State::Running)).map(|task| task.index);
    let Some(index) = running.next() else {
        let hint = format!("`covey why {target}` shows why");
        return Err(Failure::new(ErrorCode::NotFound, format!("no task of {target} runs"), Some(&hint)));
    };
    let task = TaskName { job, index };
    if running.next().is_some() {
        say!("covey: using {task}, the first of several tasks");
    }
    Ok(task)
}
