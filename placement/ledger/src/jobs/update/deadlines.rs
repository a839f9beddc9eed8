//! The deadlines of updates when the placer changes.

use super::{Update, UpdateState};
use crate::Ledger;

/// How often a new placer may extend the deadline without progress in between. More would keep an update open for ever in a
/// cell whose placer changes all the time.
const MAX_EXTENSIONS: u32 = 8;

impl Ledger {
    /// Restarts the deadlines when a new placer takes over, because updates could not progress without a
    /// placer.
    pub(crate) fn extend_deadlines(&mut self, now_ms: u64) {
        for (key, record) in &self.jobs.clone() {
            let moving =
                |update: &Update| update.state == UpdateState::Moving && update.extensions < MAX_EXTENSIONS;
            if record.update.as_ref().is_some_and(moving)
                && let Some(update) = self.job_mut(key).and_then(|record| record.update.as_mut())
            {
                update.extensions += 1;
                update.progress_ms = now_ms;
            }
        }
    }
}
