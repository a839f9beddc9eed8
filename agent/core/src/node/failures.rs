//! Tracks tasks that failed repeatedly on this node. They are reported for several minutes, so that the
//! placer prefers other nodes for them (docs/design.md, Failures). The list is also saved to disk in the
//! background.

use std::{cmp::Reverse, collections::BTreeMap};

use model::{
    ids::{TaskKey, Uid},
    node::FailureRecord,
    util::text::truncate,
};

use super::{NodeCore, task::Task};
use crate::{
    event::{Fault, StoreChange},
    record::CopyId,
};

/// Failures in a row after which other nodes are preferred.
const MIN_FAILURES: u32 = 3;
/// How long other nodes are preferred after the last failure.
const FAILURE_EXPIRY_MS: u64 = 600_000;
/// Bounds of the list, which is stored and reported as a whole at each change.
const MAX_RECORDS: usize = 200;
const MAX_REASON_BYTES: usize = 500;

impl Task {
    pub(crate) fn failure_record(&self, why: &str, until_ms: u64) -> FailureRecord {
        FailureRecord {
            key: self.record.key,
            generation: self.record.generation,
            version: self.record.version,
            restart_at: self.record.restart_at,
            count: self.failures,
            failed_run_ms: self.failed_run_ms,
            reason: why.to_string(),
            symptom: None,
            until_ms,
            reclaimed: false,
            external: false,
            everywhere: false,
        }
    }
}

impl NodeCore {
    /// Records a failure of a service task. A batch task's failures count against its retries instead, and
    /// those of a successor on trial are reported with the older copy.
    ///
    /// A start that can never succeed is reported after the first failure.
    pub(crate) fn remember_failure(&mut self, copy: CopyId, fault: Fault, why: &str) {
        let key = copy.key;
        let everywhere = fault == Fault::Job;
        let counts =
            |t: &&Task| !t.is_batch() && !t.is_on_trial() && (everywhere || t.failures >= MIN_FAILURES);
        let Some(task) = self.tasks.get(&copy).filter(counts) else { return };
        let failure = task.failure_record(why, self.now.wall_ms + FAILURE_EXPIRY_MS);
        let mut symptom = task.record.symptom.clone();
        if let Some(symptom) = &mut symptom {
            symptom.truncate(MAX_REASON_BYTES);
        }
        let bad = FailureRecord { external: fault == Fault::External, everywhere, symptom, ..failure };
        let times = bad.count;
        let before = self.config.node.failures.iter().any(|b| b.key == key && b.generation == bad.generation);
        self.add_failure(bad, FAILURE_EXPIRY_MS);
        self.failures_changed();
        if !before && !everywhere {
            let minutes = FAILURE_EXPIRY_MS / 60_000;
            let text = format!(
                "failed {times} times in a row here: other nodes are preferred for {minutes} minutes, unless the job fails there too"
            );
            self.record_event(copy, "node_avoided", text);
        }
    }

    /// Adds a record that expires after `for_ms`. If the list is full, drops the oldest record of the job
    /// that has the most.
    pub(crate) fn add_failure(&mut self, record: FailureRecord, for_ms: u64) {
        let key = record.key;
        let all = &mut self.config.node.failures;
        all.retain(|other| other.key != key);
        all.push(FailureRecord { reason: truncate(record.reason, MAX_REASON_BYTES), ..record });
        self.failures_expire.insert(key, self.now.mono_ms + for_ms);
        if all.len() > MAX_RECORDS {
            let mut counts: BTreeMap<Uid, usize> = BTreeMap::new();
            all.iter().for_each(|record| *counts.entry(record.key.uid).or_default() += 1);
            let oldest = (0..all.len()).min_by_key(|at| Reverse(counts.get(&all[*at].key.uid)));
            self.failures_expire.remove(&all.remove(oldest.unwrap_or(0)).key);
        }
    }

    /// Forgets that a task failed on this node.
    pub(crate) fn clear_failure(&mut self, key: TaskKey) {
        if self.failures_expire.remove(&key).is_some() {
            self.config.node.failures.retain(|b| b.key != key);
            self.failures_changed();
        }
    }

    fn failures_changed(&mut self) {
        self.node_changed = true;
        self.store(vec![StoreChange::Failures(self.config.node.failures.clone())]);
    }

    /// Restores the list saved by the previous agent. The wall clock may have jumped since, so lifetimes are
    /// capped at that of a new entry.
    pub(crate) fn recall_failures(&mut self) {
        let now = self.now;
        self.config.node.failures.retain(|bad| bad.until_ms > now.wall_ms);
        for bad in &mut self.config.node.failures {
            let left_ms = (bad.until_ms - now.wall_ms).min(FAILURE_EXPIRY_MS);
            bad.until_ms = now.wall_ms + left_ms;
            self.failures_expire.insert(bad.key, now.mono_ms + left_ms);
        }
    }

    pub(crate) fn forget_old_failures(&mut self) {
        let now = self.now.mono_ms;
        let old: Vec<TaskKey> =
            self.failures_expire.iter().filter(|(_, until)| **until <= now).map(|(key, _)| *key).collect();
        old.into_iter().for_each(|key| self.clear_failure(key));
    }
}
