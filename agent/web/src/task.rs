//! Requests on the socket of a task with an identity (docs/identity.md).

use std::sync::Arc;

use axum::http::HeaderMap;
use placement::ledger::Refusal;
use tokio::sync::Semaphore;

use crate::{
    backend::{Account, Backend, MAX_BUFFERED_BYTES},
    guard::bearer,
    keys::Caller,
};

/// Checks the text that a request has sent as the task's credential.
pub type CheckCredential = Arc<dyn Fn(&str) -> Result<(), Refusal> + Send + Sync>;

/// The memory for bodies and unsent answers that several tasks share: as much as one login has. Clones are the same.
#[derive(Clone)]
pub struct TaskMemory(Arc<Semaphore>);

impl Default for TaskMemory {
    fn default() -> TaskMemory {
        TaskMemory(Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)))
    }
}

/// A task as the sender of requests. Clones share its limits.
#[derive(Clone)]
pub struct TaskClient {
    account: Arc<Account>,
    check: CheckCredential,
}

impl TaskClient {
    /// `backend` gets its calls as those of `caller`.
    pub fn new(
        caller: Caller,
        backend: Arc<dyn Backend>,
        memory: TaskMemory,
        check: CheckCredential,
    ) -> Self {
        TaskClient { account: Arc::new(Account::new(caller, backend).with_memory(memory.0)), check }
    }

    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<Arc<Account>, Refusal> {
        (self.check)(bearer(headers).unwrap_or_default()).map(|()| self.account.clone())
    }
}
