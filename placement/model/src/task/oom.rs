//! OOM kills of processes while their task kept running.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    obstacle::format_amount,
    resources::{MEMORY, Resources},
    task::Cause,
};

/// The OOM kills of one run since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OomKills {
    pub count: u64,
    /// The cause of the latest kill: `oom.limit`, or `oom.host` if the machine was out of memory.
    pub cause: Cause,
    /// The task's memory limit at the latest kill, in bytes, or 0 if it had none.
    pub limit_bytes: u64,
}

impl OomKills {
    /// Describes the kills in a sentence.
    pub fn text(&self) -> String {
        let processes = if self.count == 1 { "process" } else { "processes" };
        format!("the kernel killed {} {processes} of it: {}", self.count, self.why())
    }

    /// Why the processes were killed.
    pub fn why(&self) -> String {
        match (self.cause, self.limit_bytes) {
            (Cause::OomHost, _) => "the machine was out of memory".into(),
            (_, 0) => "it reached its memory limit".into(),
            (_, limit) => format!("it reached its memory limit of {}", format_amount(MEMORY, limit)),
        }
    }

    /// Whether the kills can recur with the task's current limits.
    pub fn may_recur(&self, now: &Resources) -> bool {
        self.cause == Cause::OomHost || (1..=self.limit_bytes).contains(&now.get(MEMORY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_and_what_helps() {
        let at = |mib: u64| Resources::new(100, mib << 20);
        let kills = OomKills { count: 3, cause: Cause::OomLimit, limit_bytes: 64 << 20 };
        assert_eq!(kills.text(), "the kernel killed 3 processes of it: it reached its memory limit of 64MiB");
        assert!(kills.may_recur(&at(64)) && !kills.may_recur(&at(128)));
        let host = OomKills { count: 1, cause: Cause::OomHost, ..kills };
        assert_eq!(host.text(), "the kernel killed 1 process of it: the machine was out of memory");
        assert!(host.may_recur(&at(128)), "a higher limit does not help");
    }
}
