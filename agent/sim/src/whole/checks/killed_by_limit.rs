//! Lowering a resource limit never kills more tasks at once than the job's disruption limit allows
//! (PROTOCOL in-place-change).

use std::collections::BTreeMap;

use model::ids::TaskKey;
use placement::intent::Intent;

use super::CheckResult;

/// Tasks that are killed within this interval count as being down at the same time.
const TOGETHER_MS: u64 = 1_000;

/// When tasks were killed because of a lower limit.
#[derive(Default)]
pub(super) struct KilledByLimit(BTreeMap<TaskKey, u64>);

impl KilledByLimit {
    pub(super) fn kills(&mut self, key: TaskKey, now_ms: u64, intent: &Intent) -> CheckResult {
        self.0.insert(key, now_ms);
        let together =
            |(other, at_ms): &(&TaskKey, &u64)| other.uid == key.uid && **at_ms + TOGETHER_MS > now_ms;
        let killed = self.0.iter().filter(together).count();
        let job = intent.by_uid(key.uid).and_then(|job| job.job.as_ref().ok());
        let limit = job.map_or(1, |job| job.disruption_limit()) as usize;
        match killed > limit {
            true => {
                Err(format!("{killed} tasks of {} are killed at once, and only {limit} may be down", key.uid)
                    .into())
            }
            false => Ok(()),
        }
    }
}
