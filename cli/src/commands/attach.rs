//! Verbs that open a stream to a task: exec, cp, port-forward. Here is what they share.

mod cp;
mod exec;
mod forward;
pub(super) mod terminal;

use std::sync::{Arc, Condvar, Mutex, PoisonError};

use gossip::parts::{self, INPUT_WINDOW_BYTES, Part, Parts};
use placement::{ledger::Refusal, task::State};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    task::JoinHandle,
};
use wire::{
    ReadCall,
    documents::{List, task::Task},
};

pub(super) use self::{
    cp::cp,
    exec::exec,
    forward::{listen, port_forward},
};
use crate::{
    failure::Failure,
    names::{Target, TaskName},
    session::Session,
};

/// Bytes of input that are sent in one part.
const CHUNK_SIZE: usize = 32 << 10;

/// Parts that may wait to be sent.
const MAX_QUEUED_PARTS: usize = 4;

/// Starts a task that sends parts to the node. When all senders are dropped it closes this direction of the stream, which tells
/// the node that the client is done.
fn part_sender(mut to: Box<dyn AsyncWrite + Send + Unpin>) -> (mpsc::Sender<Part>, JoinHandle<()>) {
    let (sender, mut parts) = mpsc::channel::<Part>(MAX_QUEUED_PARTS);
    let sending = tokio::spawn(async move {
        while let Some(part) = parts.recv().await {
            // A node that stops reading sends the reason in its own parts.
            if parts::write(&mut to, &part).await.is_err() {
                break;
            }
        }
        let _ = to.shutdown().await;
    });
    (sender, sending)
}

/// Flow control: the bytes of input that may be sent before the node acknowledges more.
#[derive(Clone)]
struct SendWindow(Arc<(Mutex<usize>, Condvar)>);

impl SendWindow {
    fn new() -> SendWindow {
        SendWindow(Arc::new((Mutex::new(INPUT_WINDOW_BYTES), Condvar::new())))
    }

    /// Blocks until `bytes` may be sent.
    fn acquire(&self, bytes: usize) {
        let (left, more) = &*self.0;
        let left = left.lock().unwrap_or_else(PoisonError::into_inner);
        *more.wait_while(left, |left| *left < bytes).unwrap_or_else(PoisonError::into_inner) -= bytes;
    }

    /// The node has read `bytes`.
    fn release(&self, bytes: u32) {
        let (left, more) = &*self.0;
        *left.lock().unwrap_or_else(PoisonError::into_inner) += bytes as usize;
        more.notify_all();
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
    let tasks = session.read::<List<Task>>(ReadCall::Tasks { job: Some(job.clone()) }).await?.items;
    let mut running = tasks.iter().filter(|task| task.state.is(State::Running)).map(|task| task.index);
    let Some(index) = running.next() else {
        let hint = format!("`covey why {target}` shows why");
        return Err(Refusal::new("not_found", format!("no task of {target} runs"), Some(&hint)).into());
    };
    let task = TaskName { job, index };
    if running.next().is_some() {
        say!("covey: using {task}, the first of several tasks");
    }
    Ok(task)
}
