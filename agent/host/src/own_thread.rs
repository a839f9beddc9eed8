//! Runs blocking work whose duration a user controls, such as waiting for their command. Such work must not
//! use `spawn_blocking`, whose few threads are needed for the starts, logs and measurements of all tasks.

use std::{io, thread};

use tokio::sync::oneshot;

/// Runs `work` in a new thread. The work continues even if the future is dropped.
pub async fn in_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    thread::Builder::new().spawn(move || drop(sender.send(work())))?;
    result.await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn waiting_takes_no_thread_of_the_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        let waits = in_own_thread(move || receiver.recv_timeout(std::time::Duration::from_secs(20)));
        let sends = async { tokio::task::spawn_blocking(move || sender.send(())).await };
        runtime.block_on(async { tokio::join!(waits, sends) }).0.unwrap().unwrap();
    }
}
