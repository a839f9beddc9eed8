//! Keeps the async runtime going while synchronous code waits for the disk. The agent has as few as two
//! worker threads, so a slow flush on one of them could delay Raft's heartbeats.

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

/// Runs `work` on this thread. If this is a worker of the runtime, another thread takes over its other tasks.
/// Async code should use `spawn_blocking` instead.
pub fn without_stalling<T>(work: impl FnOnce() -> T) -> T {
    let has_workers =
        Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_workers { block_in_place(work) } else { work() }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_the_only_worker_waits() {
        let waiting = tokio::spawn(async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            without_stalling(|| receiver.recv_timeout(Duration::from_secs(60)))
        });
        waiting.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_runtime_without_workers_runs_the_work_directly() {
        assert_eq!(without_stalling(|| 7), 7);
    }
}
