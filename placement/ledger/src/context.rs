//! What a command knows about the entry that it arrived in.

use std::sync::Arc;

use model::{
    ids::{NodeId, Principal},
    job::Job,
};
use serde_json::Value;

/// Returns the job of a document if this process has already parsed it.
pub(crate) type FindParsed<'a> = &'a dyn Fn(&Value) -> Option<Arc<Job>>;

/// The context of a command.
pub struct Context<'a> {
    /// The entry's index.
    pub(crate) index: u64,
    /// The cell generation.
    pub(crate) cell: u64,
    /// The proposer's wall clock.
    pub(crate) ms: u64,
    pub(crate) by: Option<&'a Principal>,
    /// The whole principal, of which `by` is only the name.
    pub(crate) principal: Option<&'a Principal>,
    /// Whether `by` is a task that is limited to a stack. Its name does not show that.
    pub(crate) is_limited_task: bool,
    /// The node that received the client's request.
    pub(crate) node: Option<NodeId>,
    /// Position of the job in the entry.
    pub(crate) part: u32,
    pub(crate) parsed: FindParsed<'a>,
}
