//! Ledger levels let a new version of covey add entries and rules while some voters still run the previous version.
//!
//! All voters must compute the same state from the same entries, so an entry that a voter does not know would stop that voter. Each
//! version of covey knows all levels up to [`LEVEL`]. The ledger has a level too, which is at most the lowest level that its voters
//! know. [`Command::RaiseLevel`] raises it at `covey cell upgrade --finish`, or a day after the last node was upgraded. It never goes down.
//!
//! Levels start at 1 with covey 2.0.0. Formats are stable since that version:
//! - To add a kind of entry, or a field that changes what an entry does, raise [`LEVEL`] and return it from [`Command::level`].
//! - To add a job key, raise [`LEVEL`] and name it in the row of the key ([`model::job::keys::Key::since_level`]).
//! - To change a rule, keep the old rule for ledgers of a lower level (`if self.level >= N`).
//! - A field that other versions may ignore needs no level.

use std::sync::Arc;

use model::{
    error::{ErrorCode, Refusal},
    util::shared_map::SharedMap,
};
use serde::{Deserialize, Serialize};

use crate::{
    Answer, Command, Entry, Ledger, RequestStamp,
    answer::{CHANGED, UNCHANGED},
};

/// The newest level that this version knows.
pub const LEVEL: u32 = LEVEL_2_2;

/// The level of the entries and rules that covey 2.1 has added.
pub const LEVEL_2_1: u32 = 2;

/// The level of the entries and rules that covey 2.2 has added.
pub const LEVEL_2_2: u32 = 3;

/// A level that no released binary knows. Tests of upgrades write it into the build stamp of a copy of the binary.
pub const TEST_LEVEL: u32 = LEVEL + 1;

/// Setting this label on a node needs [`TEST_LEVEL`]. It stands in for a feature of the next version.
pub const TEST_LABEL: &str = "covey-test-level";

/// The level of an empty ledger, and of an entry that names none.
pub(crate) fn first() -> u32 {
    1
}

pub(crate) fn is_first(level: &u32) -> bool {
    *level == first()
}

/// The level of an entry. It is read before the rest of the entry, which may be of a kind that this version does not know.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct EntryLevel {
    #[serde(default = "first")]
    pub level: u32,
}

impl Entry {
    /// Creates an entry at its command's level. `at_ms` is the proposer's wall clock, in milliseconds since
    /// 1970.
    pub fn new(request: Option<RequestStamp>, at_ms: u64, command: Command) -> Entry {
        Entry { request, at_ms, level: command.level(), command }
    }
}

impl Ledger {
    /// An empty ledger with the rules of a new cell, for tests. A log is always replayed from [`Ledger::default`], which has the
    /// rules of the first level.
    pub fn at_newest_level() -> Ledger {
        Ledger { level: LEVEL, ..Ledger::default() }
    }

    /// Checks that all voters support the entry's level, so that it may be proposed.
    ///
    /// # Errors
    /// Returns `unsupported` if the cell's upgrade must be finished first.
    pub fn supports(&self, entry: &Entry) -> Result<(), Refusal> {
        if entry.level <= self.level {
            return Ok(());
        }
        let message = format_args!(
            "this needs ledger level {}, and the cell has level {}: its upgrade is not finished",
            entry.level, self.level
        );
        let hint = "upgrade all nodes, then run: covey cell upgrade --finish";
        Err(Refusal::new(ErrorCode::Unsupported, message, Some(hint)))
    }

    pub(crate) fn raise_level(&mut self, level: u32, now_ms: u64) -> Answer {
        if level <= self.level {
            return UNCHANGED;
        }
        let had_releases = self.has_releases();
        self.level = level;
        if !had_releases {
            self.end_joint_rollbacks();
            self.adopt_stacks(now_ms);
        }
        if self.has_operations() {
            self.note_images(now_ms, &SharedMap::default());
        }
        // All nodes run 2.1 or later by now, and have written these changes to a file.
        if !self.recoveries.held.is_empty() {
            Arc::make_mut(&mut self.recoveries).held.clear();
        }
        CHANGED
    }
}
