//! What a node stores about its progress. A stale or lost file makes the node send lines again, but never skip any.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use agent_member::dir::read_json;
use host::private_files::{self, Flush};
use serde::{Deserialize, Serialize};

use super::otlp::Task;

/// The gaps of further tasks are added up without a task.
const MAX_GAPS: usize = 100;

/// The contents of the file. Runs are identified by the names of their directories.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Cursors {
    /// When forwarding was turned on.
    pub(super) since_ms: u64,
    pub(super) runs: BTreeMap<String, Run>,
    /// The ended runs that have nothing left to send, and whose logs still exist.
    pub(super) finished: BTreeSet<String>,
    pub(super) gaps: Gaps,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Run {
    /// `None` if the log's origin is damaged.
    pub(super) task: Option<Task>,
    pub(super) has_ended: bool,
    /// For stdout and stderr.
    pub(super) streams: [Cursor; 2],
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// Each byte before this offset was delivered, or is counted in a gap.
    pub(super) sent: u64,
    /// The highest end offset that the stream was seen to have.
    pub(super) end: u64,
    /// When `end` last grew, on the monotonic clock.
    #[serde(skip)]
    pub(super) grew_ms: u64,
}

/// Output that will never reach the receiver.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) task: Option<Task>,
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Gaps {
    /// The gaps that the receiver has not been told about.
    pub(super) unsent: Vec<Gap>,
    /// The gaps that have no event yet.
    pub(super) unreported: Vec<Gap>,
}

impl Gaps {
    /// Moves `cursor` forward to `offset`, and counts the bytes in between as lost.
    pub(super) fn skip(&mut self, task: Option<&Task>, cursor: &mut Cursor, offset: u64) {
        if offset <= cursor.sent {
            return;
        }
        let bytes = offset - cursor.sent;
        cursor.sent = offset;
        for gaps in [&mut self.unsent, &mut self.unreported] {
            let task = task.filter(|_| gaps.len() < MAX_GAPS);
            match gaps.iter().position(|gap| gap.task.as_ref() == task) {
                Some(known) => gaps[known].bytes += bytes,
                None => gaps.push(Gap { task: task.cloned(), bytes }),
            }
        }
    }
}

impl Cursors {
    /// Reads the file, unless it is from an earlier period of forwarding.
    pub(super) fn load(path: &Path, since_ms: u64) -> Cursors {
        let stored = read_json::<Cursors>(path, "a list of log positions").unwrap_or_else(|error| {
            tracing::warn!("logs will be forwarded again: {error}");
            None
        });
        stored
            .filter(|stored| stored.since_ms == since_ms)
            .unwrap_or(Cursors { since_ms, ..Cursors::default() })
    }

    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        private_files::replace(path, &serde_json::to_vec(self)?, Flush::Yes)
    }
}
