//! The protocol between the agent and the SQL process. Each message is a line of JSON. Both sides are the
//! same binary.

use std::panic::RefUnwindSafe;

use model::error::{ErrorCode, Refusal};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use wire::observe::sql::{Page, Scan};

/// The agent's first message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Start {
    pub sql: String,
    /// The value of `current_user()`.
    pub user: String,
    /// The limits of the process.
    pub memory_bytes: u64,
    pub seconds: u32,
}

/// A message from the SQL process to the agent. The process chooses the number of each scan.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum FromChild {
    Open(u32, Scan),
    /// Requests the next page of a scan. The agent responds with a [`NextPage`].
    Next(u32),
    Close(u32),
    /// The statement is valid, and its result has these columns.
    Columns(Vec<String>),
    Rows(Vec<Vec<Value>>),
    Done,
    Failed(Refusal),
}

/// A page and the number of its source file, or `None` at the end of the scan.
pub type NextPage = Option<(u16, Page)>;

/// The agent, as the engine sees it.
pub(crate) trait Agent: Send + Sync + RefUnwindSafe {
    fn send(&self, message: FromChild);
    /// Sends `Next`, and waits for the response.
    fn next_page(&self, scan: u32) -> NextPage;
}

/// Returns the error for a statement that exceeds its memory limit.
pub fn out_of_memory(memory_bytes: u64) -> Refusal {
    let message = format!("the statement needs more than {} MiB of memory", memory_bytes >> 20);
    Refusal::new(ErrorCode::TooLarge, message, Some(LESS_HINT))
}

/// The hint for a statement that exceeds a resource limit.
pub const LESS_HINT: &str =
    "ask for fewer rows or columns, for example with a condition on time_s, owner or job";
