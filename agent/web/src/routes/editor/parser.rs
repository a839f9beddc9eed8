//! Parses users' texts on separate threads, so that a slow text does not delay other requests.

use std::thread;

use model::error::Refusal;
use tokio::sync::{Semaphore, oneshot};

use crate::{error::internal, route::Context};

/// The TOML parser can build a tree of 6,400 levels before covey checks the depth, and drops that tree recursively.
const STACK_BYTES: usize = 64 << 20;

/// Limits the number of threads. One login can use only one of them.
static THREADS: Semaphore = Semaphore::const_new(3);

pub(super) async fn run<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    let login_permit = context.client.account.parser.clone().acquire_owned().await.map_err(failed)?;
    parse_in_thread(move || {
        let result = work();
        drop(login_permit);
        result
    })
    .await
}

/// Runs a parser on one of the few threads that are reserved for the texts of users.
///
/// # Errors
/// Fails if the thread cannot start, or if `work` panics.
pub async fn parse_in_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    let thread_permit = THREADS.acquire().await.map_err(failed)?;
    let parse = move || {
        let result = work();
        // The thread owns the permit, so a client cannot start more threads by disconnecting.
        drop(thread_permit);
        result
    };
    in_thread(parse).await
}

/// The thread has no name, because the agent treats a named thread as one of its components and exits if it panics.
async fn in_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    let (sender, receiver) = oneshot::channel();
    // Sending fails only if the client has disconnected.
    let body = move || drop(sender.send(work()));
    thread::Builder::new().stack_size(STACK_BYTES).spawn(body).map_err(failed)?;
    receiver.await.map_err(failed)
}

fn failed(why: impl std::error::Error) -> Refusal {
    internal(format!("cannot run the parser: {why}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::error::ErrorCode;

    use super::*;

    #[tokio::test]
    async fn a_panic_of_the_parser_fails_only_its_request() {
        assert_eq!(in_thread::<()>(|| panic!("a bug")).await.unwrap_err().code, ErrorCode::Internal);
        assert!(in_thread(|| thread::current().name().is_none()).await.unwrap());
    }
}
