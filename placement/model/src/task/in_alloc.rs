//! The link from a task to its alloc.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{Generation, TaskKey, Uid};

/// The alloc in which a task runs. The task's limits count against the alloc, not against the node
/// (PROTOCOL alloc-is-task).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InAlloc {
    /// The name of the alloc set, which has the same owner as the task.
    pub set: String,
    /// With `generation`, identifies the alloc's copy. The planner sets both, because an offer must name its
    /// alloc's generation (PROTOCOL alloc-moves-whole).
    pub uid: Uid,
    pub generation: Generation,
}

impl InAlloc {
    /// The key of the alloc of this task.
    pub fn key(&self, task: TaskKey) -> TaskKey {
        TaskKey { uid: self.uid, index: task.index }
    }
}
