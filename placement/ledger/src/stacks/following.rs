//! Stacks that follow a git branch (docs/following.md).

use model::ids::JobKey;

use super::{Following, StackKey};
use crate::Ledger;

/// Follows the stack's name in the name of its follower.
pub const FOLLOWER_SUFFIX: &str = "-covey-follow";

/// Returns the job that keeps a stack at the head of its branch.
pub fn follower_of(stack: &StackKey) -> JobKey {
    stack.sibling(&format!("{}{FOLLOWER_SUFFIX}", stack.name))
}

impl Ledger {
    /// Returns what a stack follows. The stack may have no jobs and no record in `stacks` yet.
    pub fn following(&self, stack: &StackKey) -> Option<&Following> {
        self.followed.get(stack).map(|following| &**following)
    }
}
