//! Parses users' texts on separate threads, so that a slow text does not delay other requests.

use std::thread;

use model::error::{ErrorCode, Refusal};
use tokio::sync::{Semaphore, oneshot};

use crate::route::Context;

/// The TOML parser can build a tree of 6,400 levels before covey checks the depth, and drops that tree recursively.
const STACK_BYTES: usize = 64 << 20;

/// Limits the number of threads. One login can use only one of them.
static THREADS: Semaphore = Semaphore::const_new(3);

pub(super) async fn run<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    let login_permit = context.client.account.parser.clone().acquire_owned().await.map_err(failed)?;
    let thread_permit = THREADS.acquire().await.map_err(failed)?;
    let (sender, receiver) = oneshot::channel();
    let parse = move || {
        // Sending fails only if the client has disconnected.
        let _ = sender.send(work());
        // The thread owns the permits, so a client cannot start more threads by disconnecting.
        drop(thread_permit);
        drop(login_permit);
    };
    thread::Builder::new().name("editor".to_owned()).stack_size(STACK_BYTES).spawn(parse).map_err(failed)?;
    receiver.await.map_err(failed)
}

fn failed(why: impl std::error::Error) -> Refusal {
    Refusal::new(ErrorCode::Internal, format!("cannot run the parser: {why}"), None)
}
