//! Requests on the socket of a task with an identity (docs/automation.md).

use std::sync::Arc;

use axum::http::HeaderMap;
use model::error::Refusal;
use tokio::sync::Semaphore;

use crate::{
    backend::{Account, Backend, MAX_BUFFERED_BYTES},
    guard::bearer,
    keys::Caller,
};

/// Verifies the task credential that a request presents.
pub type CheckCredential = Arc<dyn Fn(&str) -> Result<(), Refusal> + Send + Sync>;

/// A memory budget for request bodies and unsent responses, shared by several tasks. It is as large as one
/// login's. Clones share the budget.
#[derive(Clone)]
pub struct TaskMemory(Arc<Semaphore>);

impl Default for TaskMemory {
    fn default() -> TaskMemory {
        TaskMemory(Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)))
    }
}

/// A task that acts as an HTTP client. Clones share its limits.
#[derive(Clone)]
pub struct TaskClient {
    account: Arc<Account>,
    check: CheckCredential,
}

impl TaskClient {
    /// Creates a client whose calls reach `backend` on behalf of `caller`.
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
