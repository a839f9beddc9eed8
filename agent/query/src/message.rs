//! What the agent and the process of a statement say to each other: a line of JSON for each message. Both are the same binary.

use std::panic::RefUnwindSafe;

use placement::{error::ErrorCode, ledger::Refusal};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use wire::sql::{Page, Scan};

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

/// A message of the process. Scans have numbers that it chooses.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum FromChild {
    Open(u32, Scan),
    /// The agent answers with a [`NextPage`].
    Next(u32),
    Close(u32),
    /// The statement is valid, and its result has these columns.
    Columns(Vec<String>),
    Rows(Vec<Vec<Value>>),
    Done,
    Failed(Refusal),
}

/// A page, with a number for the file that it comes from. None: the scan is complete.
pub type NextPage = Option<(u16, Page)>;

/// The agent, as the engine sees it.
pub(crate) trait Agent: Send + Sync + RefUnwindSafe {
    fn send(&self, message: FromChild);
    /// Sends `Next`, and waits for the answer.
    fn next_page(&self, scan: u32) -> NextPage;
}

/// The error of a statement that needs more memory than it may have.
pub fn out_of_memory(memory_bytes: u64) -> Refusal {
    let message = format!("the statement needs more than {} MiB of memory", memory_bytes >> 20);
    Refusal::new(ErrorCode::TooLarge, message, Some(LESS_HINT))
}

/// What helps if a statement takes too much.
pub const LESS_HINT: &str =
    "ask for fewer rows or columns, for example with a condition on time_s, owner or job";
