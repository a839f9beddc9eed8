//! Stops the Raft core while the daemon changes the cell generation.

use std::sync::Arc;

use tokio::{
    sync::{mpsc, oneshot},
    task::spawn_blocking,
};

use super::{RaftSupervisor, Request};
use crate::{
    Disk, DiskError, Halted, LedgerFile, ProposeError, Role,
    generation::{self, Replacement},
};

/// Asks the supervisor to stop the core.
pub(crate) type Halt = oneshot::Sender<Result<Halted, ProposeError>>;

impl RaftSupervisor {
    /// Stops the core, and starts it again when the caller has replaced the log or has given up. After an error no core runs.
    pub(super) async fn halt(
        &mut self,
        caller: Halt,
        queue: &mut mpsc::Receiver<Request>,
    ) -> Result<(), ProposeError> {
        self.setup.core.send_replace(None);
        self.role_task.abort();
        // The task was just aborted, so a cancellation error is expected.
        let _ = (&mut self.role_task).await;
        self.setup.role.send_replace(Role::Follower { leader: None });
        // This fails only if the core panicked, in which case it has stopped anyway.
        let _ = self.raft.shutdown().await;
        // Reopening the file rejects any writes that the stopped core still has queued.
        let logged = match self.reopen().await {
            Ok(()) => self.on_disk(generation::replay).await,
            Err(error) => Err(error),
        };
        let logged = match logged {
            Ok(logged) => Arc::new(logged),
            Err(error) => {
                // The caller may have stopped waiting. The error is also returned to the supervisor.
                let _ = caller.send(Err(error.clone()));
                return Err(error);
            }
        };
        let committed = self.setup.view.ledger();
        let is_newer =
            logged.cell_generation() == committed.cell_generation() && logged.applied > committed.applied;
        let newest = if is_newer { logged } else { committed.clone() };
        let (next, replacement) = oneshot::channel();
        // If the caller is gone, `next` is dropped.
        drop(caller.send(Ok(Halted { committed, newest, next })));
        let Ok(Replacement { ledger, leads, done }) = replacement.await else { return self.restart().await };
        let leader = leads.then_some(self.setup.node);
        let replaced = async {
            let changes = self.on_disk(move |file| generation::replacement(file, ledger, leader)).await?;
            self.setup.file.write(changes).await?;
            // Reject the queued proposals, which were meant for the old generation.
            while let Ok(request) = queue.try_recv() {
                // The proposer may have stopped waiting.
                let _ = request.reply.send(Err(ProposeError::NotLeader { leader: None }));
            }
            self.restart().await
        };
        let replaced = replaced.await;
        // The caller may have stopped waiting. The result is also returned to the supervisor.
        let _ = done.send(replaced.clone());
        replaced
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce(&LedgerFile) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, ProposeError> {
        let file = self.setup.file.clone();
        Ok(spawn_blocking(move || job(&file)).await.map_err(ProposeError::core)??)
    }
}
